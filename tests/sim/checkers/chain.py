"""Checks the ledger against a simple model that shares no code with the contracts (I2, I4, I6, I7,
I8).

- Agreement: all honest nodes have the same block hash and state root at each height.
- Durability: durable data survives a restart.
- Conservation: the total of money equals what was issued, and each balance follows from the settled
  payments.
- Exactly once: a digest is consumed once by its owner, a transaction body is consumed once, and an
  (account, id) pair settles once while it is reserved.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from tallystick.network.proofs.control_records import CONTROLS_RECORD, CUSTOMER
from tallystick.network.proofs.queue_records import QUEUED_ASSETS_KEY
from tallystick.network.proofs.receipts import OUTCOME, Cause, Outcome, Outcome2, Status
from tallystick.network.wire.bounds import TIME_MS_MAX
from tallystick.network.wire.errors import present
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import Instruction, Payment, Transaction
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tests.sim.checkers import Violation, hold
from tests.sim.checkers.controls import Controls
from tests.sim.checkers.epochs import Epochs
from tests.sim.checkers.legs import balances_named, movements_of
from tests.sim.checkers.queues import Queues
from tests.sim.checkers.scores import Scores

BODY_ONLY = frozenset({"UNKNOWN_ACCOUNT", "WRONG_KEYS", "ID_TAKEN"})


class OnOutcome(Protocol):
    def __call__(self, height: int, transaction: Transaction, outcome: Outcome, /) -> None: ...


class IdUse(NamedTuple):
    """One use of an idempotency key."""

    digest: bytes
    height: int
    time_ms: int


@dataclass(slots=True)
class Model:
    """A model of the balances, computed from the outcomes since genesis."""

    balances: dict[tuple[bytes, str], int] = field(default_factory=dict)
    issued: dict[str, int] = field(default_factory=dict)
    reserved_ms: int = 0
    """How long a used id stays reserved."""
    id_uses: dict[bytes, list[IdUse]] = field(default_factory=dict)
    """Maps account ‖ id to its uses, oldest first. It can be reused once its reservation ends."""
    bodies: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """Maps each body id to its (height, index)."""
    places: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """Maps each digest consumed by its owner to its (height, index)."""
    waiting: dict[bytes, Payment | Instruction] = field(default_factory=dict)
    """Pending payments, by digest."""
    queued: set[bytes] = field(default_factory=set)
    """The digests of the pending payments that are queued, and so have reserved nothing."""
    pending_ids: dict[bytes, int] = field(default_factory=dict)
    """Maps account ‖ id of each instruction that was pending to the last time it is in use."""
    ended: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """Maps the digest of each formerly held payment to the position of its final outcome."""
    refused: dict[bytes, int] = field(default_factory=dict)
    """The deadlines of transactions that did not use an id, by body id."""

    def apply(self, transaction: Transaction, raw: bytes, outcome: Outcome, time_ms: int) -> None:
        place, body = (outcome.height, outcome.index), body_id(raw)
        hold(
            outcome.body_id == body and outcome.id == transaction.id,
            "I8",
            f"the outcome at {place} is another's",
        )
        hold(body not in self.bodies, "I8", f"a body was ordered twice, at {place}")
        self.bodies[body] = place
        key = transaction.account + transaction.id
        reason = BY_NUMBER[outcome.reason].code if outcome.reason else ""
        if reason in BODY_ONLY:
            hold(outcome.status == Status.REJECTED, "I8", f"{reason} did not reject, at {place}")
            self.refused[body] = transaction.valid_until_ms
            return
        free = self.id_holder(key, outcome.height, time_ms) is None
        hold(free, "I8", f"an (account, id) was taken twice, at {place}")
        hold(outcome.digest not in self.places, "I8", f"a digest was consumed twice, at {place}")
        self.id_uses.setdefault(key, []).append(IdUse(outcome.digest, outcome.height, time_ms))
        self.places[outcome.digest] = place
        in_use = time_ms <= self.pending_ids.get(key, -1)
        hold(not in_use, "I8", f"the id of a pending instruction was used again, at {place}")
        if outcome.status == Status.SETTLED:
            self._move(transaction)
        elif not outcome.final:
            if not isinstance(transaction, Payment | Instruction):
                raise Violation("I8", f"what is no payment waits, at {place}")
            self.waiting[outcome.digest] = transaction
            if isinstance(transaction, Instruction):
                self.pending_ids[key] = TIME_MS_MAX
            if outcome.status == Status.QUEUED:
                self.queued.add(outcome.digest)
            else:
                for each in movements_of(transaction):
                    self._add(each.debtor, each.asset, -each.amount_minor)

    def id_holder(self, key: bytes, height: int, time_ms: int) -> bytes | None:
        """Return the digest for which account ‖ id is reserved at this height and block time."""
        uses = [use for use in self.id_uses.get(key, ()) if use.height <= height]
        return uses[-1].digest if uses and time_ms <= uses[-1].time_ms + self.reserved_ms else None

    def end(self, outcome: Outcome, time_ms: int) -> Payment | Instruction:
        """Apply the final outcome of a pending payment: pay or return its reserved funds."""
        place = outcome.height, outcome.index
        waits = outcome.digest in self.waiting
        hold(waits and outcome.final, "I8", f"what does not wait ended, at {place}")
        payment = self.waiting.pop(outcome.digest)
        if isinstance(payment, Instruction):
            late = payment.settle_by_ms < time_ms
            self.pending_ids[payment.account + payment.id] = time_ms + self.reserved_ms
        else:
            hold(self.places[outcome.digest][0] < outcome.height, "I8", f"it ended in its own block, at {place}")  # fmt: skip
            late = payment.valid_until_ms < time_ms
        closed = outcome.cause == Cause.DAY_CLOSED
        hold(closed or late == (outcome.cause == Cause.LAPSED), "I8", f"it ended too late or too soon, at {place}")  # fmt: skip
        self.ended[outcome.digest] = place
        if outcome.digest in self.queued and isinstance(payment, Instruction):
            self._leave_queue(payment, outcome, time_ms)
            return payment
        for each in movements_of(payment):
            paid_minor = each.amount_minor if outcome.status == Status.SETTLED else 0
            if isinstance(outcome, Outcome2) and outcome.cause == Cause.POSTED:
                (paid_minor,) = outcome.moved_minor
                hold(paid_minor <= each.amount_minor, "I7", f"too much was captured, at {place}")
            self._add(each.creditor, each.asset, paid_minor)
            self._add(each.debtor, each.asset, each.amount_minor - paid_minor)
        return payment

    def _leave_queue(self, payment: Instruction, outcome: Outcome, time_ms: int) -> None:
        """Move a netted payment's funds. Balances are checked after the whole pass."""
        self.queued.remove(outcome.digest)
        if outcome.status == Status.SETTLED:
            hold(payment.earliest_ms <= time_ms, "I8", "a payment settled before its earliest time")
            for debtor, creditor, code, amount in movements_of(payment):
                for name, change in ((debtor, -amount), (creditor, amount)):
                    self.balances[name, code] = self.balances.get((name, code), 0) + change

    def began_at(self, height: int, index: int) -> int | None:
        """Return the height that ordered the held payment which ended at this position, or None if
        none ended there.
        """
        ended = (digest for digest, place in self.ended.items() if place == (height, index))
        return next((self.places[digest][0] for digest in ended), None)

    def _add(self, account: bytes, code: str, amount_minor: int) -> None:
        balance = self.balances.get((account, code), 0) + amount_minor
        hold(balance >= 0, "I7", "a balance is below zero")
        self.balances[account, code] = balance

    def _move(self, transaction: Transaction) -> None:
        for debtor, creditor, code, amount in movements_of(transaction):
            for name, change in ((debtor, -amount), (creditor, amount)):
                if name:
                    left = self.balances.get((name, code), 0) + change
                    hold(left >= 0, "I7", "an unfunded payment settled")
                    self.balances[name, code] = left
                else:
                    self.issued[code] = self.issued.get(code, 0) - change


