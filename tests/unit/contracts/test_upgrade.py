"""Tests for protocol upgrades. A block with an upgrade is valid only if the governor signed it,
enough validators are ready, and it contains no other transaction.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts import check_block
from tallystick.contracts.deadlines import READY_MS_MAX
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, BlockInput, level_of
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.vote_signing import ready_message
from tests.vectors.levels.play import ALDER, GOVERNOR, Play, vote_key

MEANING = level_digest(LEVELS[2])


def ready(play: Play, *members: int, until_ms: int | None = None, level: int = 2, meaning: bytes = MEANING) -> tuple[Ready, ...]:  # fmt: skip
    """Return readiness statements for `members`, signed with their genesis vote keys."""
    until = play.time_ms + 600_000 if until_ms is None else until_ms
    said = ready_message(play.ledger.chain, 0, level, meaning, until)
    return tuple(Ready(NodeId(each), until, vote_key(0x10 + each).sign(said)) for each in members)


def raises(play: Play, *secrets: int, bank: ParticipantId = GOVERNOR, **own: Any) -> bytes:
    """Build the governor's upgrade to protocol level 2 with all four validators ready. `own`
    overrides fields.
    """
    fields = {"level": 2, "meaning": MEANING, "ready": ready(play, 0, 1, 2, 3)} | own
    return play.say(RaiseLevel, play.root(bank), secrets or (1,), **fields)


def fault(play: Play, *raws: bytes, after_ms: int = 1_000) -> RejectReason | None:
    """Return the reason why a block with these transactions is invalid, or None."""
    ledger = play.ledger
    time_ms, bodies = play.time_ms + after_ms, [ledger.body(raw) for raw in raws]
    parameters = ledger.genesis.parameters
    block = BlockInput(ledger.chain, 0, ledger.height + 1, time_ms, "pbft", parameters, bodies)
    return check_block(ledger, block)


def test_the_next_block_stands_on_the_new_level_and_the_raise_has_a_receipt_of_the_first_form() -> (
    None
):
    play = Play(1)
    before = MEMBERSHIP.decode(play.ledger.records[MEMBERS_KEY])
    play.time_ms += 1_000
    result = play.ledger.play(play.time_ms, [raises(play)])
    assert level_of(play.ledger).number == 2
    assert MEMBERSHIP.decode(play.ledger.records[MEMBERS_KEY]) == replace(before, format=2)
    outcome = OUTCOME.decode(result.outcomes[0])
    assert (outcome.version, outcome.kind, outcome.status) == (1, 7, Status.SETTLED)
    assert result.next_members is None


def test_every_later_change_of_members_keeps_the_new_format() -> None:
    play = Play(1)
    play.block(raises(play))
    assert play.block(play.activates(ALDER, (2, 9), 1, 101)) == [0]
    assert MEMBERSHIP.decode(play.ledger.records[MEMBERS_KEY]).format == 2


@pytest.mark.parametrize(
    ("members", "expected"),
    [((0, 1, 2, 3), None), ((0, 1, 2), RejectReason.TOO_FEW_READY), ((), RejectReason.TOO_FEW_READY)],
)  # fmt: skip
def test_of_four_members_all_must_be_ready(members: tuple[int, ...], expected: RejectReason | None) -> None:  # fmt: skip
    play = Play(1)
    assert fault(play, raises(play, ready=ready(play, *members))) is expected


def test_a_word_counts_until_its_time_and_never_for_longer_than_an_hour() -> None:
    play = Play(1)
    now_ms = play.time_ms
    raw = raises(play, ready=ready(play, 0, 1, 2, 3, until_ms=now_ms + 10_000))
    assert fault(play, raw, after_ms=10_000) is None
    assert fault(play, raw, after_ms=10_001) is RejectReason.TOO_FEW_READY
    far = raises(play, ready=ready(play, 0, 1, 2, 3, until_ms=now_ms + READY_MS_MAX + 1))
    assert fault(play, far, after_ms=0) is RejectReason.TOO_FEW_READY
    assert fault(play, far, after_ms=1) is None


def test_a_word_about_something_else_or_by_somebody_else_does_not_count() -> None:
    play = Play(1)
    good = ready(play, 0, 1, 2, 3)
    others = (
        ready(play, 3, meaning=bytes(32)),
        ready(play, 3, level=3),
        (replace(good[3], until_ms=good[3].until_ms + 1),),
        (replace(good[2], member=NodeId(3)),),
        (replace(good[3], member=NodeId(9)),),
    )
    for other in others:
        assert fault(play, raises(play, ready=(*good[:3], *other))) is RejectReason.TOO_FEW_READY


def test_only_the_governor_raises_by_one_to_what_this_release_means() -> None:
    play = Play(1)
    assert fault(play, raises(play, 5)) is RejectReason.WRONG_KEYS
    stranger = raises(play, 2, 9, bank=ALDER)
    assert fault(play, stranger) is RejectReason.NOT_PERMITTED
    assert fault(play, raises(play, level=3)) is RejectReason.WRONG_LEVEL
    assert fault(play, raises(play, meaning=bytes(32))) is RejectReason.OTHER_MEANING
    play.block(raises(play))
    assert fault(play, raises(play)) is RejectReason.WRONG_LEVEL


def test_a_raise_stands_alone() -> None:
    play = Play(1)
    pays = play.issues(play.root(ALDER), 5)
    assert fault(play, raises(play), pays) is RejectReason.RAISE_NOT_ALONE
    assert fault(play, raises(play), raises(play)) is RejectReason.RAISE_NOT_ALONE
    raw = raises(play)
    play.block(raw)
    assert fault(play, raw) is RejectReason.ALREADY_ORDERED
