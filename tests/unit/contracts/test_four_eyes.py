"""No single account can switch off four eyes and change a limit within the notice period."""

import pytest

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.governance_records import AUTHOR_NOTICE_MS
from tallystick.network.wire.transactions import NO_ACCOUNT, Transaction
from tests.ledger_actions import limit_row
from tests.vectors.levels.scenario import Scenario

MISSING = "ENDORSEMENT_MISSING"


class LimitOwner:
    """Alder Bank or the network, with a limit author and another account that root controls."""

    def __init__(self, for_bank: bool, level: int = NEWEST) -> None:
        self.s = s = Scenario(level)
        self.for_bank, self.root = for_bank, s.alder if for_bank else s.governor
        self.author, self.puppet = s.open(self.root, self.root, first_key=80)
        s.expect(self.assign_author(self.author))

    def assign_author(self, holder: bytes) -> Transaction:
        assign = self.s.assign_bank_role if self.for_bank else self.s.assign_role
        return assign(self.root, "limit-author", holder)

    def change(self, *endorsers: bytes) -> str:
        """Return the outcome of root's change of a limit after these accounts have endorsed it."""
        change = self.s.set_limits(self.root, limit_row("sent_amount", 5), for_bank=self.for_bank)
        return self.s.run(*(self.s.endorse(endorser, change) for endorser in endorsers), change)[-1]

    def advance_time(self, since_ms: int, after_ms: int) -> None:
        self.s.skip_to(since_ms + after_ms)


@pytest.fixture(params=[True, False], ids=["bank", "network"])
def owner(request: pytest.FixtureRequest) -> LimitOwner:
    return LimitOwner(request.param)


@pytest.mark.control("AML four eyes", "a root account cannot switch off four eyes and act alone")
@pytest.mark.parametrize("way", ["vacate", "appoint", "rekey"])
def test_unilateral_change_waits_for_notice_period(owner: LimitOwner, way: str) -> None:
    s, since_ms = owner.s, owner.s.now_ms
    step, endorsers = {
        "vacate": (owner.assign_author(NO_ACCOUNT), ()),
        "appoint": (owner.assign_author(owner.puppet), (owner.puppet,)),
        "rekey": (s.rekey(owner.author, by=owner.root), (owner.author,)),
    }[way]
    in_same_block = s.set_limits(owner.root, for_bank=owner.for_bank)
    s.expect(step, (in_same_block, MISSING))
    assert owner.change(*endorsers) == MISSING
    owner.advance_time(since_ms, AUTHOR_NOTICE_MS - 1)
    assert owner.change(*endorsers) == MISSING
    owner.advance_time(since_ms, AUTHOR_NOTICE_MS)
    assert owner.change(*endorsers) == "SETTLED"


def test_outgoing_author_can_endorse_and_end_notice_period(owner: LimitOwner) -> None:
    owner.s.expect(owner.assign_author(owner.puppet))
    assert owner.change(owner.author) == "SETTLED"
    handover = owner.assign_author(owner.puppet)
    owner.s.expect(owner.s.endorse(owner.author, handover), handover)
    assert [owner.change(endorser) for endorser in (owner.author, owner.puppet)] == [
        MISSING,
        "SETTLED",
    ]


@pytest.mark.parametrize("for_bank", [True, False])
@pytest.mark.parametrize(
    ("level", "age_ms", "is_immediate"),
    [(8, 1_000, True), (9, AUTHOR_NOTICE_MS - 1, False), (9, AUTHOR_NOTICE_MS, True)],
)
def test_handover_waits_if_root_replaced_the_new_authors_keys(
    for_bank, level, age_ms, is_immediate
):
    owner = LimitOwner(for_bank, level)
    s, since_ms = owner.s, owner.s.now_ms
    s.expect(s.rekey(owner.puppet, by=owner.root))
    owner.advance_time(since_ms, age_ms)
    handover = owner.assign_author(owner.puppet)
    s.expect(s.endorse(owner.author, handover), handover)
    assert owner.change(owner.author) == (MISSING if is_immediate else "SETTLED")
    owner.advance_time(s.now_ms, AUTHOR_NOTICE_MS)
    assert owner.change(owner.puppet) == "SETTLED"


def test_rule_author_can_rotate_own_keys_without_notice_period(owner: LimitOwner) -> None:
    owner.s.expect(owner.s.rekey(owner.author), owner.s.rekey(owner.puppet, 98, by=owner.root))
    assert owner.change(owner.author) == "SETTLED"


@pytest.mark.parametrize("for_bank", [True, False], ids=["bank", "network"])
@pytest.mark.parametrize(
    ("way", "level"), [("reassign", NEWEST), ("rekey successor", NEWEST), ("rekey outgoing", 6)]
)
def test_further_change_restarts_notice_period(for_bank: bool, way: str, level: int) -> None:
    """From level 7, replacing the outgoing author's keys does not restart the period."""
    owner = LimitOwner(for_bank, level)
    s, since_ms = owner.s, owner.s.now_ms
    s.expect(owner.assign_author(owner.puppet))
    owner.advance_time(since_ms, AUTHOR_NOTICE_MS - 5_000)
    step = owner.assign_author(NO_ACCOUNT)
    if way != "reassign":
        step = s.rekey(owner.puppet if way == "rekey successor" else owner.author, by=owner.root)
    s.run(s.endorse(owner.puppet, step), step)
    owner.advance_time(since_ms, AUTHOR_NOTICE_MS + 5_000)
    assert owner.change(owner.puppet) == MISSING
    assert owner.change(owner.author) == (MISSING if way == "rekey outgoing" else "SETTLED")


def test_notice_period_applies_to_limits_and_tiers_but_not_restrictions() -> None:
    owner = LimitOwner(for_bank=False)
    s = owner.s
    s.expect(
        owner.assign_author(NO_ACCOUNT),
        (s.change_rules({(1, "EUR"): 5}), MISSING),
        (s.set_tier(s.alice, 3), MISSING),
        (s.assign_role(s.governor, "outgoing-limit-author", NO_ACCOUNT), "UNKNOWN_ROLE"),
        s.restrict(s.alder, s.alice, 2),
        s.set_limits(s.alder, for_bank=True),
    )
