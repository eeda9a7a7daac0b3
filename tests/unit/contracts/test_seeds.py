"""Tests for `ReplaceSeed`. The golden scenes cover its permissions and pending payments."""

import pytest

from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, blinds_for
from tallystick.network.proofs.control_records import CONTROLS, controls_key
from tallystick.network.proofs.pending_records import APPROVAL, approval_key
from tallystick.network.wire.transactions import all_parties
from tests.vectors.levels.controls import NO_CREDITS
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, RELEASE
from tests.vectors.levels.scenario import Scenario
from tests.vectors.levels.seeds import hold_splits, record_keys


def read_seed(scenario: Scenario, account: bytes) -> bytes:
    return scenario.play.ledger.accounts[account].seed


def test_new_seed_depends_on_old_seed_and_on_transaction() -> None:
    seeds = set()
    for entropy in (b"a" * 16, b"b" * 16):
        s = Scenario(7)
        s.expect(s.replace_seed(s.alice, seed=entropy), s.replace_seed(s.bob, seed=entropy))
        seeds |= {entropy, read_seed(s, s.alice), read_seed(s, s.bob)}
    assert len(seeds) == 6
    assert {len(seed) for seed in seeds} == {16}


def test_holder_is_not_party_to_its_banks_replacement() -> None:
    s = Scenario(7)
    assert all_parties(s.replace_seed(s.alice, by=s.alder)) == (s.alder,)


def test_controls_record_moves_unchanged_and_leaves_nothing_behind() -> None:
    s = Scenario(7)
    s.expect(s.restrict(s.alder, s.alice, NO_CREDITS))
    before = s.controls(s.alice)
    s.expect(s.replace_seed(s.alice), s.replace_seed(s.alice), s.replace_seed(s.savings))
    assert s.controls(s.alice) == before
    assert record_keys(s, CONTROLS) == {controls_key(s.alice, read_seed(s, s.alice))}


def test_findings_of_the_replacing_block_are_salted_with_new_seed() -> None:
    s = Scenario(7)
    payments = [s.transfer(s.alice, s.bob, amount) for amount in (1, 2)]
    s.expect(payments[0], s.replace_seed(s.alice), payments[1])
    salts = [SHOWN_FINDINGS.decode(s.play.result.findings[index]).blind for index in (0, 2)]
    assert salts == blinds_for([read_seed(s, s.alice) + s.digest(payment) for payment in payments])


def test_approval_and_authorization_from_level_6_survive_replacement() -> None:
    s = Scenario(6)
    s.expect((authorization := s.authorize(s.alice, s.bob, 10), AUTHORIZED))
    approved, unapproved = hold_splits(s, 2)
    s.expect(s.resolve(s.reviewer, approved, RELEASE))
    s.upgrade()
    s.expect(s.replace_seed(s.alice))
    s.expect(
        s.resolve(s.deputy, approved, RELEASE),
        s.resolve(s.deputy, unapproved, RELEASE),
        s.resolve(s.bob, authorization, CAPTURE),
    )
    ends = [s.end_of(payment) for payment in (approved, unapproved, authorization)]
    assert ends == ["SETTLED", None, "SETTLED"]
    assert record_keys(s, APPROVAL) == {approval_key(s.digest(unapproved), read_seed(s, s.alice))}


@pytest.mark.parametrize("replacements", [1, 20])
def test_expiry_deletes_approval_stored_under_former_seed(replacements: int) -> None:
    s = Scenario(7)
    (held,) = hold_splits(s, 1)
    s.expect(s.resolve(s.reviewer, held, RELEASE))
    s.expect(*(s.replace_seed(s.alice) for _ in range(replacements)))
    s.skip_to(held.settle_by_ms + 120_000)
    s.sweep()
    assert s.end_of(held) == "NOBODY_DECIDED"
    assert (record_keys(s, APPROVAL), s.reserved(s.alice)) == (set(), 0)
