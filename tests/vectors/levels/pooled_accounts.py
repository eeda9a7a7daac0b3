"""The scenes of level 10, at which sanctions controls hold at a bank's volume."""

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.contracts.blocked_amounts import BLOCKABLE
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import NO_ACCOUNT, Restrict
from tests.vectors.levels.bound_grants import NO_DEBITS
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.guarded_payments import BLOCK, REVIEW, SCREENING, GuardedScenario
from tests.vectors.levels.history_builder import HistoryBuilder
from tests.vectors.levels.instructions import MAY_HOLD
from tests.vectors.levels.pauses import END, FREEZE
from tests.vectors.levels.queues import MAY_QUEUE, UNFUNDED
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR
from tests.vectors.levels.seeds import record_keys
from tests.vectors.levels.separate_duties import FIRST, HIT, DutyScenario

PLACES = bounds.RESTRICTIONS_MAX
FORBIDDEN = "NOT_PERMITTED"


def make_reference(number: int) -> bytes:
    return number.to_bytes(32)


def occupy_places(s: GuardedScenario, sender: bytes, holder: bytes, count: int = PLACES) -> None:
    """Block one cent under each of the references 1 to `count`."""
    for start in range(1, count + 1, PLACES):
        references = map(make_reference, range(start, min(start + PLACES, count + 1)))
        s.expect(
            *(
                s.restrict(sender, holder, BLOCK, reference=name, amount_minor=1)
                for name in references
            )
        )


class PooledScenario(GuardedScenario):
    """Screens the settlement account, alice, and occupies the places in its controls record."""

    def __init__(self, builder: HistoryBuilder | int, places: int = PLACES) -> None:
        super().__init__(builder)
        self.expect(self.set_limits(self.alder, SCREENING, holder=self.alice))
        occupy_places(self, self.reviewer, self.alice, places)

    def place(self, sender: bytes, number: int, amount: int, asset: str = "EUR") -> Restrict:
        fields = {"reference": make_reference(number), "amount_minor": amount, "asset": asset}
        return self.restrict(sender, self.alice, BLOCK, **fields)

    def lift(self, sender: bytes, number: int) -> Restrict:
        return self.restrict(sender, self.alice, lift=BLOCK, reference=make_reference(number))

    def read_totals(self) -> dict[str, int]:
        entries = self.read_controls(self.alice).restrictions
        return {entry.asset: entry.amount_minor for entry in entries if entry.is_total}

    def decline(self, amount: int) -> bytes:
        """Let a screening hit decline a payment, and return its digest."""
        hit = self.transfer(self.alice, self.savings, amount)
        self.expect(self.flag(hit), (hit, "DECLINED"))
        return self.digest(hit)

    def end_paused(self, amounts: dict[str, int]) -> bytes:
        """Let the attester end a held payment, and return its digest."""
        shares = [(self.savings, amount, asset) for asset, amount in amounts.items()]
        payment = self.split(self.alice, *shares, options=MAY_HOLD)
        self.expect(self.flag(payment), (payment, HELD), self.pause(self.attester, payment, END))
        return self.digest(payment)


def block_in_separate_records(builder: HistoryBuilder | int) -> None:
    """Blocks beyond 16 stop debits as a total, and are lifted and seized one by one."""
    s = PooledScenario(builder, PLACES - 1)
    s.expect(s.place(s.attester, PLACES, 1), s.issue(s.alice, 9, "JPY"))
    assert not s.read_totals()
    s.expect(s.place(s.attester, 100, 100))
    declined, ended = s.decline(20), s.end_paused({"EUR": 3, "JPY": 9})
    assert s.read_totals() == {"EUR": 123, "JPY": 9}
    free_minor = FUNDS_MINOR - PLACES - 123
    s.expect(
        (s.transfer(s.alice, s.savings, free_minor + 1), "DECLINED"),
        s.transfer(s.alice, s.savings, free_minor),
        s.replace_seed(s.alice),
        s.restrict(s.reviewer, s.blocked, NO_DEBITS),
        (s.restrict(s.attester, s.alice, lift=BLOCK, reference=ended), FORBIDDEN),
        s.restrict(s.reviewer, s.alice, lift=BLOCK, reference=ended),
        s.seize(s.alder, s.alice, s.blocked, 15, reference=declined),
        (s.seize(s.alder, s.alice, s.blocked, 6, reference=declined), "NO_RESTRICTION"),
    )
    assert s.read_totals() == {"EUR": 105}
    s.expect(s.seize(s.alder, s.alice, s.blocked, 5, reference=declined), s.lift(s.attester, 100))
    assert not s.read_totals()
    assert not [key for key in record_keys(s, b"blocked-") if s.alice in key]


