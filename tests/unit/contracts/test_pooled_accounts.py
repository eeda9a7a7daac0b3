"""The limits of level 10, which a golden history is too short to reach."""

import pytest

from tallystick.common.errors import InvariantError
from tallystick.contracts import seeds
from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.contracts.restriction_store import RestrictionStore
from tallystick.network.proofs.control_records import BLOCKED_AMOUNT
from tallystick.network.wire import bounds
from tests.vectors.levels.instructions import AUTHORIZED
from tests.vectors.levels.pooled_accounts import PLACES, PooledScenario, make_reference
from tests.vectors.levels.seeds import record_keys


@pytest.mark.parametrize(("level", "pooled_max"), [(9, 2), (10, 4)])
def test_only_a_banks_own_accounts_have_the_larger_limit_on_holds(monkeypatch, level, pooled_max):
    monkeypatch.setattr(bounds, "WAITING_MAX", 2)
    monkeypatch.setattr(bounds, "POOLED_WAITING_MAX", 4)
    s = PooledScenario(level, places=0)
    s.expect(s.issue(s.alder, 10))
    for payer, count in ((s.alice, pooled_max), (s.alder, pooled_max), (s.savings, 2)):
        labels = s.run(*(s.authorize(payer, s.bob, 1) for _ in range(count + 1)))
        assert labels == [AUTHORIZED] * count + ["TOO_MANY_WAITING"]


def test_beyond_the_limit_hits_overflow_and_the_attester_fills_the_controls_record(monkeypatch):
    monkeypatch.setattr(bounds, "POOLED_BLOCKS_MAX", PLACES + 2)
    monkeypatch.setattr(bounds, "POOLED_RESTRICTIONS_MAX", PLACES + 3)
    s = PooledScenario(10)
    for amount in (1, 2, 4, 8):
        s.decline(amount)
    s.expect(s.place(s.attester, 100, 16), (s.place(s.attester, 101, 1), "TOO_MANY_RESTRICTIONS"))
    assert (s.read_totals(), s.blocks(s.alice)[OVERFLOW_REFERENCE]) == ({"EUR": 3}, 12)


@pytest.mark.control("AML sanctions", "blocks beyond 512 on a settlement account need level 10")
def test_upgrade_lets_a_full_account_block_what_it_refused(monkeypatch):
    monkeypatch.setattr(bounds, "POOLED_RESTRICTIONS_MAX", PLACES)
    s = PooledScenario(9)
    s.decline(7)
    credit = s.transfer(s.bob, s.alice, 50)
    s.expect(credit, (s.block(s.attester, s.alice, credit, 50), "TOO_MANY_RESTRICTIONS"))
    s.upgrade()
    s.expect(s.block(s.attester, s.alice, credit, 50))
    assert (s.read_totals(), s.blocks(s.alice)[OVERFLOW_REFERENCE]) == ({"EUR": 50}, 7)


def test_key_of_a_block_depends_on_the_accounts_secret_seed():
    def build_key(replaces_seed):
        s = PooledScenario(10)
        s.expect(s.replace_seed(s.alice if replaces_seed else s.bob), s.place(s.attester, 100, 1))
        (key,) = record_keys(s, BLOCKED_AMOUNT)
        assert make_reference(100) not in key
        return key

    assert build_key(replaces_seed=True) != build_key(replaces_seed=False)


def test_blocking_and_paying_do_the_same_work_however_many_amounts_are_blocked():
    s = PooledScenario(10)

    def count_work(number):
        s.skip_to(s.now_ms + 600_000)
        s.run()
        s.expect(s.place(s.attester, number, 1), s.transfer(s.alice, s.bob, 1))
        return s.builder.result.transaction_work

    count_work(100)
    with_few = count_work(101)
    for start in range(1_000, 1_600, 20):
        s.expect(*(s.place(s.attester, number, 1) for number in range(start, start + 20)))
    assert count_work(102) == with_few
    assert len(s.read_controls(s.alice).restrictions) == PLACES + 1


@pytest.mark.parametrize(
    "planted", [(RestrictionStore, "_write_totals"), (seeds, "move_blocked_totals")]
)
def test_invariant_detects_a_wrong_total(monkeypatch, planted):
    s = PooledScenario(10)
    s.expect(s.place(s.attester, 100, 1))
    monkeypatch.setattr(*planted, lambda *_: None)
    with pytest.raises(InvariantError, match="blocked totals"):
        s.run(s.place(s.attester, 101, 1), s.replace_seed(s.alice))
