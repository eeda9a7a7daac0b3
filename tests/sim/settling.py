"""Generates the workload of protocol levels 4 and 5: limits, restrictions and instructions.

A network starts at level 3, 4 or 5 and is upgraded step by step while payments are pending, at last
to a level with no changes. All draws use a separate random stream.

To add a later level's workload, subclass `Settling` with a longer `moves` table and a higher
`last_level`, and use it for a new range of seeds. Changing this table would change existing seeds.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from random import Random
from typing import Any, ClassVar, cast

from tallystick.contracts import Account, BlockResult
from tallystick.contracts.aml.rule_outcome import HOLD, REPORT
from tallystick.contracts.deadlines import id_reserved_ms
from tallystick.contracts.protocol_levels import LEVEL_KEY, LEVELS, level_in
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.contracts.upgrade import records_of
from tallystick.network.proofs.control_records import CONTROLS_FROM, CONTROLS_FROM_KEY, ControlsFrom
from tallystick.network.proofs.governance_records import replaced, role_key
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.errors import present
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
from tests.ledger_actions import Actions, T, row
from tests.sim import waiting
from tests.sim.plan import BANKS
from tests.sim.world import World

AUTHORITY = 2
"""The bank whose root account becomes the freeze authority."""

Move = Callable[[Any], Sequence[Transaction]]
"""Returns transactions to send in this order, or none if the move is not possible now."""


class Settling(Actions):
    """Adds controls and instructions, some of them invalid, to the workload of held payments."""

    asset = "USD"
    last_level: ClassVar[int] = 5

    def __init__(self, world: World, holds: waiting.Waiting, draw: Random) -> None:
        self.world, self.holds, self.clients, self.draw = world, holds, holds.clients, draw
        self.pending: dict[bytes, Instruction] = {}
        self.over: list[Instruction] = []
        self.later: list[tuple[int, bytes]] = []
        """Signed transactions to send later, each with its earliest send time."""
        self.unretried: dict[bytes, int] = {}
        """For each pending instruction, when only its state record keeps its id in use."""
        self.pending_ms = 0
        self._view: Ledger
        """The possibly stale ledger on which the current move is based."""

    @classmethod
    def first_level(cls, seed: int) -> int:
        return (cls.last_level, cls.last_level - 1, cls.last_level, 3)[seed % 4]

    @classmethod
    def network(cls, seed: int) -> ExitStack:
        """Return a context in which networks start at the seed's first level."""
        return waiting.at_level(partial(_founded, cls.first_level(seed)), cls.last_level)

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        self.holds.on_outcome(height, transaction, outcome)
        if isinstance(transaction, Instruction) and not outcome.final:
            self.pending[outcome.digest] = transaction
            reserved_ms = id_reserved_ms(self.world.genesis.parameters)
            self.unretried[outcome.digest] = self.now_ms + reserved_ms
        elif isinstance(transaction, Instruction) and outcome.cause:
            self.over.append(self.pending.pop(outcome.digest))
            self.unretried.pop(outcome.digest, None)

    def make(self) -> bytes | None:
        """Return a transaction, or None to let the client generate a different kind."""
        if self.later and min(self.later)[0] <= self.now_ms:
            self.later.sort()
            return self.later.pop(0)[1]
        aged = next((each for each, at_ms in self.unretried.items() if at_ms < self.now_ms), None)
        if aged is not None:
            del self.unretried[aged]
            return encode(self._retry(self.pending[aged]))
        ledgers = [host.core.ledger for host in self.world.honest if host.core is not None]
        if not ledgers or self.draw.random() < (0.3 if self._customers() else 0.8):
            return self.holds.make()
        self._view = self.draw.choice(ledgers)
        self.pending_ms = self.draw.choice((500, 3_000, 60_000, 60_000))
        level = level_in(self.record(LEVEL_KEY)).number
        moves, weights = zip(*(each[1:] for each in self.moves if each[0] <= level), strict=True)
        (move,) = self.draw.choices(moves, weights)
        raws = [encode(each) for each in move(self)]
        self.later += [(self.now_ms + 100 * at, raw) for at, raw in enumerate(raws) if at]
        return raws[0] if raws else self.holds.make()

    # -- what the builders need --

    def sign(self, kind: type[T], account: bytes, /, **fields: Any) -> T:
        payer = self.clients.account_of(account)
        values: dict[str, Any] = self.clients.fields(payer) | fields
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
        return self.clients.town.shown_ms()

    def _root(self, bank: int) -> bytes:
        return self.clients.payers[bank].account

    def _root_of(self, name: bytes) -> bytes:
        return self._root(self.clients.account_of(name).bank)

    def _customers(self) -> list[bytes]:
        return [each.account for each in self.clients.payers[BANKS:]]

    def _anyone(self, count: int) -> list[bytes]:
        return [each.account for each in self.draw.sample(self.clients.payers, count)]

    def _amount(self) -> int:
        return self.draw.choice((self.draw.randint(1, 1_500), waiting.CAP_MINOR // 2 + 1))

    # -- moves --

    def fund(self) -> list[Transaction]:
        (payee,) = self._anyone(1)
        money = {"creditor": payee, "amount_minor": 20_000}
        return [self.sign(Issue, self._root(0), asset=code, **money) for code in ("USD", "EUR")]

    def change_limits(self) -> list[Transaction]:
        draw = self.draw
        rows = (
            row("sent_amount", draw.choice((3_000, 20_000)), Period.DAY, per_customer=True),
            row("sent_amount", 1_000, action=draw.choice((HOLD, REPORT))),
            row("received_count", 25, Period.HOUR),
            row("balance", 150_000, per_customer=True),
            row("screening", 0),
        )
        chosen = draw.sample(rows, draw.randrange(len(rows)))
        holder = draw.choice(self._customers() or self._anyone(1))
        if draw.random() < 0.4:
            return [self.limits(self._root(self.world.genesis.governor), *chosen, tier=1)]
        if draw.random() < 0.5:
            return [self.limits(self._root_of(holder), *chosen, tier=1, for_bank=True)]
        own = row("sent_amount", 6_000, Period.DAY, visible=True)
        return [self.limits(self._root_of(holder), own, holder=holder)]

    def link_customer(self) -> list[Transaction]:
        (holder,) = self._anyone(1)
        return [self.link(self._root_of(holder), self.draw.choice((1, 1, 2)), holder)]

    def restrict_for_a_while(self) -> list[Transaction]:
        draw, (holder,) = self.draw, self._anyone(1)
        flag, order = draw.choice(list(RestrictionFlag)), draw.choice((0, 0, 1))
        sender = self._root(AUTHORITY) if order else self._root_of(holder)
        blocks = flag is RestrictionFlag.BLOCK_AMOUNT
        scope = {"order": order, "whole_customer": not blocks and draw.random() < 0.3}
        lift = self.restrict(sender, holder, lift=flag, **scope)
        self.later.append((self.now_ms + draw.randrange(200, 1_500), encode(lift)))
        return [self.restrict(sender, holder, flag, amount_minor=15_000 * blocks, **scope)]

    def screen(self) -> list[Transaction]:
        payer, payee = self._anyone(2)
        payment, root = self.transfer(payer, payee, self._amount()), self._root_of(payer)
        return [self.assess(root, payment, screening_hit=self.draw.random() < 0.5), payment]

    def appoint_attester(self) -> list[Transaction]:
        root = self._root(self.draw.randrange(BANKS))
        return [self.assign_in_bank(root, "attester", root)]

    def seize_under_order(self) -> list[Transaction]:
        root, (holder, payee) = self._root(AUTHORITY), self._anyone(2)
        staff = [name for name in self._customers() if self._root_of(name) == root][:1]
        named = self.holds.appointed.get(AUTHORITY)
        if not staff:
            return []
        if named is None or staff[0] not in named.deciders:
            fields = {"deciders": tuple(staff), "two_above": (), "replaces": replaced(named)}
            return [self.sign(Appoint, root, **fields)]
        order = self.restrict(root, holder, RestrictionFlag.BLOCK_AMOUNT, order=2, amount_minor=90)
        cosigner = staff[0]
        if level_in(self.record(LEVEL_KEY)).independent_approvals:  # its own appointee is refused
            cosigner = self._root(self.world.genesis.governor)
        seizure = self.seize(root, holder, payee, 90, order=2, cosigner=cosigner)
        return [order, self.endorse(cosigner, seizure), seizure]

    def split_payment(self) -> list[Transaction]:
        payer, *payees = self._anyone(3)
        options = self.draw.choice((0, int(InstructionOption.MAY_HOLD)))
        return [self.split(payer, *((each, self._amount()) for each in payees), options=options)]

    def authorize_payment(self) -> list[Transaction]:
        payer, payee = self._anyone(2)
        made = self.authorize(payer, payee, self._amount())
        at_once = self.resolve(made.capturer, made, ResolveAction.CAPTURE, 1)
        return [made, at_once] if self.draw.random() < 0.2 else [made]

    def deal(self) -> list[Transaction]:
        draw, (buyer, seller) = self.draw, self._anyone(2)
        legs = self.leg(buyer, seller, self._amount()), self.leg(seller, buyer, 10, "EUR")
        name, by_ms = draw.getrandbits(64) + 1, self.now_ms + self.pending_ms
        senders = draw.choice(((buyer,), (buyer, seller), (buyer, seller), (buyer, seller) * 2))
        return [self.commit(each, name, legs, by_ms + (draw.random() < 0.05)) for each in senders]

    def _some_instruction(self) -> Instruction | None:
        ended = self.over if self.draw.random() < 0.15 else []
        known = ended or list(self.pending.values())
        return self.draw.choice(known) if known else None

    def resolve_pending(self) -> list[Transaction]:
        draw, target = self.draw, self._some_instruction()
        if target is None:
            return []
        release, deny, cancel, capture, void = ResolveAction
        usual = (capture, capture, void) if target.is_authorization else (release, release)
        action, amount = draw.choice((*usual, deny, cancel)), target.own_legs[0].amount_minor
        if action in (capture, void):
            part = draw.choice((amount, 1 + amount // 2, amount + 1)) if action is capture else 0
            return [self.resolve(target.capturer, target, action, part)]
        sender = target.account if action is cancel else self._root_of(target.account)
        return [self.resolve(sender, target, action)]

    def retry_with_same_id(self) -> list[Transaction]:
        target = self._some_instruction()
        return [] if target is None else [self._retry(target)]

    def _retry(self, target: Instruction) -> Transaction:
        leg = target.own_legs[0]
        return self.transfer(leg.debtor, leg.creditor, leg.amount_minor, id=target.id)

    def redeem(self) -> list[Transaction]:
        return [self.sign(Redeem, self._root(0), asset="USD", amount_minor=self._amount())]

    def appoint_authority(self) -> list[Transaction]:
        if self.record(role_key("freeze-authority")) is not None:
            return []
        governor = self._root(self.world.genesis.governor)
        return [self.assign(governor, "freeze-authority", self._root(AUTHORITY))]

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        (3, fund, 5),
        (4, appoint_authority, 2),
        (4, appoint_attester, 1),
        (4, change_limits, 2),
        (4, link_customer, 2),
        (4, restrict_for_a_while, 3),
        (4, screen, 2),
        (4, seize_under_order, 2),
        (5, split_payment, 4),
        (5, authorize_payment, 5),
        (5, deal, 3),
        (5, resolve_pending, 7),
        (5, retry_with_same_id, 2),
        (5, redeem, 1),
    )
    """Each move with the first protocol level that has it, and its weight."""


def _founded(level: int, genesis: Genesis) -> BlockResult:
    """Return the initial state of `waiting.founded` at another protocol level."""
    first = waiting.founded(genesis)
    members = MEMBERSHIP.decode(present(first.records[MEMBERS_KEY], "members"))
    first.records.update(records_of(LEVELS[level], members))
    if LEVELS[level].controls:
        first.records[CONTROLS_FROM_KEY] = CONTROLS_FROM.encode(ControlsFrom(1, 1))
    return first