@dataclass(slots=True)
class Chain:
    """The canonical chain, recorded from the first honest node to reach each height."""

    epochs: Epochs
    """The validators that may sign a quorum certificate in each epoch."""
    raw_of: Callable[[BodyId], bytes]
    """Looks up a transaction by body id, for blocks that are first seen without their
    transactions.
    """
    parameters: Parameters
    links: dict[int, bytes] = field(default_factory=dict)
    roots: dict[int, bytes] = field(default_factory=dict)
    times: dict[int, int] = field(default_factory=dict)
    model: Model = field(default_factory=Model)
    on_outcome: OnOutcome | None = None
    scores: Scores | None = None
    """The fraud score checker, if the run has a scoring service."""
    controls: Controls | None = None
    """The checker of limits, restrictions and deals, if the run has them."""
    queues: Queues | None = None
    """The checker of queues and business days, if the run can have them."""
    seen: dict[str, int] = field(default_factory=dict)
    """The height at which each host was last checked."""
    _touched: dict[int, set[tuple[bytes, str]]] = field(default_factory=dict)

    @property
    def height(self) -> int:
        return max(self.links, default=0)

    def after_step(self, name: str, ledger: Ledger) -> bool:
        """Compare a node's new blocks with the canonical chain. Return True if its height
        changed.
        """
        before = self.seen.get(name, 0)
        if ledger.height == before:
            return False
        hold(ledger.height > before, "I4", f"{name} went back from height {before}")
        for height in range(before + 1, ledger.height + 1):
            record = ledger.block(height)
            if record is None:
                raise Violation("I3", f"{name} is at {ledger.height} without block {height}")
            self._compare(name, height, record, ledger)
        self.seen[name] = ledger.height
        self._balances_agree(name, ledger, before)
        return True

    def restarted(self, name: str, ledger: Ledger, durable: tuple[int, bytes]) -> None:
        """Check that the blocks that were durable before a crash are still present after the
        restart.
        """
        self._count_with_queues("restart", ledger)
        height, link = durable
        hold(
            ledger.height >= height, "I3", f"{name} lost final blocks: {ledger.height} of {height}"
        )
        if height and ledger.height == height:
            hold(ledger.link == link, "I3", f"{name} came back on another chain")
        self.seen[name] = min(ledger.height, self.height)
        self.after_step(name, ledger)
        if ledger.height:
            hold(
                self.links.get(ledger.height) == ledger.link,
                "I2",
                f"{name} came back with a block at {ledger.height} that nobody knows",
            )

    def installed(self, name: str, ledger: Ledger) -> None:
        """Check that a ledger that was installed rather than executed locally matches the canonical
        chain and remembers every ordered transaction.
        """
        self.seen[name] = min(ledger.height, self.height)
        self.after_step(name, ledger)
        self._count_with_queues("join, repair or restore", ledger)
        height, store = ledger.height, ledger.store
        if not height:
            return  # a node repaired without a disk starts from genesis
        hold(ledger.state.root == self.roots[height], "I6", f"{name} was given another state at {height}")  # fmt: skip
        for at in range(ledger.first, height + 1):
            link = store.get(schema.at_height(schema.LINK, at))
            hold(link == self.links[at], "I2", f"{name} was given another block at {at}")
        for key, uses in self.model.id_uses.items():
            # The ledger may be behind the model, and may still store a use that has expired.
            taken = ledger.state.ids.taken_by(key, ledger.time_ms - self.model.reserved_ms)
            holder = self.model.id_holder(key, height, ledger.time_ms)
            hold(taken == holder, "I8", f"{name} forgot who took an id, or invented it: {taken!r}")
            known = [None, *(use.digest for use in uses if use.height <= height)]
            hold(ledger.state.ids.taken_by(key) in known, "I8", f"{name} invented a use of an id")
        for body, until_ms in self.model.refused.items():
            below = self.model.bodies[body][0] <= height and until_ms >= ledger.time_ms
            hold(ledger.state.was_rejected_without_id(body) == below, "I8", f"{name} forgot what it may not order again, or invented it")  # fmt: skip

    def _count_with_queues(self, event: str, ledger: Ledger) -> None:
        if self.queues is not None and ledger.state.record(QUEUED_ASSETS_KEY) is not None:
            self.queues.count(f"{event} with queued payments")

    def _compare(self, name: str, height: int, record: BlockRecord, ledger: Ledger) -> None:
        parent = record.header.parent_link
        above = ledger.height == height
        link = ledger.link if above else _link_above(ledger, height)
        known = self.links.get(height)
        if known is not None:
            hold(known == link, "I2", f"{name} has another block at height {height}")
        else:
            hold(height == self.height + 1, "I2", f"{name} skipped to height {height}")
            if height > 1:
                hold(
                    parent == self.links[height - 1], "I2", f"block {height} of {name} hangs loose"
                )
            self._quorum(name, height, record)
            self.links[height] = link
            self.times[height] = record.header.time_ms
            hold(
                record.header.time_ms >= self.times.get(height - 1, 0), "I2", "block time went back"
            )
            self._play(height, record)
            self.roots[height] = record.result.state_root
        if above:
            hold(
                ledger.state.root == self.roots[height],
                "I6",
                f"{name} has another state root at {height}",
            )

    def _quorum(self, name: str, height: int, record: BlockRecord) -> None:
        certificate = record.certificate
        commits = certificate.commits and certificate.height >= height
        hold(commits, "I2", f"{name} has no commit certificate for {height}")
        self.epochs.certified(name, height, record)

    def _fits(self, height: int, transactions: list[Transaction]) -> None:
        """Check a block against the genesis limits (I15).

        A signature costs 10 units of work, and each transaction's state access costs 4. A block
        with one transaction always fits.
        """
        count, most = len(transactions), self.parameters
        hold(count <= most.block_transactions_max, "I15", f"block {height} has {count} transactions")  # fmt: skip
        work = sum(10 * len(each.witnesses) + 4 for each in transactions)
        hold(count == 1 or work <= most.block_work_max, "I15", f"block {height} costs {work} units")

    def _play(self, height: int, record: BlockRecord) -> None:
        count = len(record.bodies)
        hold(count <= len(record.outcomes), "I8", f"outcomes are missing at {height}")
        touched: set[tuple[bytes, str]] = set()
        played: list[tuple[Transaction, Outcome]] = []
        for kept, leaf in zip(record.bodies, record.outcomes[:count], strict=True):
            outcome = OUTCOME.decode(leaf)
            raw = kept or self.raw_of(BodyId(outcome.body_id))
            transaction = decode(raw)
            self.model.apply(transaction, raw, outcome, record.header.time_ms)
            played.append((transaction, outcome))
            touched.update(balances_named(transaction))
            if self.on_outcome is not None:
                self.on_outcome(height, transaction, outcome)
        ended: list[tuple[Transaction, Outcome]] = []
        for leaf in record.outcomes[count:]:
            outcome = OUTCOME.decode(leaf)
            payment = self.model.end(outcome, record.header.time_ms)
            ended.append((payment, outcome))
            touched.update(balances_named(payment))
            if self.on_outcome is not None:
                self.on_outcome(height, payment, outcome)
        self._fits(height, [transaction for transaction, _ in played])
        self.epochs.played(height, record, played)
        if self.scores is not None:
            self.scores.played(record, played)
        if self.controls is not None:
            hold(len(ended) <= self.parameters.block_transactions_max, "I15", f"block {height} ends {len(ended)} payments")  # fmt: skip
            self.controls.played(played + ended)
        if self.queues is not None:
            self.queues.played(record.header.time_ms, played + ended, self.model.balances)
        self._touched[height] = touched
        held: dict[str, int] = {}
        for (_, code), amount in self.model.balances.items():
            held[code] = held.get(code, 0) + amount
        hold(min(self.model.balances.values(), default=0) >= 0, "I7", "netting overdrew an account")
        for digest, payment in self.model.waiting.items():
            for each in () if digest in self.model.queued else movements_of(payment):
                held[each.asset] = held.get(each.asset, 0) + each.amount_minor
        issued = {code: amount for code, amount in self.model.issued.items() if amount}
        hold(
            {code: amount for code, amount in held.items() if amount} == issued,
            "I7",
            f"money is not what was issued at height {height}: {held} of {issued}",
        )

    def _balances_agree(self, name: str, ledger: Ledger, before: int) -> None:
        """Compare the node's account records with the model, if both are at the same height."""
        if ledger.height != self.height:
            return
        if self.scores is not None:
            self.scores.stored(name, ledger)
        if self.controls is not None and before < ledger.height:
            self._customer_totals_agree(name, ledger, self.controls)
        for height in range(before + 1, ledger.height + 1):
            for account, code in self._touched[height]:
                content = ledger.account(account)
                balance = 0 if content is None else content.balance(code)
                hold(
                    balance == self.model.balances.get((account, code), 0),
                    "I7",
                    f"{name} shows another balance than the payments make at {height}",
                )

    def _customer_totals_agree(self, name: str, ledger: Ledger, controls: Controls) -> None:
        """Compare each customer's running total with the model's available and reserved funds."""
        for row, _ in ledger.store.scan(schema.RECORD + CUSTOMER):
            stored = ledger.state.record(row[len(schema.RECORD) :])
            customer = CONTROLS_RECORD.decode(present(stored, "a stored customer has no record"))
            funds = Counter[str]()
            for (account, code), amount in self.model.balances.items():
                funds[code] += amount * (account in customer.members)
            for digest, payment in self.model.waiting.items():
                is_counted = digest not in self.model.queued and digest not in controls.held_earlier
                if is_counted and payment.account in customer.members:
                    for each in movements_of(payment):
                        funds[each.asset] += each.amount_minor
            hold(dict(customer.holdings) == +funds, "I7", f"{name} has a wrong total for a customer")  # fmt: skip


def _link_above(ledger: Ledger, height: int) -> bytes:
    child = ledger.block(height + 1)
    if child is None:
        raise Violation("I3", f"no block {height + 1} below height {ledger.height}")
    return child.header.parent_link
