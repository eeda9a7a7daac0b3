"""No single account can switch off four eyes and change a limit within the notice period."""

import pytest

from tallystick.network.proofs.governance_records import AUTHOR_NOTICE_MS
from tallystick.network.wire.transactions import NO_ACCOUNT, Transaction
from tests.ledger_actions import row
from tests.vectors.levels.scenario import Scenario

MISSING = "ENDORSEMENT_MISSING"


class Owner:
    """Alder Bank or the network, with a limit author and another account that root controls."""

    def __init__(self, for_bank: bool) -> None:
        self.s = s = Scenario(4)
        self.for_bank, self.root = for_bank, s.alder if for_bank else s.governor
        self.author, self.puppet = s.open(self.root, self.root, first_key=80)
        s.expect(self.assign(self.author))

    def assign(self, holder: bytes) -> Transaction:
        assign = self.s.assign_in_bank if self.for_bank else self.s.assign
        return assign(self.root, "limit-author", holder)

    def change(self, *endorsers: bytes) -> str:
        """Return the outcome of root's change of a limit after these accounts have endorsed it."""
        change = self.s.limits(self.root, row("sent_amount", 5), for_bank=self.for_bank)
        return self.s.run(*(self.s.endorse(each, change) for each in endorsers), change)[-1]

    def wait(self, since_ms: int, after_ms: int) -> None:
        self.s.skip_to(since_ms + after_ms)


@pytest.fixture(params=[True, False], ids=["bank", "network"])
def owner(request: pytest.FixtureRequest) -> Owner:
    return Owner(request.param)


@pytest.mark.control("AML four eyes", "a root account cannot switch off four eyes and act alone")
@pytest.mark.parametrize("way", ["vacate", "appoint", "rekey"])
def test_acting_alone_has_no_effect_until_the_notice_period_ends(owner: Owner, way: str) -> None:
    s, since_ms = owner.s, owner.s.now_ms
    step, endorsers = {
        "vacate": (owner.assign(NO_ACCOUNT), ()),
        "appoint": (owner.assign(owner.puppet), (owner.puppet,)),
        "rekey": (s.rekey(owner.author, by=owner.root), (owner.author,)),
    }[way]
    in_same_block = s.limits(owner.root, for_bank=owner.for_bank)
    s.expect(step, (in_same_block, MISSING))
    assert owner.change(*endorsers) == MISSING
    owner.wait(since_ms, AUTHOR_NOTICE_MS - 1)
    assert owner.change(*endorsers) == MISSING
    owner.wait(since_ms, AUTHOR_NOTICE_MS)
    assert owner.change(*endorsers) == "SETTLED"


def test_the_outgoing_author_can_still_endorse_and_can_end_the_notice_period(owner: Owner) -> None:
    owner.s.expect(owner.assign(owner.puppet))
    assert owner.change(owner.author) == "SETTLED"
    handover = owner.assign(owner.puppet)
    owner.s.expect(owner.s.endorse(owner.author, handover), handover)
    assert [owner.change(each) for each in (owner.author, owner.puppet)] == [MISSING, "SETTLED"]


def test_an_author_rotates_its_own_keys_without_notice(owner: Owner) -> None:
    owner.s.expect(owner.s.rekey(owner.author), owner.s.rekey(owner.puppet, 98, by=owner.root))
    assert owner.change(owner.author) == "SETTLED"


@pytest.mark.parametrize("way", ["reassign", "rekey successor", "rekey outgoing"])
def test_a_further_step_restarts_the_notice_period(owner: Owner, way: str) -> None:
    s, since_ms = owner.s, owner.s.now_ms
    s.expect(owner.assign(owner.puppet))
    owner.wait(since_ms, AUTHOR_NOTICE_MS - 5_000)
    step = owner.assign(NO_ACCOUNT)
    if way != "reassign":
        step = s.rekey(owner.puppet if way == "rekey successor" else owner.author, by=owner.root)
    s.run(s.endorse(owner.puppet, step), step)
    owner.wait(since_ms, AUTHOR_NOTICE_MS + 5_000)
    assert owner.change(owner.puppet) == MISSING
    assert owner.change(owner.author) == (MISSING if way == "rekey outgoing" else "SETTLED")


def test_basic_limits_and_tiers_are_covered_and_restrictions_stay_available() -> None:
    owner = Owner(for_bank=False)
    s = owner.s
    s.expect(
        owner.assign(NO_ACCOUNT),
        (s.rules({(1, "EUR"): 5}), MISSING),
        (s.set_tier(s.alice, 3), MISSING),
        (s.assign(s.governor, "outgoing-limit-author", NO_ACCOUNT), "UNKNOWN_ROLE"),
        s.restrict(s.alder, s.alice, 2),
        s.limits(s.alder, for_bank=True),
    )
