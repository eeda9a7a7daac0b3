"""Tests for `ChangeBank` beyond its golden scenes, which also run here on a new ledger."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts import banks
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.network.proofs.bank_records import (
    BANKS,
    BANKS_KEY,
    DEPARTURE,
    BankEntry,
    BanksRecord,
    departure_key,
    recovery_key,
)
from tallystick.network.proofs.signing_limits import signing_limits_key
from tallystick.network.proofs.state_records import format_record_key, parse_record_name
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Priority,
    ReplaceKeys,
    SetSigningLimits,
    SigningLimit,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.network.wire.transactions.queues import QueueAction
from tests.ledger_actions import limit_row
from tests.unit.network.wire.examples import admit_bank
from tests.vectors.levels.banks import NOT_INDEPENDENT, SCENARIOS, BankScenario
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.history_builder import ALDER, BIRCH, HistoryBuilder, public_keys
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, MAY_HOLD
from tests.vectors.levels.queues import LARGE, UNFUNDED
from tests.vectors.levels.rotation import activate, approve_spare, read_membership


@pytest.mark.parametrize("scene", SCENARIOS)
def test_golden_scenario_passes_on_new_ledger(
    scene: Callable[[HistoryBuilder], None],
) -> None:
    scene(HistoryBuilder(7))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"name": ""}, "printable text"),
        ({"name": " Bank"}, "printable text"),
        ({"name": "Bank\u202e"}, "printable text"),
        ({"name": "\U00020000" * 49}, "at most 192 bytes"),
        ({"name": "Bank \U0001fae8"}, "newer than Unicode 14.0"),
        ({"threshold": 0}, "requires keys"),
        ({"threshold": 2}, "exceeds the number of keys"),
        ({"endorser": b"\x01" * 20}, "does not use the field endorser"),
        ({"replaces": b"\x01" * 32}, "does not use the field replaces"),
        ({"action": BankAction.SUSPEND.value}, "does not use the field name"),
    ],
)
def test_invalid_field_is_refused_with_its_cause(fields: dict[str, Any], message: str) -> None:
    assert admit_bank().find_field_error() is None
    assert message in (replace(admit_bank(), **fields).find_field_error() or "")


@pytest.mark.parametrize("name", ["banks", "recovery/7", "departure/4294967295"])
def test_record_name_round_trips(name: str) -> None:
    assert format_record_key(parse_record_name(name)) == name


def test_admission_stops_at_bank_limit_and_record_fits_state_row() -> None:
    s = BankScenario(7)
    entries = tuple(
        BankEntry(bank, f"{bank:04}".ljust(64, "𠮷"), 4, 2**62, 2**62, bytes(16))
        for bank in range(100, 100 + bounds.PARTICIPANTS_MAX - 4)
    )
    s.builder.ledger.records[BANKS_KEY] = BANKS.encode(BanksRecord(1, entries))
    s.expect(s.admission(10))
    s.expect((s.admission(11), "TOO_MANY_BANKS"))
    assert 2**20 < len(s.builder.ledger.records[BANKS_KEY]) < bounds.STATE_ROW_BYTES_MAX


def test_departure_checks_are_limited_and_run_round_robin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(banks, "DEPARTURE_ACCOUNTS_MAX", 2)
    s = BankScenario(7)
    funded, empty = s.admit(10, 11)
    s.open(*[empty] * 5)
    s.expect(
        s.transfer(s.alice, funded, 1),
        s.govern(10, BankAction.START_LEAVING),
        s.govern(11, BankAction.START_LEAVING),
    )
    serials = []
    while s.run(s.leave(11)) == ["ACCOUNTS_UNCHECKED"]:
        if cursor := s.read_record(DEPARTURE, departure_key(11)):
            serials.append(cursor.next_serial)
        assert len(serials) < 10
    assert sorted(set(serials)) == [2, 4, 6]
    assert s.get_status(11) == "left"
    s.expect((s.leave(10), "BANK_HOLDS_FUNDS"))


def test_bank_cannot_leave_with_payment_queued_after_its_check() -> None:
    s = BankScenario(7)
    (root,) = s.admit(10)
    s.expect(s.govern(10, BankAction.START_LEAVING))
    s.expect((queued := s.queue(root, s.bob, 1), "INSUFFICIENT_FUNDS"))
    s.expect((s.leave(10), "BANK_HOLDS_FUNDS"), s.resolve(root, queued, ResolveAction.CANCEL))
    s.expect(s.leave(10))


def test_suspended_and_leaving_statuses_are_cleared_independently() -> None:
    s = BankScenario(7)
    s.expect(s.govern(ALDER, BankAction.START_LEAVING))
    s.expect(s.govern(ALDER, BankAction.SUSPEND), (s.transfer(s.alice, s.bob, 1), "DECLINED"))
    s.expect(
        (s.transfer(s.bob, s.alice, 1), "DECLINED"),
        s.govern(ALDER, BankAction.REINSTATE),
        s.transfer(s.alice, s.bob, 1),
        (s.transfer(s.bob, s.alice, 1), "DECLINED"),
    )


def test_freeze_still_stops_capture_at_suspended_bank() -> None:
    s = BankScenario(7)
    s.expect(
        (authorization := s.authorize(s.savings, s.bob, 5), AUTHORIZED),
        s.govern(ALDER, BankAction.SUSPEND),
        s.restrict(s.authority, s.savings, RestrictionFlag.NO_DEBITS, order=1),
        (s.resolve(s.bob, authorization, CAPTURE), "DECLINED"),
    )


def test_queued_payment_to_leaving_bank_is_declined_when_funded() -> None:
    s = BankScenario(7)
    s.expect((queued := s.queue(s.alice, s.bob, 20_000), "INSUFFICIENT_FUNDS"))
    s.expect(s.govern(BIRCH, BankAction.START_LEAVING), s.issue(s.alice, 20_000))
    s.run()
    assert s.final_label(queued) == "DECLINED"


def test_network_role_at_suspended_bank_has_no_effect() -> None:
    s = BankScenario(7)
    s.expect(
        s.assign_role(s.governor, "freeze-authority", s.alice),
        s.assign_role(s.governor, "successor", s.alder),
        s.govern(ALDER, BankAction.SUSPEND),
    )
    s.wait_for_delay()
    s.expect(
        (s.restrict(s.alice, s.bob, RestrictionFlag.NO_DEBITS, order=1), "BANK_SUSPENDED"),
        (s.assign_role(s.alder, "governor", s.alder), "BANK_SUSPENDED"),
    )


def start_disputed_recovery() -> tuple[BankScenario, bytes, bytes]:
    """Return a scenario in which suspended bank 10 objects, its root, and its endorser, bank 11."""
    s = BankScenario(7)
    root, endorser = s.admit(10, 11)
    s.expect(
        s.appoint_endorser(root, endorser),
        s.act(root, BankAction.OBJECT),
        s.govern(10, BankAction.SUSPEND),
        s.propose(10),
    )
    return s, root, endorser


def test_new_key_recovery_proposal_restarts_delay() -> None:
    s = BankScenario(7)
    s.expect(s.propose(BIRCH, key=87))
    s.wait_for_delay()
    s.expect(s.propose(BIRCH), (s.complete(BIRCH), "RECOVERY_TOO_EARLY"))


def test_endorsement_does_not_shorten_key_recovery_delay() -> None:
    s, _, endorser = start_disputed_recovery()
    s.expect(s.endorse_keys(endorser, 10), (s.complete(10), "RECOVERY_TOO_EARLY"))


def test_endorsement_does_not_carry_over_to_other_keys() -> None:
    s, _, endorser = start_disputed_recovery()
    s.expect(s.endorse_keys(endorser, 10), s.propose(10, key=87))
    s.wait_for_delay()
    s.expect((s.complete(10, key=87), "RECOVERY_OBJECTED"))


def test_reinstating_bank_invalidates_endorsement() -> None:
    s, _, endorser = start_disputed_recovery()
    s.expect(s.endorse_keys(endorser, 10), s.govern(10, BankAction.REINSTATE))
    s.wait_for_delay()
    s.expect(s.govern(10, BankAction.SUSPEND), (s.complete(10), "RECOVERY_OBJECTED"))


def test_governor_cannot_endorse_through_recovered_bank() -> None:
    s, _, endorser = start_disputed_recovery()
    s.expect(s.propose(11))
    s.wait_for_delay()
    s.expect(s.complete(11))
    s.expect((s.endorse_keys(endorser, 10), NOT_INDEPENDENT))


def test_endorser_that_became_governor_cannot_endorse_via_proxy() -> None:
    s, _, endorser = start_disputed_recovery()
    s.expect(s.endorse_keys(endorser, 10), s.assign_role(s.governor, "governor", endorser))
    s.governor = endorser
    s.wait_for_delay()
    s.expect((s.complete(10), NOT_INDEPENDENT))
    (puppet,) = s.admit(12)
    s.expect(s.assign_role(endorser, "governor", puppet))
    s.governor = puppet
    s.expect((s.complete(10), NOT_INDEPENDENT))


def test_change_of_endorser_applies_after_delay() -> None:
    s = BankScenario(7)
    root, first, second = s.admit(10, 11, 12)
    s.expect(s.appoint_endorser(root, first), s.appoint_endorser(root, second))
    s.wait_for_delay()
    s.expect(
        s.appoint_endorser(root, NO_ACCOUNT),
        s.govern(10, BankAction.SUSPEND),
        s.propose(10),
        (s.endorse_keys(first, 10), "NOT_PERMITTED"),
        s.endorse_keys(second, 10),
    )


def test_key_rotation_without_proposal_does_not_count_as_objection() -> None:
    s = BankScenario(7)
    s.expect(s.rekey(s.birch))
    assert s.record(recovery_key(BIRCH)) is None


def test_recovery_removes_signing_limits() -> None:
    s = BankScenario(7)
    s.expect(s.sign(ReplaceKeys, s.birch, holder=s.birch, keys=public_keys(5, 6), threshold=2))
    s.expect(
        s.sign(SetSigningLimits, s.birch, limits=(SigningLimit("EUR", 5, 5),)), s.propose(BIRCH)
    )
    assert s.record(signing_limits_key(s.birch)) is not None
    s.wait_for_delay()
    s.expect(s.complete(BIRCH))
    assert s.record(signing_limits_key(s.birch)) is None


def test_queue_of_suspended_bank_does_not_block_capture() -> None:
    s = BankScenario(7)
    s.expect(
        (authorization := s.authorize(s.alice, s.bob, 5), AUTHORIZED),
        (queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        s.govern(ALDER, BankAction.SUSPEND),
        s.manage(s.alice, queued, QueueAction.SET_PRIORITY, int(Priority.URGENT)),
        s.resolve(s.bob, authorization, CAPTURE),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
    )
    s.expect(
        s.govern(ALDER, BankAction.REINSTATE), (s.transfer(s.alice, s.bob, 1), "INSUFFICIENT_FUNDS")
    )


def test_screening_hits_at_suspended_bank_do_not_stop_capture() -> None:
    s = BankScenario(7)
    payees = s.open(*[s.birch] * 20)
    s.expect(
        s.set_limits(s.alder, limit_row("screening", 0), holder=s.savings),
        (authorization := s.authorize(s.savings, s.bob, 5), AUTHORIZED),
        s.govern(ALDER, BankAction.SUSPEND),
        s.assign_bank_role(s.alder, "attester", s.alice),
    )
    for payee in payees:
        payment = s.transfer(s.savings, payee, 1)
        s.expect(s.assess(s.alice, payment, screening_hit=True), (payment, "DECLINED"))
    assert 0 < len(s.read_controls(s.savings).restrictions) < len(payees)
    s.expect(s.resolve(s.bob, authorization, CAPTURE))


def test_freeze_authority_at_suspended_bank_cannot_recall_payment() -> None:
    s = BankScenario(7)
    s.expect(
        s.assign_role(s.governor, "freeze-authority", s.bob),
        s.set_limits(s.alder, limit_row("sent_amount", 5, action=HOLD), holder=s.savings),
        (held := s.split(s.savings, (s.bob, 6), options=MAY_HOLD), HELD),
        s.restrict(s.bob, s.savings, RestrictionFlag.NO_DEBITS, order=1),
        s.govern(BIRCH, BankAction.SUSPEND),
    )
    s.expect(
        (s.resolve(s.bob, held, ResolveAction.DENY), "NOT_PENDING"),
        s.govern(BIRCH, BankAction.REINSTATE),
        s.resolve(s.bob, held, ResolveAction.DENY),
    )


def test_bank_cannot_use_reserved_validator_changes_by_alternating_ids() -> None:
    s, validator, spare = BankScenario(7), 1, 101
    epoch = bounds.EPOCHS_PROVEN_MAX - bounds.EPOCHS_RESERVED
    s.builder.ledger.records[MEMBERS_KEY] = MEMBERSHIP.encode(
        replace(read_membership(s), epoch=epoch)
    )
    s.expect(activate(s, validator, spare, 0x61))
    s.expect((activate(s, spare, validator, 0x62), "UNKNOWN_SPARE"), approve_spare(s, 700))
