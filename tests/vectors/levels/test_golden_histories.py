"""Tests that protocol levels are immutable: every release executes each golden history to identical
bytes.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts import (
    banks,
    block_end,
    blocked_amounts,
    customers,
    execution_cost,
    expiry_index,
    second_approvals,
    work_meter,
)
from tallystick.contracts.aml.evaluation import AML_EVALUATORS
from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.queues import cycles, group_pass, netting, pass_budget, rotation, schedule
from tallystick.contracts.receipt_leaves import LEAF_ENCODERS
from tallystick.network.proofs import aml_findings, governance_records
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import GENESIS
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions.codec import decode, encode, kind_number
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tests.ledger_actions import limit_row
from tests.vectors.levels.generate import build_history
from tests.vectors.levels.replay import ReplayLedger, load_history, replay_digests

LEVEL_DIGESTS = {
    1: "5ddab92e84dc9e890e07f9b15f2546fe8815e79d200f54a27611e1efd6ed8533",
    2: "8f538c4eec365c76bb20caca9e9801940c5b9c4a40cea57fe30954f8d06cfc53",
    3: "e716763e6313b6fb225975e89b712e84755b791c5f7f723ab56dead6fe844511",
    4: "d4b0feb73bc31ed6f72db2d8b2c0c3d0d29a975329a58b3f4bf0cb3d036242c0",
    5: "743225307e1b0212f21f20fe79615b2d59ee42c01b507877e6ad9f0025567879",
    6: "304846890bbe029902f5739a9222b2a8636df4a85cb68058bb559a3ad6e25350",
    7: "901babcc1fe4094071c4015f8fc9da7a4e4a6214f0821a3146f808baaf974fe3",
    8: "eccdfb7d0eed41fec47cfa9202bb3b9f7c9dddfa1ca92f44836dc08af2d83237",
    9: "54a4270eb04312e6457f50eb52249dbe9e22544c8288df4f9c098d292a92a699",
    10: "74ee3abc5a8f103f273d014c9456f6a7a0a700edcb1cea1ce234c95e53cd275b",
}
"""Digests of the released protocol levels. These must never change."""
LEVEL_7_CONSTANTS = {
    bounds: {
        "APPROVAL_SEEDS_MAX": 8,
        "BANK_NAME_BYTES_MAX": 192,
        "BLOCK_WORK_MAX": 60_000,
        "EPOCHS_RESERVED": 8,
        "LINKED_COUNTERS_MAX": 512,
        "PARTICIPANTS_MAX": 4_096,
    },
    banks: {"DEPARTURE_ACCOUNTS_MAX": 256, "WORK_BANK_ENTRY": 4},
    block_end: {"EXPIRY_WORK_MIN": 8_000},
    execution_cost: {
        "BYTES_PER_UNIT_MAX": 48,
        "TRANSACTION_BYTES_PER_UNIT": 12,
        "WORK_HELD_CREDIT": 72,
    },
    work_meter: {
        "CONTROLS_BYTES_PER_UNIT": 64,
        "QUEUE_BYTES_PER_UNIT": 48,
        "RECORD_BYTES_PER_UNIT": 128,
        "SIGNING_LIMITS_BYTES_PER_UNIT": 128,
        "WORK_COUNTER": 6,
        "WORK_FINDING": 2,
        "WORK_PROFILE": 4,
    },
    cycles: {"CYCLE_PAYMENTS_MAX": 3, "INDEX_STEPS": 1, "_ROUTE_STEPS": 4},
    group_pass: {
        "_CYCLE_OUTCOMES": 16,
        "_ENDING_WORK_MAX": 4_000,
        "_RECHECK_TURNS": 8,
        "_ROUNDS_MAX": 8,
    },
    pass_budget: {
        "ACCOUNT_STEPS": 40,
        "OUTCOME_STEPS": 150,
        "PASS_STEPS_MIN": 57_000,
        "PAYEE_STEPS": 8,
        "READ_STEPS": 3,
        "REWRITE_STEPS": 4,
        "RULE_WORK": 2,
        "_CANDIDATE_STEPS": 25,
        "_SCAN_STEPS": 6_000,
    },
    rotation: {"PAUSE_MS_MAX": 1_000, "STEPS_PER_PAUSE_MS": 100},
}
"""Values that decide what a full block does. A golden history is too small to depend on all."""
LEVEL_8_CONSTANTS = {
    bounds: {
        "EPOCHS_PROVEN_MAX": 64,
        "FORMER_SETTLEMENT_ACCOUNTS_MAX": 64,
        "POOLED_RESTRICTIONS_MAX": 512,
    },
    blocked_amounts: {
        "BUCKETS": 1_024,
        "BUCKET_ENTRIES_MAX": 16,
        "RESTRICTIONS_PER_UNIT": 4,
        "WORK_BLOCKABLE": 6,
    },
    governance_records: {"NOTICE_MS": 7 * 86_400_000},
}
LEVEL_9_CONSTANTS = {
    customers: {"WORK_ROLE_HOLDERS": 20},
    second_approvals: {"APPROVAL_MS": 86_400_000, "OPEN_APPROVALS_MAX": 64, "WORK_REVIEWER": 6},
}
LEVEL_10_CONSTANTS = {
    bounds: {"POOLED_BLOCKS_MAX": 100_000, "POOLED_WAITING_MAX": 100_000},
    blocked_amounts: {"WORK_SEPARATE_BLOCK": 10},
}
UNCOVERED_REASONS = {RejectReason.TOO_MANY_BANKS.number, RejectReason.TOO_MANY_COUNTERS.number}
"""These need too long a history. `tests/unit/contracts` covers them."""


@pytest.mark.parametrize("level", LEVELS)
def test_golden_history_replays_to_same_digests(level: int) -> None:
    history = load_history(level)
    assert list(replay_digests(history)) == [digest for _, _, digest in history.blocks]


@pytest.mark.parametrize("level", LEVELS)
def test_level_table_contains_final_digest_of_golden_history(level: int) -> None:
    """After changing an unreleased level, regenerate its history (`generate.py`) and update its
    entry in the level table.
    """
    assert load_history(level).blocks[-1][2] == LEVELS[level].golden


@pytest.mark.parametrize("level", LEVELS)
def test_history_covers_every_transaction_type(level: int) -> None:
    transactions = [
        raw for _, hex_transactions, _ in load_history(level).blocks for raw in hex_transactions
    ]
    covered = {kind_number(decode(bytes.fromhex(raw))) for raw in transactions}
    assert covered == {number for number, _ in LEVELS[level].kinds}


@pytest.mark.parametrize("level", LEVELS)
def test_scenarios_regenerate_stored_history(level: int) -> None:
    assert build_history(level).history == load_history(level)


def test_released_level_digests_never_change() -> None:
    assert {level: level_digest(LEVELS[level]).hex() for level in LEVEL_DIGESTS} == LEVEL_DIGESTS


def test_level_3_keeps_its_costs_and_field_limits() -> None:
    """A golden history cannot contain invalid blocks, and a thousand held payments would make it
    too long.
    """
    transactions = [
        decode(bytes.fromhex(raw))
        for _, hex_transactions, _ in load_history(3).blocks
        for raw in hex_transactions
    ]
    first_by_kind = {kind_number(sample): sample for sample in reversed(transactions)}
    payment, decision, attestation, appointment = (first_by_kind[kind] for kind in (9, 10, 11, 12))
    assert [work_of(sample) for sample in (payment, decision, attestation, appointment)] == [
        14,
        30,
        14,
        16,
    ]
    assert bounds.WAITING_MAX == 1_000

    def make_accounts(count: int) -> tuple[bytes, ...]:
        return tuple(bytes([byte]) * 20 for byte in range(count))

    for transaction, field, largest, too_large in (
        (payment, "priority", 2, 3),
        (decision, "verdict", 3, 4),
        (attestation, "subject", 2**16 - 1, 2**16),
        (appointment, "deciders", make_accounts(16), make_accounts(17)),
    ):
        decode(encode(replace(transaction, **{field: largest})))
        with pytest.raises(Refused):
            decode(encode(replace(transaction, **{field: too_large})))


def last_of_each_kind(level: int) -> dict[int, Any]:
    transactions = [
        decode(bytes.fromhex(raw))
        for _, hex_transactions, _ in load_history(level).blocks
        for raw in hex_transactions
    ]
    return {
        kind_number(transaction): replace(transaction, witnesses=transaction.witnesses[:1])
        for transaction in transactions
    }


def assert_field_limit(transaction: Any, field: str, largest: object, too_large: object) -> None:
    decode(encode(replace(transaction, **{field: largest})))
    with pytest.raises(Refused):
        decode(encode(replace(transaction, **{field: too_large})))


def test_level_4_keeps_its_costs_and_field_limits() -> None:
    policy, link, restriction, seizure = (last_of_each_kind(4)[kind] for kind in range(14, 18))
    account = link.holders[0]
    limits = LimitSet("EUR", 0, account, (), bytes(32))
    policy = replace(policy, roles=(), limit_sets=(limits,))
    link, rule = replace(link, holders=(account,) * 3), limit_row("balance", 1)
    assert [work_of(transaction) for transaction in (policy, link, restriction, seizure)] == [
        22,
        38,
        30,
        30,
    ]
    assert (bounds.RESTRICTIONS_MAX, bounds.INCOMING_FINDINGS_MAX) == (16, 16)
    assert (expiry_index.PROBES_MAX, aml_findings.FINDINGS_MAX) == (1_024, 64)

    def with_rows(*rows: LimitRow) -> tuple[LimitSet]:
        return (replace(limits, rows=rows),)

    assert_field_limit(policy, "limit_sets", (limits,) * 32, (limits,) * 33)
    assert_field_limit(policy, "limit_sets", with_rows(*[rule] * 8), with_rows(*[rule] * 9))
    for field, largest in {
        "measure": 49,
        "period": 4,
        "action": 3,
        "if_missing": 3,
        "wait_ms": 2_000,
    }.items():
        fits, exceeds = (with_rows(replace(rule, **{field: largest + excess})) for excess in (0, 1))
        assert_field_limit(policy, "limit_sets", fits, exceeds)
    assert_field_limit(link, "holders", (account,) * 32, (account,) * 33)
    assert_field_limit(restriction, "add", 31, 32)


def test_level_5_keeps_its_costs_and_field_limits() -> None:
    instruction, resolution, redemption = (last_of_each_kind(5)[kind] for kind in (18, 19, 20))
    (leg,) = instruction.legs
    widest = replace(instruction, legs=(leg,) * 16)
    costs = [work_of(transaction) for transaction in (instruction, widest, resolution, redemption)]
    assert costs == [54, 174, 46, 14]
    assert bounds.PENDING_MS_MAX == 30 * 86_400_000
    assert_field_limit(instruction, "legs", (leg,) * 16, (leg,) * 17)
    assert_field_limit(instruction, "options", 7, 8)
    assert_field_limit(instruction, "priority", 2, 3)
    assert_field_limit(resolution, "action", 5, 6)


def test_level_6_keeps_its_costs_and_limits() -> None:
    reordering, calendar, extension = (last_of_each_kind(6)[kind] for kind in (21, 22, 23))
    assert [work_of(transaction) for transaction in (reordering, calendar, extension)] == [
        46,
        48,
        46,
    ]
    assert (bounds.QUEUE_PAYMENTS_MAX, bounds.CLOSE_OFFSET_DAYS_MAX) == (1_000, 7)
    assert (bounds.BANK_QUEUED_MAX, bounds.QUEUE_ACCOUNTS_MAX) == (4_000, 4)
    assert bounds.OPEN_DAYS_MAX == 14
    pauses = schedule.IDLE_PAUSE_MS, schedule.PAUSE_MS_MAX, schedule.STEPS_PER_PAUSE_MS
    assert (*pauses, schedule.REWRITE_STEPS, schedule.STEPS_MIN) == (1_000, 2_000, 100, 6, 4_000)
    assert (netting.STEPS_PER_PAYMENT, netting.SEARCH_PAYMENTS_MAX) == (12, 32)
    assert_field_limit(reordering, "action", 3, 4)
    assert_field_limit(calendar, "days", calendar.days * 128, calendar.days * 129)


def test_level_7_keeps_its_costs_and_field_limits() -> None:
    by_kind = last_of_each_kind(7)
    assert [work_of(by_kind[kind]) for kind in range(24, 29)] == [46, 18, 47, 30, 30]
    signing_limits, bank_change = by_kind[25], by_kind[26]
    (limit,) = signing_limits.limits
    limits = tuple(replace(limit, asset=f"A{number:02}") for number in range(17))
    assert_field_limit(signing_limits, "limits", limits[:16], limits)
    assert_field_limit(bank_change, "action", 13, 14)
    assert_field_limit(bank_change, "name", "n" * 64, "n" * 65)


def test_level_9_keeps_its_costs_and_field_limits() -> None:
    signers, unlink = (last_of_each_kind(9)[kind] for kind in (29, 30))
    assert [work_of(signers), work_of(unlink)] == [16, 46]
    keys = tuple(bytes(32) + bytes([number]) for number in range(11))
    assert_field_limit(signers, "keys", keys[:10], keys)


@pytest.mark.parametrize(
    ("module", "constants"),
    [
        *LEVEL_7_CONSTANTS.items(),
        *LEVEL_8_CONSTANTS.items(),
        *LEVEL_9_CONSTANTS.items(),
        *LEVEL_10_CONSTANTS.items(),
    ],
)
def test_levels_keep_their_budgets_and_limits(module, constants) -> None:
    assert {name: getattr(module, name) for name in constants} == constants


@pytest.mark.parametrize(
    ("level", "numbers"),
    [
        (4, range(201, 220)),
        (5, range(220, 240)),
        (6, range(240, 260)),
        (7, range(260, 340)),
        (9, range(340, 360)),
    ],
)
def test_golden_history_covers_every_reject_reason_of_its_level(level: int, numbers: range) -> None:
    history = load_history(level)
    ledger, covered = ReplayLedger(GENESIS.decode(bytes.fromhex(history.genesis)), level), set()
    for time_ms, hex_transactions, _ in history.blocks:
        result = ledger.execute(time_ms, [bytes.fromhex(raw) for raw in hex_transactions])
        covered |= {*result.reasons, *(ended.reason for ended in result.resolved_payments)}
    assert covered >= (BY_NUMBER.keys() & numbers) - UNCOVERED_REASONS


@pytest.mark.parametrize("level", LEVELS)
def test_level_refers_to_existing_implementations(level: int) -> None:
    assert LEVELS[level].aml in AML_EVALUATORS
    assert LEVELS[level].leaf in LEAF_ENCODERS


def test_newer_level_field_affects_digest_only_when_set() -> None:
    level_1, modified = LEVELS[1], replace(LEVELS[1], aml=2)
    assert level_digest(replace(level_1, aml=1)).hex() == LEVEL_DIGESTS[1]
    assert level_digest(modified) != level_digest(level_1)
