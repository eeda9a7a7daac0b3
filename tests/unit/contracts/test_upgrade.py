"""Tests for protocol upgrades. A block with an upgrade is valid only if the governor signed it,
enough validators are ready, and it contains no other transaction.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts.deadlines import READY_MS_MAX
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, BlockInput, read_level
from tallystick.contracts.state_machine import check_block
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.vote_signing import ready_message
from tests.vectors.levels.history_builder import ALDER, GOVERNOR, HistoryBuilder, vote_key

MEANING = level_digest(LEVELS[2])


def sign_readiness(
    harness: HistoryBuilder,
    *members: int,
    until_ms: int | None = None,
    level: int = 2,
    meaning: bytes = MEANING,
) -> tuple[Ready, ...]:
    """Return readiness statements for `members`, signed with their genesis vote keys."""
    valid_until_ms = harness.time_ms + 600_000 if until_ms is None else until_ms
    message = ready_message(harness.ledger.chain, 0, level, meaning, valid_until_ms)
    return tuple(
        Ready(NodeId(member), valid_until_ms, vote_key(0x10 + member).sign(message))
        for member in members
    )


def build_upgrade(
    harness: HistoryBuilder, *secrets: int, bank: ParticipantId = GOVERNOR, **overrides: Any
) -> bytes:
    """Build the governor's upgrade to protocol level 2 with all four validators ready. `overrides`
    overrides fields.
    """
    fields = {
        "level": 2,
        "meaning": MEANING,
        "ready": sign_readiness(harness, 0, 1, 2, 3),
    } | overrides
    return harness.sign_transaction(RaiseLevel, harness.root(bank), secrets or (1,), **fields)


def block_error(
    harness: HistoryBuilder, *raws: bytes, after_ms: int = 1_000
) -> RejectReason | None:
    """Return the reason why a block with these transactions is invalid, or None."""
    ledger = harness.ledger
    time_ms, bodies = harness.time_ms + after_ms, [ledger.decode_body(raw) for raw in raws]
    parameters = ledger.genesis.parameters
    block = BlockInput(ledger.chain, 0, ledger.height + 1, time_ms, "pbft", parameters, bodies)
    return check_block(ledger, block)


def test_upgrade_applies_from_next_block_with_v1_receipt() -> None:
    harness = HistoryBuilder(1)
    before = MEMBERSHIP.decode(harness.ledger.records[MEMBERS_KEY])
    harness.time_ms += 1_000
    result = harness.ledger.execute(harness.time_ms, [build_upgrade(harness)])
    assert read_level(harness.ledger).number == 2
    assert MEMBERSHIP.decode(harness.ledger.records[MEMBERS_KEY]) == replace(before, format=2)
    outcome = OUTCOME.decode(result.outcomes[0])
    assert (outcome.version, outcome.kind, outcome.status) == (1, 7, Status.SETTLED)
    assert result.next_members is None


def test_validator_changes_after_upgrade_keep_new_format() -> None:
    harness = HistoryBuilder(1)
    harness.block(build_upgrade(harness))
    assert harness.block(harness.activate_spare(ALDER, (2, 9), 1, 101)) == [0]
    assert MEMBERSHIP.decode(harness.ledger.records[MEMBERS_KEY]).format == 2


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ((0, 1, 2, 3), None),
        ((0, 1, 2), RejectReason.TOO_FEW_READY),
        ((), RejectReason.TOO_FEW_READY),
    ],
)
def test_upgrade_needs_all_four_validators_ready(
    members: tuple[int, ...], expected: RejectReason | None
) -> None:
    harness = HistoryBuilder(1)
    assert (
        block_error(harness, build_upgrade(harness, ready=sign_readiness(harness, *members)))
        is expected
    )


def test_readiness_is_valid_until_expiry_and_at_most_one_hour() -> None:
    harness = HistoryBuilder(1)
    now_ms = harness.time_ms
    raw = build_upgrade(
        harness, ready=sign_readiness(harness, 0, 1, 2, 3, until_ms=now_ms + 10_000)
    )
    assert block_error(harness, raw, after_ms=10_000) is None
    assert block_error(harness, raw, after_ms=10_001) is RejectReason.TOO_FEW_READY
    too_far = build_upgrade(
        harness, ready=sign_readiness(harness, 0, 1, 2, 3, until_ms=now_ms + READY_MS_MAX + 1)
    )
    assert block_error(harness, too_far, after_ms=0) is RejectReason.TOO_FEW_READY
    assert block_error(harness, too_far, after_ms=1) is None


def test_readiness_with_wrong_content_or_signer_does_not_count() -> None:
    harness = HistoryBuilder(1)
    valid = sign_readiness(harness, 0, 1, 2, 3)
    invalid_variants = (
        sign_readiness(harness, 3, meaning=bytes(32)),
        sign_readiness(harness, 3, level=3),
        (replace(valid[3], until_ms=valid[3].until_ms + 1),),
        (replace(valid[2], member=NodeId(3)),),
        (replace(valid[3], member=NodeId(9)),),
    )
    for invalid in invalid_variants:
        assert (
            block_error(harness, build_upgrade(harness, ready=(*valid[:3], *invalid)))
            is RejectReason.TOO_FEW_READY
        )


def test_upgrade_requires_governor_and_next_level_and_matching_digest() -> None:
    harness = HistoryBuilder(1)
    assert block_error(harness, build_upgrade(harness, 5)) is RejectReason.WRONG_KEYS
    from_other_bank = build_upgrade(harness, 2, 9, bank=ALDER)
    assert block_error(harness, from_other_bank) is RejectReason.NOT_PERMITTED
    assert block_error(harness, build_upgrade(harness, level=3)) is RejectReason.WRONG_LEVEL
    assert (
        block_error(harness, build_upgrade(harness, meaning=bytes(32)))
        is RejectReason.OTHER_MEANING
    )
    harness.block(build_upgrade(harness))
    assert block_error(harness, build_upgrade(harness)) is RejectReason.WRONG_LEVEL


def test_upgrade_must_be_alone_in_block() -> None:
    harness = HistoryBuilder(1)
    issuance = harness.issue(harness.root(ALDER), 5)
    assert block_error(harness, build_upgrade(harness), issuance) is RejectReason.RAISE_NOT_ALONE
    assert (
        block_error(harness, build_upgrade(harness), build_upgrade(harness))
        is RejectReason.RAISE_NOT_ALONE
    )
    raw = build_upgrade(harness)
    harness.block(raw)
    assert block_error(harness, raw) is RejectReason.ALREADY_ORDERED