def protect_totals(builder: HistoryBuilder | int) -> None:
    """Nobody names a total, and a separate block takes neither other flags nor unfunded amounts."""
    s = PooledScenario(builder)
    s.expect(s.place(s.attester, 100, 100), s.restrict(s.reviewer, s.blocked, NO_DEBITS))
    total = s.read_controls(s.alice).restrictions[-1].reference
    s.expect(
        (s.restrict(s.reviewer, s.alice, lift=BLOCK, reference=total), FORBIDDEN),
        (s.restrict(s.attester, s.alice, BLOCK, reference=total, amount_minor=1), FORBIDDEN),
        (s.seize(s.alder, s.alice, s.blocked, 1, reference=total), "NO_RESTRICTION"),
        (s.restrict(s.reviewer, s.alice, NO_DEBITS, reference=make_reference(100)), FORBIDDEN),
        (s.place(s.reviewer, 100, FUNDS_MINOR - PLACES + 1), UNFUNDED),
        s.place(s.reviewer, 100, FUNDS_MINOR - PLACES),
        s.place(s.reviewer, 100, 7, "JPY"),
        s.place(s.reviewer, 101, FUNDS_MINOR),
        s.place(s.reviewer, 100, 50),
    )
    assert s.read_totals() == {"EUR": 50}
    s.expect(s.lift(s.reviewer, 100))
    assert make_reference(100) not in s.blocks(s.alice)


def block_without_permission(builder: HistoryBuilder | int) -> None:
    """The attester blocks free funds under any reference, and lifts only what it placed first."""
    s = PooledScenario(builder)
    s.expect(s.transfer(s.savings, s.alice, PLACES), s.issue(s.alice, 9, "JPY"))
    assert not record_keys(s, BLOCKABLE + s.alice)
    s.expect(
        (s.place(s.attester, 100, 1, "JPY"), FORBIDDEN),  # no screening row applies
        (s.place(s.attester, 0, 1), FORBIDDEN),
        (s.place(s.attester, 100, FUNDS_MINOR + 1), UNFUNDED),
        s.place(s.attester, 100, FUNDS_MINOR),
        s.place(s.attester, 100, FUNDS_MINOR),
        s.lift(s.attester, 100),
        s.place(s.attester, 1, 500),
        (s.place(s.attester, 1, 499), FORBIDDEN),
        (s.lift(s.attester, 1), FORBIDDEN),
        s.assign_bank_role(s.alder, "attester", s.deputy),
        s.place(s.deputy, 101, 5),
        s.place(s.deputy, 102, FUNDS_MINOR),
    )
    assert (s.blocks(s.alice)[make_reference(1)], s.read_totals()) == (500, {"EUR": 5})


def block_queued_payments(builder: HistoryBuilder | int) -> None:
    """An unfunded match blocks nothing. Without a screening row, a funded one is blocked once."""
    s = PooledScenario(builder)
    declined = s.transfer(s.alice, s.savings, FUNDS_MINOR + 1)
    match = s.queue(s.alice, s.bob, FUNDS_MINOR + 1, options=MAY_QUEUE | MAY_HOLD)
    s.expect(s.flag(declined), s.flag(match), (declined, UNFUNDED), (match, UNFUNDED))
    s.run(funded := s.queue(s.alice, s.bob, 5, earliest_ms=s.now_ms + DAY_MS))
    s.expect(*(s.pause(s.attester, payment, END) for payment in (match, funded)))
    assert not s.read_totals()
    s.expect(
        s.set_limits(s.alder, holder=s.alice),
        s.replace_seed(s.alice),
        (s.block(s.attester, s.alice, match, 5), FORBIDDEN),
        s.block(s.attester, s.alice, funded, 5),
        (s.block(s.attester, s.alice, funded, 5), FORBIDDEN),
    )
    assert s.read_totals() == {"EUR": 5}


