"""A model of the world around the gateway's real decisions (`services.iso.status`).

A hub sends two real messages to two instances that share a store. An instance reads its facts at
one moment, and carries out the step at any later one, even after a restore. The ledger and the
payee's bank are never restored. Any lookup may fail, and any new payment may meet an obstacle.

Held payments, later attempts and a change of `payment_id` are left to the end-to-end tests.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from hashlib import blake2b
from itertools import product
from typing import NamedTuple

from tallystick.network.iso20022.messages import Message, read
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.iso.messages.message_ids import derive_message_key, has_same_content
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.messages.transaction_ids import (
    convert_to_uetr,
    derive_transaction_uetr,
)
from tallystick.services.iso.payment.fingerprints import (
    compute_fingerprints,
    list_equivalent_fingerprints,
)
from tallystick.services.iso.status import claims, comparison, next_step
from tallystick.services.iso.status.claims import Claimant, DeclaredFacts, MustClaim, Standing
from tallystick.services.iso.status.comparison import Confirmation, Evidence, Rival
from tallystick.services.iso.status.lookups import (
    Lookup,
    MarkerUse,
    PaymentUse,
    Remembered,
    Settlement,
    Unavailable,
    Unused,
)
from tallystick.services.iso.status.markers import Claim, Refusal, TransactionClaim
from tallystick.services.iso.status.next_step import (
    Action,
    Answer,
    Facts,
    Holder,
    PeerConflict,
    Refuse,
    Signature,
    Step,
)
from tests.unit.network.iso20022.samples import UETR, sample_document

INSTANCES = 2
PAYEE = b"the payee's bank"
UNKNOWN_PAYEE = Verdict("RJCT", "RC04")


class Order(NamedTuple):
    """What a hub's message says. The checks use this, and the gateway sees only the XML."""

    has_uetr: bool = True
    transaction_id: str = "T1"
    creditor: str = "Boulangerie"
    amount: str = "1.00"
    has_total: bool = False

    @property
    def payment(self) -> tuple[str, ...]:
        """What all resends of one payment have in common."""
        return self.transaction_id, self.creditor, self.amount


@cache
def build_message(order: Order) -> Message:
    ids = f"<TxId>{order.transaction_id}</TxId>"
    if order.has_uetr:
        ids += f"<UETR>{UETR}</UETR>"
    text = sample_document().replace(f"<UETR>{UETR}</UETR>", ids)
    text = text.replace("1250.75", order.amount).replace("Boulangerie", order.creditor)
    if order.has_total:
        total = f'<TtlIntrBkSttlmAmt Ccy="EUR">{order.amount}</TtlIntrBkSttlmAmt>'
        text = text.replace("</NbOfTxs>", f"</NbOfTxs>{total}")
    (message,) = read([text.encode()])
    assert not message.faults
    return message


class Ids(NamedTuple):
    own: bytes
    derived: bytes
    claim: bytes
    derived_uetr: str


@cache
def derive_ids(order: Order) -> Ids:
    message = build_message(order)
    uetr = derive_transaction_uetr(message.content)
    derived_id = derive_payment_id(message.name, uetr)
    return Ids(derive_message_key(message), derived_id, TransactionClaim.derive_id(uetr), uetr)


class FakeVault(NamedTuple):
    secret: bytes

    def search_tokens(self, text: str, _purpose: str) -> tuple[bytes]:
        return (blake2b(text.encode(), digest_size=16, key=self.secret).digest(),)


@dataclass(frozen=True)
class Scenario:
    orders: tuple[Order, Order]
    payment_id: str
    proof: str
    """What a payment leaves: a `commitment`, a fingerprint in a `marker`, or `both` in itself."""
    faults: frozenset[str]
    """Each occurs at most once: `restore`, `rotate`, `prune`, and `forget`, which prunes blocks
    that the books lack.
    """
    lost: Order | None = None
    """An order that was paid before a restore, and that the hub does not send again."""


class Transaction(NamedTuple):
    id: bytes
    order: Order | None
    """None for a marker."""
    note: bytes
    """A marker's note, or a payment's fingerprint."""
    source: str = "receipt"


