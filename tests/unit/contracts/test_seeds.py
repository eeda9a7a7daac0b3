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
    return scenario.builder.ledger.accounts[account].seed


def test_new_seed_depends_on_old_seed_and_transaction() -> None:
    seeds = set()
    for entropy in (b"a" * 16, b"b" * 16):
        scenario = Scenario(7)
        scenario.expect(
            scenario.replace_seed(scenario.alice, seed=entropy),
            scenario.replace_seed(scenario.bob, seed=entropy),
        )
        seeds |= {entropy, read_seed(scenario, scenario.alice), read_seed(scenario, scenario.bob)}
    assert len(seeds) == 6
    assert {len(seed) for seed in seeds} == {16}


def test_account_holder_is_not_party_to_seed_replacement_by_bank() -> None:
    scenario = Scenario(7)
    assert all_parties(scenario.replace_seed(scenario.alice, by=scenario.alder)) == (
        scenario.alder,
    )


def test_controls_record_moves_to_new_key_unchanged() -> None:
    scenario = Scenario(7)
    scenario.expect(scenario.restrict(scenario.alder, scenario.alice, NO_CREDITS))
    before = scenario.read_controls(scenario.alice)
    scenario.expect(
        scenario.replace_seed(scenario.alice),
        scenario.replace_seed(scenario.alice),
        scenario.replace_seed(scenario.savings),
    )
    assert scenario.read_controls(scenario.alice) == before
    assert record_keys(scenario, CONTROLS) == {
        controls_key(scenario.alice, read_seed(scenario, scenario.alice))
    }


def test_findings_use_new_seed_in_block_that_replaces_it() -> None:
    scenario = Scenario(7)
    payments = [scenario.transfer(scenario.alice, scenario.bob, amount) for amount in (1, 2)]
    scenario.expect(payments[0], scenario.replace_seed(scenario.alice), payments[1])
    salts = [
        SHOWN_FINDINGS.decode(scenario.builder.result.findings[index]).blind for index in (0, 2)
    ]
    assert salts == blinds_for(
        [read_seed(scenario, scenario.alice) + scenario.digest(payment) for payment in payments]
    )


def test_level_6_approvals_and_authorizations_survive_replacement() -> None:
    scenario = Scenario(6)
    scenario.expect(
        (authorization := scenario.authorize(scenario.alice, scenario.bob, 10), AUTHORIZED)
    )
    approved, unapproved = hold_splits(scenario, 2)
    scenario.expect(scenario.resolve(scenario.reviewer, approved, RELEASE))
    scenario.upgrade()
    scenario.expect(scenario.replace_seed(scenario.alice))
    scenario.expect(
        scenario.resolve(scenario.deputy, approved, RELEASE),
        scenario.resolve(scenario.deputy, unapproved, RELEASE),
        scenario.resolve(scenario.bob, authorization, CAPTURE),
    )
    outcomes = [scenario.final_label(payment) for payment in (approved, unapproved, authorization)]
    assert outcomes == ["SETTLED", None, "SETTLED"]
    assert record_keys(scenario, APPROVAL) == {
        approval_key(scenario.digest(unapproved), read_seed(scenario, scenario.alice))
    }


@pytest.mark.parametrize("replacements", [1, 20])
def test_expiry_deletes_approval_stored_under_former_seed(replacements: int) -> None:
    scenario = Scenario(7)
    (held,) = hold_splits(scenario, 1)
    scenario.expect(scenario.resolve(scenario.reviewer, held, RELEASE))
    scenario.expect(*(scenario.replace_seed(scenario.alice) for _ in range(replacements)))
    scenario.skip_to(held.settle_by_ms + 120_000)
    scenario.sweep()
    assert scenario.final_label(held) == "NOBODY_DECIDED"
    assert (record_keys(scenario, APPROVAL), scenario.reserved(scenario.alice)) == (set(), 0)
