"""Tests that protocol levels are immutable: every release executes each golden history to identical
bytes.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts import expiry_index
from tallystick.contracts.aml.evaluation import AML_EVALUATORS
from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.queues import netting, schedule
from tallystick.contracts.receipt_leaves import LEAVES
from tallystick.network.proofs import aml_findings
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import GENESIS
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions.codec import decode, encode, kind_of
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tests.ledger_actions import row
from tests.vectors.levels.playing import played
from tests.vectors.levels.replaying import Replay, history_of, replayed

MEANINGS = {
    1: "5ddab92e84dc9e890e07f9b15f2546fe8815e79d200f54a27611e1efd6ed8533",
    2: "8f538c4eec365c76bb20caca9e9801940c5b9c4a40cea57fe30954f8d06cfc53",
    3: "e716763e6313b6fb225975e89b712e84755b791c5f7f723ab56dead6fe844511",
    4: "d4b0feb73bc31ed6f72db2d8b2c0c3d0d29a975329a58b3f4bf0cb3d036242c0",
    5: "743225307e1b0212f21f20fe79615b2d59ee42c01b507877e6ad9f0025567879",
    6: "304846890bbe029902f5739a9222b2a8636df4a85cb68058bb559a3ad6e25350",
}
"""Digests of the released protocol levels. These must never change."""


@pytest.mark.parametrize("level", LEVELS)
def test_every_block_of_the_golden_history_changes_what_it_always_changed(level: int) -> None:
    history = history_of(level)
    assert list(replayed(history)) == [digest for _, _, digest in history.blocks]


@pytest.mark.parametrize("level", LEVELS)
def test_the_table_names_the_end_of_the_history(level: int) -> None:
    """After changing an unreleased level, regenerate its history (see `playing.py`) and update its
    entry in the level table.
    """
    assert history_of(level).blocks[-1][2] == LEVELS[level].golden


@pytest.mark.parametrize("level", LEVELS)
def test_the_history_shows_every_kind_of_its_level(level: int) -> None:
    said = [raw for _, raws, _ in history_of(level).blocks for raw in raws]
    shown = {kind_of(decode(bytes.fromhex(raw))) for raw in said}
    assert shown == {number for number, _ in LEVELS[level].kinds}


@pytest.mark.parametrize("level", LEVELS)
def test_the_play_writes_the_history_that_stands_there(level: int) -> None:
    assert played(level).history == history_of(level)


def test_a_level_that_has_been_brought_out_means_the_same_for_ever() -> None:
    assert {level: level_digest(LEVELS[level]).hex() for level in MEANINGS} == MEANINGS


def test_level_3_keeps_what_its_history_cannot_show() -> None:
    """A golden history cannot contain invalid blocks, and a thousand held payments would make it
    too long.
    """
    said = [decode(bytes.fromhex(raw)) for _, raws, _ in history_of(3).blocks for raw in raws]
    first = {kind_of(each): each for each in reversed(said)}
    payment, decision, statement, appointment = (first[kind] for kind in (9, 10, 11, 12))
    assert [work_of(each) for each in (payment, decision, statement, appointment)] == [
        14,
        30,
        14,
        16,
    ]
    assert bounds.WAITING_MAX == 1_000

    def named(count: int) -> tuple[bytes, ...]:
        return tuple(bytes([each]) * 20 for each in range(count))

    for transaction, field, most, too_much in (
        (payment, "priority", 2, 3),
        (decision, "verdict", 3, 4),
        (statement, "subject", 2**16 - 1, 2**16),
        (appointment, "deciders", named(16), named(17)),
    ):
        decode(encode(replace(transaction, **{field: most})))
        with pytest.raises(Refused):
            decode(encode(replace(transaction, **{field: too_much})))


def last_of_each_kind(level: int) -> dict[int, Any]:
    sent = [decode(bytes.fromhex(raw)) for _, raws, _ in history_of(level).blocks for raw in raws]
    return {kind_of(each): replace(each, witnesses=each.witnesses[:1]) for each in sent}


def assert_largest(transaction: Any, field: str, largest: object, too_large: object) -> None:
    decode(encode(replace(transaction, **{field: largest})))
    with pytest.raises(Refused):
        decode(encode(replace(transaction, **{field: too_large})))


def test_level_4_keeps_its_costs_and_field_limits() -> None:
    policy, link, restriction, seizure = (last_of_each_kind(4)[kind] for kind in range(14, 18))
    account = link.holders[0]
    limits = LimitSet("EUR", 0, account, (), bytes(32))
    policy = replace(policy, roles=(), limit_sets=(limits,))
    link, rule = replace(link, holders=(account,) * 3), row("balance", 1)
    assert [work_of(each) for each in (policy, link, restriction, seizure)] == [22, 38, 30, 30]
    assert (bounds.RESTRICTIONS_MAX, bounds.INCOMING_FINDINGS_MAX) == (16, 16)
    assert (expiry_index.PROBES_MAX, aml_findings.FINDINGS_MAX) == (1_024, 64)

    def with_rows(*rows: LimitRow) -> tuple[LimitSet]:
        return (replace(limits, rows=rows),)

    assert_largest(policy, "limit_sets", (limits,) * 32, (limits,) * 33)
    assert_largest(policy, "limit_sets", with_rows(*[rule] * 8), with_rows(*[rule] * 9))
    for field, largest in {"measure": 49, "period": 4, "action": 3, "if_missing": 3, "wait_ms": 2_000}.items():  # fmt: skip
        fits, exceeds = (with_rows(replace(rule, **{field: largest + more})) for more in (0, 1))
        assert_largest(policy, "limit_sets", fits, exceeds)
    assert_largest(link, "holders", (account,) * 32, (account,) * 33)
    assert_largest(restriction, "add", 31, 32)


def test_level_5_keeps_its_costs_and_field_limits() -> None:
    instruction, resolution, redemption = (last_of_each_kind(5)[kind] for kind in (18, 19, 20))
    (leg,) = instruction.legs
    widest = replace(instruction, legs=(leg,) * 16)
    costs = [work_of(each) for each in (instruction, widest, resolution, redemption)]
    assert costs == [54, 174, 46, 14]
    assert bounds.PENDING_MS_MAX == 30 * 86_400_000
    assert_largest(instruction, "legs", (leg,) * 16, (leg,) * 17)
    assert_largest(instruction, "options", 7, 8)
    assert_largest(instruction, "priority", 2, 3)
    assert_largest(resolution, "action", 5, 6)


def test_level_6_keeps_its_costs_and_limits() -> None:
    reordering, calendar, extension = (last_of_each_kind(6)[kind] for kind in (21, 22, 23))
    assert [work_of(each) for each in (reordering, calendar, extension)] == [46, 48, 46]
    assert (bounds.QUEUE_PAYMENTS_MAX, bounds.CLOSE_OFFSET_DAYS_MAX) == (1_000, 7)
    assert (bounds.BANK_QUEUED_MAX, bounds.QUEUE_ACCOUNTS_MAX) == (4_000, 4)
    assert bounds.OPEN_DAYS_MAX == 14
    pauses = schedule.IDLE_PAUSE_MS, schedule.PAUSE_MS_MAX, schedule.STEPS_PER_PAUSE_MS
    assert (*pauses, schedule.REWRITE_STEPS, schedule.STEPS_MIN) == (1_000, 2_000, 100, 6, 4_000)
    assert (netting.STEPS_PER_PAYMENT, netting.SEARCH_PAYMENTS_MAX) == (12, 32)
    assert_largest(reordering, "action", 3, 4)
    assert_largest(calendar, "days", calendar.days * 128, calendar.days * 129)


@pytest.mark.parametrize(
    ("level", "numbers"), [(4, range(201, 220)), (5, range(220, 240)), (6, range(240, 260))]
)
def test_the_history_shows_every_reason_that_its_level_adds(level: int, numbers: range) -> None:
    history = history_of(level)
    ledger, shown = Replay(GENESIS.decode(bytes.fromhex(history.genesis)), level), set()
    for time_ms, raws, _ in history.blocks:
        result = ledger.play(time_ms, [bytes.fromhex(raw) for raw in raws])
        shown |= {*result.reasons, *(each.reason for each in result.ended)}
    assert shown >= BY_NUMBER.keys() & numbers


@pytest.mark.parametrize("level", LEVELS)
def test_a_level_names_code_that_there_is(level: int) -> None:
    assert LEVELS[level].aml in AML_EVALUATORS
    assert LEVELS[level].leaf in LEAVES


def test_a_field_that_came_later_counts_only_where_a_level_uses_it() -> None:
    first, other = LEVELS[1], replace(LEVELS[1], aml=2)
    assert level_digest(replace(first, aml=1)).hex() == MEANINGS[1]
    assert level_digest(other) != level_digest(first)
