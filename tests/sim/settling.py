"""Generates the workload of protocol levels 4 and 5: limits, restrictions and instructions.

A network starts at level 3, 4 or 5 and is upgraded step by step while payments are pending, at last
to a level with no changes. All draws use a separate random stream.

To add a later level's workload, append moves for that level to the table of the last subclass,
which runs at the newest level. Changing the moves of an existing level would change existing seeds.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, ClassVar, cast

from tallystick.contracts.aml.rule_outcome import HOLD, REPORT
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.protocol_levels import LEVEL_KEY, decode_level
from tallystick.contracts.state import Account, BlockResult
from tallystick.network.proofs.governance_records import role_key, setting_digest
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import (
    Appoint,
    Instruction,
    Issue,
    Redeem,
    Transaction,
)
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.node.core.ledger.ledger import Ledger
from tests.ledger_actions import T, TransactionBuilders, limit_row
from tests.sim import held_payments
from tests.sim.plan import BANKS, Plan
from tests.sim.world import World

AUTHORITY = 2
"""The bank whose root account becomes the freeze authority."""

Move = Callable[[Any], Sequence[Transaction]]
"""Returns transactions to send in this order, or none if the move is not possible now."""


class SettlingWorkload(TransactionBuilders):
    """Adds controls and instructions, some of them invalid, to the workload of held payments."""

    asset = "USD"
    last_level: ClassVar[int] = 5

    def __init__(self, world: World, holds: held_payments.HeldPaymentWorkload, rng: Random) -> None:
        self.world, self.holds, self.clients, self.rng = world, holds, holds.clients, rng
        self.pending: dict[bytes, Instruction] = {}
        self.finished: list[Instruction] = []
        self.scheduled: list[tuple[int, bytes]] = []
        """Signed transactions to send later, each with its earliest send time."""
        self.retry_due_ms: dict[bytes, int] = {}
        """For each pending instruction, when only its state record keeps its id in use."""
        self.pending_ms = 0
        self._view: Ledger
        """The possibly stale ledger on which the current move is based."""

    @classmethod
    def first_level(cls, seed: int) -> int:
        return (cls.last_level, cls.last_level - 1, cls.last_level, 3)[seed % 4]

    @classmethod
    def select_levels(cls, plan: Plan) -> tuple[int, int]:
        """Return the first and the last real protocol level of a run."""
        return cls.first_level(plan.seed), cls.last_level

    @staticmethod
    def build_initial_state(level: int, genesis: Genesis) -> BlockResult:
        return held_payments.build_initial_state(level, genesis)

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        self.holds.on_outcome(height, transaction, outcome)
        if isinstance(transaction, Instruction) and not outcome.final:
            self.pending[outcome.digest] = transaction
            reserved_ms = id_reservation_ms(self.world.genesis.parameters)
            self.retry_due_ms[outcome.digest] = self.now_ms + reserved_ms
        elif isinstance(transaction, Instruction) and outcome.cause:
            self.finished.append(self.pending.pop(outcome.digest))
            self.retry_due_ms.pop(outcome.digest, None)

    def make_transaction(self) -> bytes | None:
        """Return a transaction, or None to let the client generate a different kind."""
        if self.scheduled and min(self.scheduled)[0] <= self.now_ms:
            self.scheduled.sort()
            return self.scheduled.pop(0)[1]
        due_digest = next(
            (digest for digest, at_ms in self.retry_due_ms.items() if at_ms < self.now_ms), None
        )
        if due_digest is not None:
            del self.retry_due_ms[due_digest]
            return encode(self._build_retry(self.pending[due_digest]))
        ledgers = [host.core.ledger for host in self.world.honest_hosts if host.core is not None]
        if not ledgers or self.rng.random() < (0.3 if self._customers() else 0.8):
            return self.holds.make_transaction()
        self._view = self.rng.choice(ledgers)
        self.pending_ms = self.rng.choice((500, 3_000, 60_000, 60_000))
        level = decode_level(self.record(LEVEL_KEY)).number
        moves, weights = zip(*(entry[1:] for entry in self.moves if entry[0] <= level), strict=True)
        (move,) = self.rng.choices(moves, weights)
        raws = [encode(transaction) for transaction in move(self)]
        self.scheduled += [
            (self.now_ms + 100 * index, raw) for index, raw in enumerate(raws) if index
        ]
        return raws[0] if raws else self.holds.make_transaction()

    # -- what the builders need --

    def sign(self, kind: type[T], account: bytes, /, **fields: Any) -> T:
        payer = self.clients.find_payer(account)
        values: dict[str, Any] = self.clients.common_fields(payer) | fields
        draft = kind(**values)
        return cast("T", decode(self.clients.purse.sign(draft, payer.key)))

    def digest(self, transaction: Transaction) -> bytes:
        return self.clients.purse.digest(transaction)

    def record(self, key: bytes) -> bytes | None:
        return self._view.state.record(key)

    def account(self, name: bytes) -> Account | None:
        return self._view.account(name)

    @property
    def now_ms(self) -> int:
        return self.clients.fake_ledger.wall_clock_ms()

    def _root_account(self, bank: int) -> bytes:
        return self.clients.payers[bank].account

    def _bank_root_for(self, account_id: bytes) -> bytes:
        return self._root_account(self.clients.find_payer(account_id).bank)

    def _customers(self) -> list[bytes]:
        return [payer.account for payer in self.clients.payers[BANKS:]]

    def _sample_accounts(self, count: int) -> list[bytes]:
        return [payer.account for payer in self.rng.sample(self.clients.payers, count)]

    def _random_amount(self) -> int:
        return self.rng.choice((self.rng.randint(1, 1_500), held_payments.CAP_MINOR // 2 + 1))

    # -- moves --

    def fund(self) -> list[Transaction]:
        (payee,) = self._sample_accounts(1)
        issue_fields = {"creditor": payee, "amount_minor": 20_000}
        return [
            self.sign(Issue, self._root_account(0), asset=code, **issue_fields)
            for code in ("USD", "EUR")
        ]

    def change_limits(self) -> list[Transaction]:
        rng = self.rng
        rows = (
            limit_row("sent_amount", rng.choice((3_000, 20_000)), Period.DAY, per_customer=True),
            limit_row("sent_amount", 1_000, action=rng.choice((HOLD, REPORT))),
            limit_row("received_count", 25, Period.HOUR),
            limit_row("balance", 150_000, per_customer=True),
            limit_row("screening", 0),
        )
        chosen_rows = rng.sample(rows, rng.randrange(len(rows)))
        holder = rng.choice(self._customers() or self._sample_accounts(1))
        if rng.random() < 0.4:
            return [
                self.set_limits(
                    self._root_account(self.world.genesis.governor), *chosen_rows, tier=1
                )
            ]
        if rng.random() < 0.5:
            return [
                self.set_limits(self._bank_root_for(holder), *chosen_rows, tier=1, for_bank=True)
            ]
        account_row = limit_row("sent_amount", 6_000, Period.DAY, visible=True)
        return [self.set_limits(self._bank_root_for(holder), account_row, holder=holder)]

    def link_customer(self) -> list[Transaction]:
        (holder,) = self._sample_accounts(1)
        return [self.link(self._bank_root_for(holder), self.rng.choice((1, 1, 2)), holder)]

    def restrict_temporarily(self) -> list[Transaction]:
        rng, (holder,) = self.rng, self._sample_accounts(1)
        flag, order = rng.choice(list(RestrictionFlag)), rng.choice((0, 0, 1))
        sender = self._root_account(AUTHORITY) if order else self._bank_root_for(holder)
        blocks_amount = flag is RestrictionFlag.BLOCK_AMOUNT
        scope = {"order": order, "whole_customer": not blocks_amount and rng.random() < 0.3}
        lift = self.restrict(sender, holder, lift=flag, **scope)
        self.scheduled.append((self.now_ms + rng.randrange(200, 1_500), encode(lift)))
        return [self.restrict(sender, holder, flag, amount_minor=15_000 * blocks_amount, **scope)]

    def screen(self) -> list[Transaction]:
        payer, payee = self._sample_accounts(2)
        payment, root = (
            self.transfer(payer, payee, self._random_amount()),
            self._bank_root_for(payer),
        )
        return [self.assess(root, payment, screening_hit=self.rng.random() < 0.5), payment]

    def appoint_attester(self) -> list[Transaction]:
        root = self._root_account(self.rng.randrange(BANKS))
        return [self.assign_bank_role(root, "attester", root)]

    def seize_under_order(self) -> list[Transaction]:
        root, (holder, payee) = self._root_account(AUTHORITY), self._sample_accounts(2)
        staff = [
            account_id
            for account_id in self._customers()
            if self._bank_root_for(account_id) == root
        ][:1]
        appointment = self.holds.appointments.get(AUTHORITY)
        if not staff:
            return []
        if appointment is None or staff[0] not in appointment.deciders:
            fields = {
                "deciders": tuple(staff),
                "two_above": (),
                "replaces": setting_digest(appointment),
            }
            return [self.sign(Appoint, root, **fields)]
        order = self.restrict(root, holder, RestrictionFlag.BLOCK_AMOUNT, order=2, amount_minor=90)
        cosigner = staff[0]
        if decode_level(
            self.record(LEVEL_KEY)
        ).independent_approvals:  # its own appointee is refused
            cosigner = self._root_account(self.world.genesis.governor)
        seizure = self.seize(root, holder, payee, 90, order=2, cosigner=cosigner)
        return [order, self.endorse(cosigner, seizure), seizure]

    def split_payment(self) -> list[Transaction]:
        payer, *payees = self._sample_accounts(3)
        options = self.rng.choice((0, int(InstructionOption.MAY_HOLD)))
        return [
            self.split(
                payer, *((payee, self._random_amount()) for payee in payees), options=options
            )
        ]

    def authorize_payment(self) -> list[Transaction]:
        payer, payee = self._sample_accounts(2)
        authorization = self.authorize(payer, payee, self._random_amount())
        capture = self.resolve(authorization.capturer, authorization, ResolveAction.CAPTURE, 1)
        return [authorization, capture] if self.rng.random() < 0.2 else [authorization]

    def make_deal(self) -> list[Transaction]:
        rng, (buyer, seller) = self.rng, self._sample_accounts(2)
        legs = self.leg(buyer, seller, self._random_amount()), self.leg(seller, buyer, 10, "EUR")
        deal_id, deadline_ms = rng.getrandbits(64) + 1, self.now_ms + self.pending_ms
        senders = rng.choice(((buyer,), (buyer, seller), (buyer, seller), (buyer, seller) * 2))
        return [
            self.commit(sender, deal_id, legs, deadline_ms + (rng.random() < 0.05))
            for sender in senders
        ]

    def _pick_instruction(self) -> Instruction | None:
        ended = self.finished if self.rng.random() < 0.15 else []
        candidates = ended or list(self.pending.values())
        return self.rng.choice(candidates) if candidates else None

    def resolve_pending(self) -> list[Transaction]:
        rng, target = self.rng, self._pick_instruction()
        if target is None:
            return []
        release, deny, cancel, capture, void = ResolveAction
        likely_actions = (capture, capture, void) if target.is_authorization else (release, release)
        action, amount = (
            rng.choice((*likely_actions, deny, cancel)),
            target.own_legs[0].amount_minor,
        )
        if action in (capture, void):
            capture_minor = (
                rng.choice((amount, 1 + amount // 2, amount + 1)) if action is capture else 0
            )
            return [self.resolve(target.capturer, target, action, capture_minor)]
        sender = target.account if action is cancel else self._bank_root_for(target.account)
        return [self.resolve(sender, target, action)]

    def retry_with_same_id(self) -> list[Transaction]:
        target = self._pick_instruction()
        return [] if target is None else [self._build_retry(target)]

    def _build_retry(self, target: Instruction) -> Transaction:
        leg = target.own_legs[0]
        return self.transfer(leg.debtor, leg.creditor, leg.amount_minor, id=target.id)

    def redeem(self) -> list[Transaction]:
        return [
            self.sign(
                Redeem, self._root_account(0), asset="USD", amount_minor=self._random_amount()
            )
        ]

    def appoint_authority(self) -> list[Transaction]:
        if self.record(role_key("freeze-authority")) is not None:
            return []
        governor = self._root_account(self.world.genesis.governor)
        return [self.assign_role(governor, "freeze-authority", self._root_account(AUTHORITY))]

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        (3, fund, 5),
        (4, appoint_authority, 2),
        (4, appoint_attester, 1),
        (4, change_limits, 2),
        (4, link_customer, 2),
        (4, restrict_temporarily, 3),
        (4, screen, 2),
        (4, seize_under_order, 2),
        (5, split_payment, 4),
        (5, authorize_payment, 5),
        (5, make_deal, 3),
        (5, resolve_pending, 7),
        (5, retry_with_same_id, 2),
        (5, redeem, 1),
    )
    """Each move with the first protocol level that has it, and its weight."""