class Row(NamedTuple):
    order: Order
    has_id: bool
    signed: Transaction | None = None
    answer: Verdict | None = None


class Task(NamedTuple):
    """What an instance has decided to do next."""

    action: str
    order: Order | None = None
    argument: Transaction | Verdict | None = None


class World(NamedTuple):
    """Everything that an instance can read."""

    ledger: frozenset[Transaction] = frozenset()
    rows: tuple[Row, ...] = ()
    delivered: frozenset[Order] = frozenset()
    vault: FakeVault = FakeVault(b"first")

    def find_transaction(self, id_: bytes) -> Transaction | None:
        return next((item for item in self.ledger if item.id == id_), None)

    def find_holder(self, id_: bytes) -> Row | None:
        holders = (row for row in self.rows if row.has_id and derive_ids(row.order).own == id_)
        return next(holders, None)

    def list_other_forms(self, order: Order) -> list[Row]:
        rows = (row for row in self.rows if row.order.transaction_id == order.transaction_id)
        return [row for row in rows if row.has_id and row.order.has_uetr != order.has_uetr]

    def update_row(self, old: Row, **changes: object) -> "World":
        rows = tuple(row._replace(**changes) if row == old else row for row in self.rows)
        return self._replace(rows=rows)


class State(NamedTuple):
    world: World
    faults: frozenset[str]
    tasks: frozenset[Task] = frozenset()
    paid: tuple[Order, ...] = ()
    reports: frozenset[tuple[Order, str]] = frozenset()
    """Every final status that the hub has received."""


@dataclass(frozen=True)
class Observer:
    """Gathers facts as the modules in `services.iso.payment` do."""

    scenario: Scenario
    world: World
    unavailable: bytes = b""
    """The id whose lookup fails, or `PAYEE` if that bank does not respond."""

    def look_up(self, id_: bytes) -> Lookup:
        if id_ == self.unavailable:
            return Unavailable("")
        if (transaction := self.world.find_transaction(id_)) is None:
            return Unused()
        if transaction.source == "validators":
            return Remembered(transaction.order is not None, "")
        if transaction.order is None:
            return MarkerUse(transaction.note)
        return PaymentUse(Settlement(1, ""), PAYEE, build_message(transaction.order).content.amount)

    def gather_facts(self, row: Row) -> Facts | TransactionClaim:
        """Return the facts about a message, or the claim that must be submitted first."""
        message, ids = build_message(row.order), derive_ids(row.order)
        claim = None if row.signed else self._find_claim(row)
        if isinstance(claim, TransactionClaim):
            return claim
        standing = claim if isinstance(claim, Verdict) else claims.classify_claim(claim, message)
        if not row.has_id:
            holder = self.world.find_holder(ids.own)
            state = Holder.SIGNED if holder.signed else Holder.UNSIGNED
            evidence = self._gather_evidence(message, Rival.STORED)
            return Facts(
                evidence, holder=Holder.ANSWERED if holder.answer else state, standing=standing
            )
        original = None
        if standing in (Standing.COPY, Standing.POSSIBLE_COPY):
            original = self._gather_evidence(convert_to_uetr(message, claim.uetr), None)
            original = replace(original, is_copy=True)
        rival = Rival.TRANSACTION_ID if standing is Standing.REUSED else None
        signature = Signature.CURRENT if row.signed else Signature.NONE
        return Facts(
            self._gather_evidence(message, rival),
            signature,
            standing=standing,
            original=original,
            may_bypass_claim=claims.may_bypass_claim(claim, message, [self.scenario.payment_id]),
        )

    def _find_claim(self, row: Row) -> Claim | TransactionClaim | Verdict | None:
        ids, form = derive_ids(row.order), self.scenario.payment_id
        marker = self.look_up(ids.claim)
        recorded = None if marker == Unused() else claims.read_claim(marker, ids.derived_uetr)
        if not row.has_id:
            return None if row.order.has_uetr else recorded
        rivals, declared = self.world.list_other_forms(row.order), None
        if form != "any":
            lookups = marker, self.look_up(ids.own), self.look_up(ids.derived)
            declared = DeclaredFacts(form, *lookups, bool(rivals), False, form == "uetr")
        elif row.order.has_uetr:
            rivals = []
        claim = claims.find_claim(build_message(row.order), declared, is_store_indexed=True)
        if not isinstance(claim, MustClaim):
            return claim
        claimants = [
            Claimant(
                build_message(order), bool(signed), declared and self.look_up(derive_ids(order).own)
            )
            for order, _, signed, _ in (*rivals, row)
        ]
        if isinstance(claim := claims.choose_claim(claimants, form), Verdict):
            return claim
        return recorded or TransactionClaim(ids.derived_uetr, 1, claim)

    def _gather_evidence(self, message: Message, rival: Rival | None) -> Evidence:
        id_ = derive_message_key(message)
        if not isinstance(lookup := self.look_up(id_), PaymentUse):
            return Evidence(lookup, rival=rival)
        payment, holder = self.world.find_transaction(id_), self.world.find_holder(id_)
        has_receipt, proof = payment.source == "receipt", self.scenario.proof
        if holder:
            has_signed = holder.signed and holder.signed.order == payment.order
            if has_signed or (holder.answer and holder.answer.status == "ACSC"):
                if has_same_content(build_message(holder.order), message):
                    return Evidence(lookup, is_own_transaction=True, rival=rival)
                rival = Rival.PAID
        return Evidence(
            lookup,
            rival=rival,
            amount=message.content.amount,
            payee=PAYEE,
            fingerprints=list_equivalent_fingerprints(self.world.vault, message),
            paid_fingerprint=payment.note if has_receipt or proof == "marker" else None,
            confirmation=self._request_confirmation(message, payment.order),
        )

    def _request_confirmation(self, message: Message, paid: Order) -> Confirmation:
        if self.scenario.proof == "marker":
            return Confirmation.IMPOSSIBLE
        if self.unavailable == PAYEE:
            return Confirmation.OUTSTANDING
        is_same = has_same_content(build_message(paid), message)
        return Confirmation.GIVEN if is_same else Confirmation.REFUSED