def keep_blocks_of_former_account(builder: HistoryBuilder | int) -> None:
    """Separate blocks outlast the role, and count towards a customer's 16 places."""
    s = PooledScenario(builder)
    first, second = s.decline(20), s.decline(30)
    s.expect(s.assign_bank_role(s.alder, "settlement-account", NO_ACCOUNT))
    s.expect(s.lift(s.reviewer, 1), s.lift(s.reviewer, 2))
    s.end_paused({"EUR": 3})
    s.expect(s.lift(s.reviewer, 3), s.restrict(s.reviewer, s.alice, lift=BLOCK, reference=first))
    third = s.decline(40)
    assert {second: 30, third: 40, OVERFLOW_REFERENCE: 3}.items() <= s.blocks(s.alice).items()
    assert s.read_totals() == {"EUR": 30}


def lift_separate_block_with_two(builder: HistoryBuilder | int) -> None:
    """An approval outlasts other blocks, and a root account separates its blocks too."""
    s = DutyScenario(builder, 78)
    s.expect(s.issue(s.root, 100))
    for holder in (s.root, s.joint):
        s.expect(s.set_limits(s.root, SCREENING, holder=holder))
        occupy_places(s, s.attester, holder, PLACES + 1)
        assert s.read_controls(holder).restrictions[-1].is_total
    held = s.payment(s.joint, s.customer, 10)
    s.expect(s.flag(held), (held, HELD))
    s.expect(s.pause(s.attester, held, END))
    s.expect(
        (s.unblock(s.first, s.joint, held), FIRST),
        s.restrict(s.attester, s.joint, BLOCK, reference=HIT, amount_minor=1),
        s.unblock(s.second, s.joint, held),
    )


def freeze_under_plain_reference(builder: HistoryBuilder | int) -> None:
    """The attester's freeze always fits, spares the bank's accounts, and takes two to lift."""
    s = DutyScenario(builder, 79)
    occupy_places(s, s.first, s.suspect)
    s.expect(
        (s.restrict(s.attester, s.suspect, FREEZE, reference=HIT), "TOO_MANY_RESTRICTIONS"),
        (s.restrict(s.attester, s.suspect, FREEZE | BLOCK, amount_minor=1), FORBIDDEN),
        (s.restrict(s.attester, s.suspect, REVIEW), FORBIDDEN),
        s.restrict(s.attester, s.suspect, FREEZE),
        (s.restrict(s.attester, s.suspect, lift=FREEZE), FORBIDDEN),
        (s.transfer(s.suspect, s.carol, 1), "DECLINED"),
        *s.by_both(s.restrict, s.suspect, lift=FREEZE),
        s.restrict(s.first, s.suspect, BLOCK, amount_minor=1),
        (s.restrict(s.attester, s.suspect, FREEZE, lift=BLOCK), FORBIDDEN),
        s.restrict(s.attester, s.suspect, FREEZE),
        (s.transfer(s.customer, s.suspect, 1), "DECLINED"),
    )
    s.expect(*s.by_both(s.link, 1, s.joint, s.spare), s.link(s.first, 2, s.customer))
    s.expect(
        *(
            (s.restrict(s.attester, holder, FREEZE), FORBIDDEN)
            for holder in (s.root, s.joint, s.carol)
        ),
        (s.restrict(s.attester, s.spare, FREEZE, whole_customer=True), FORBIDDEN),
        s.restrict(s.attester, s.customer, FREEZE, whole_customer=True),
    )


SCENARIOS = (
    block_in_separate_records,
    protect_totals,
    block_without_permission,
    block_queued_payments,
    keep_blocks_of_former_account,
    lift_separate_block_with_two,
    freeze_under_plain_reference,
)