class GatewayModel:
    """A `BoundedModel`. After the search, `find_dead_end` checks that every payment can end."""

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self._states: list[State] = []
        self._predecessors = defaultdict(list)
        # Per model, because a mutant changes the results.
        self._list_tasks = cache(self._list_tasks)
        self._has_ended = cache(self._has_ended)
        self._sign = cache(self._sign)
        self._is_resend = cache(self._is_resend)

    def initial_state(self) -> State:
        state = State(World(), self.scenario.faults)
        if lost := self.scenario.lost:
            state = self._submit(state, self._sign(lost, state.world.vault))
            state = state._replace(world=state.world._replace(delivered=frozenset({lost})))
        return state

    def canonicalize(self, state: State) -> State:
        return state  # the instances have no names

    def iter_transitions(self, state: State) -> Iterator[tuple[object, State]]:
        self._states.append(state)
        for action, successor in self._iter_progress(state):
            self._predecessors[successor].append(state)
            yield action, successor
        yield from self._iter_decisions(state, is_impeded=True)
        for fault in state.faults:
            for successor in self._inject(state._replace(faults=state.faults - {fault}), fault):
                yield fault, successor

    def find_violation(self, state: State) -> str:
        payments = [order.payment for order in state.paid]
        ids = [derive_ids(order).own for order in state.paid]
        if len(set(payments)) < len(payments) or len(set(ids)) < len(ids):
            return "paid twice"
        orders = filter(None, (*self.scenario.orders, self.scenario.lost))
        has_conflict = len({order._replace(has_total=False) for order in orders}) > 1
        for order, status in state.reports:
            if status == "AM05":
                forms = order._replace(has_total=False), order._replace(has_total=True)
                if not has_conflict or any(form in state.paid for form in forms):
                    return "false AM05"
            elif (status == "ACSC") != (order.payment in payments):
                return f"false {status}"
        return ""

    def find_dead_end(self) -> State | None:
        """Return a state from which no fault-free run gives the hub an end for both messages.

        Once blocks are lost from both the nodes and the books, PDNG is the only true status.
        """
        frontier = [state for state in self._states if self._has_ended(state.world)]
        live = set(frontier)
        while frontier:
            earlier = set(self._predecessors[frontier.pop()]) - live
            live |= earlier
            frontier += earlier
        for state in self._states:
            if state not in live and all(
                item.source != "validators" for item in state.world.ledger
            ):
                return state
        return None

    def _has_ended(self, world: World) -> bool:
        if any(self._accepts(world, order) for order in self.scenario.orders):
            return False
        return all(self._can_settle_with_customer(world, row) for row in world.rows)

    def _can_settle_with_customer(self, world: World, row: Row) -> bool:
        observer, verdict = Observer(self.scenario, world), row.answer
        if verdict is None:
            if not isinstance(facts := observer.gather_facts(row), Facts):
                return False
            answers = {item.confirmation for item in (facts.original, facts.evidence) if item}
            if self.scenario.lost and Confirmation.REFUSED in answers:
                return True  # only the lost message can prove the difference; see the limitations
            step = next_step.decide_next_step(facts)
            if not isinstance(step, Answer) or (verdict := step.verdict).is_final:
                return False
        if not comparison.defers_to_id(verdict):
            return verdict.is_final
        for order in self.scenario.orders:  # the hub requests the status of the earlier payment
            lookup = observer.look_up(derive_ids(order).own)
            status = comparison.find_inquiry_status(verdict, lookup)
            if isinstance(lookup, MarkerUse):
                status = comparison.get_id_status(lookup)
            if status and status.is_final and status.reason != "AM05":
                return True
        return False

    def _iter_progress(self, state: State) -> Iterator[tuple[object, State]]:
        world = state.world
        for order in self.scenario.orders:
            if self._accepts(world, order):
                row = Row(order, has_id=world.find_holder(derive_ids(order).own) is None)
                yield ("send", order), state._replace(world=world._replace(rows=(*world.rows, row)))
        yield from self._iter_decisions(state, is_impeded=False)
        for task in state.tasks:
            idle = state._replace(tasks=state.tasks - {task})
            yield task, self._carry_out(idle, task)
            yield "crash", idle

    def _iter_decisions(self, state: State, is_impeded: bool) -> Iterator[tuple[object, State]]:
        if len(state.tasks) < INSTANCES:
            for task in self._list_tasks(state.world, is_impeded):
                yield ("decide", task), state._replace(tasks=state.tasks | {task})

    def _accepts(self, world: World, order: Order) -> bool:
        """Return whether the intake stores a message as a new one."""
        if any(self._is_resend(row.order, order) for row in world.rows):
            return False
        if self.scenario.payment_id in ("any", claims.get_form(build_message(order))):
            return True
        ids = derive_ids(order)[:3]
        is_known = any(world.find_holder(id_) or world.find_transaction(id_) for id_ in ids)
        return is_known or bool(world.list_other_forms(order))

    def _is_resend(self, first: Order, second: Order) -> bool:
        return has_same_content(build_message(first), build_message(second))

    def _list_tasks(self, world: World, is_impeded: bool) -> set[Task]:
        ids = {id_ for order in self.scenario.orders for id_ in derive_ids(order)[:3]}
        open_rows, tasks = [row for row in world.rows if row.answer is None], set()
        for row, unavailable in product(open_rows, [PAYEE, *ids] if is_impeded else [b""]):
            facts = Observer(self.scenario, world, unavailable).gather_facts(row)
            if isinstance(facts, TransactionClaim):
                tasks.add(Task("submit", argument=Transaction(facts.id, None, facts.note)))
                continue
            tasks.add(self._to_task(row, next_step.decide_next_step(facts)))
            if is_impeded:
                step = next_step.decide_next_step(replace(facts, obstacle=UNKNOWN_PAYEE))
                tasks.add(self._to_task(row, step))
        return tasks - {None}

    def _to_task(self, row: Row, step: Step) -> Task | None:
        match step:
            case Answer(verdict):
                status = Verdict(verdict.status, verdict.reason)
                return Task("answer", row.order, status) if verdict.is_final else None
            case Refuse(verdict):
                marker = Refusal(derive_ids(row.order).own, verdict.reason)
                return Task("submit", argument=Transaction(marker.id, None, marker.note))
            case Action.SUBMIT:
                has_expired = row.signed.source == "expired"
                return None if has_expired else Task("submit", argument=row.signed)
            case Action.PAY:
                return Task("sign" if self.scenario.proof == "marker" else "deliver", row.order)
        assert step is Action.TAKE_ID
        return Task("take id", row.order)

    def _carry_out(self, state: State, task: Task) -> State:
        if task.action == "submit":
            return self._submit(state, task.argument)
        if task.action == "deliver":
            return self._deliver(state, task.order)
        world = state.world
        row = next((row for row in world.rows if row.order == task.order), None)
        if row is None or row.answer:
            return state
        if task.action == "answer":
            status = "AM05" if task.argument.reason == "AM05" else task.argument.status
            state = state._replace(reports=state.reports | {(row.order, status)})
            world = world.update_row(row, answer=task.argument)
        elif task.action == "sign" and row.has_id and not row.signed:
            signed = self._sign(row.order, world.vault)
            state = state._replace(tasks=state.tasks | {Task("submit", argument=signed)})
            world = world.update_row(row, signed=signed)
        elif task.action == "take id" and not row.has_id:
            holder = world.find_holder(derive_ids(row.order).own)
            if not holder.answer:
                world = world.update_row(holder, has_id=False, signed=None)
                world = world.update_row(row, has_id=True)
        return state._replace(world=world)

    def _sign(self, order: Order, vault: FakeVault) -> Transaction:
        (fingerprint,) = compute_fingerprints(vault, build_message(order))
        note = b"" if self.scenario.proof == "commitment" else fingerprint
        return Transaction(derive_ids(order).own, order, note)

    def _submit(self, state: State, transaction: Transaction) -> State:
        """The ledger reserves an id only until its block is pruned."""
        earlier = state.world.find_transaction(transaction.id)
        if earlier and earlier.source == "receipt":
            return state
        ledger = state.world.ledger - {earlier} | {transaction}
        paid = tuple(sorted(filter(None, (*state.paid, transaction.order))))
        return state._replace(world=state.world._replace(ledger=ledger), paid=paid)

    def _deliver(self, state: State, order: Order) -> State:
        """The payee's bank keeps the first message for an id, and knows the `TxId`s of UETRs."""
        world, id_, conflict = state.world, derive_ids(order).own, None
        first = next((item for item in world.delivered if derive_ids(item).own == id_), order)
        known_ids = {item.transaction_id for item in world.delivered if item.has_uetr}
        if not order.has_uetr and order.transaction_id in known_ids:
            conflict = PeerConflict(True, "")
        elif not self._is_resend(first, order):
            conflict = PeerConflict(first in state.paid, "")
        if conflict:
            step = next_step.decide_next_step(Facts(Evidence(Unused()), obstacle=conflict))
            return state._replace(tasks=state.tasks | {self._to_task(Row(order, True), step)})
        world = world._replace(delivered=world.delivered | {first})
        return state._replace(world=world, tasks=state.tasks | {Task("sign", order)})

    def _inject(self, state: State, fault: str) -> Iterator[State]:
        world = state.world
        if fault == "restore":
            for count in range(len(world.rows) + 1):
                lost = {row.order for row in world.rows[count:]}  # a resend gets a new row number
                tasks = frozenset(task for task in state.tasks if task.order not in lost)
                for rows in product(*map(_list_earlier_versions, world.rows[:count])):
                    if rows != world.rows and (not rows or rows[0].has_id):
                        yield state._replace(world=world._replace(rows=rows), tasks=tasks)
        elif fault == "rotate":
            if state.paid:
                yield state._replace(world=world._replace(vault=FakeVault(b"second")))
        elif world.ledger and not state.tasks:  # every transaction expires before blocks are pruned
            source = "books" if fault == "prune" else "validators"
            for row in (row for row in world.rows if row.signed):
                is_paid = row.order in state.paid
                expired = row.signed._replace(source="expired") if is_paid else None
                world = world.update_row(row, signed=expired)
            ledger = frozenset(item._replace(source=source) for item in world.ledger)
            yield state._replace(world=world._replace(ledger=ledger))


def _list_earlier_versions(row: Row) -> set[Row]:
    return {row, row._replace(answer=None), row._replace(answer=None, signed=None)}
