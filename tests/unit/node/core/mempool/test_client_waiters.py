"""Tests that each submission gets one response, once all of its transactions have reached the
requested stage or have been refused.
"""

import pytest

from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.effects import Answer, Reply
from tallystick.node.core.events import Wait
from tallystick.node.core.mempool.client_waiters import Submissions

A, B = BodyId(b"\x01" * 32), BodyId(b"\x02" * 32)


def build_submissions(wait: Wait, *ids: BodyId) -> Submissions:
    submissions = Submissions()
    submissions.open_submission(1, wait, ids)
    for index, body_id in enumerate(ids):
        submissions.subscribe(body_id, 1, index)
    return submissions


def reply_states(replies: list[Reply]) -> list[list[str]]:
    return [[answer.state for answer in reply.answers] for reply in replies]


@pytest.mark.parametrize(
    ("wait", "enough"), [(Wait.RECEIVED, 0), (Wait.ACCEPTED, 1), (Wait.FINAL, 2)]
)
def test_reply_is_sent_when_requested_state_is_reached(wait: Wait, enough: int) -> None:
    submissions = build_submissions(wait, A)
    for step, state in enumerate(("received", "accepted", "final")):
        submissions.notify_waiters(Answer(state, A))
        sent_states = reply_states(submissions.drain())
        assert sent_states == ([[state]] if step == enough else [])


def test_reaching_later_state_completes_wait_for_earlier_state() -> None:
    submissions = build_submissions(Wait.RECEIVED, A)
    submissions.notify_waiters(Answer("final", A))
    assert reply_states(submissions.drain()) == [["final"]]


def test_batch_is_answered_once_when_all_complete() -> None:
    submissions = build_submissions(Wait.ACCEPTED, A, B)
    submissions.notify_waiters(Answer("accepted", A))
    assert submissions.drain() == []
    submissions.notify_waiters(Answer("refused", B, RejectReason.PAST_DEADLINE))
    assert reply_states(submissions.drain()) == [["accepted", "refused"]]
    submissions.notify_waiters(Answer("final", A))
    assert submissions.drain() == []


def test_reported_status_never_regresses() -> None:
    submissions = build_submissions(Wait.FINAL, A, B)
    submissions.notify_waiters(Answer("accepted", A))
    submissions.notify_waiters(Answer("received", A))
    submissions.reply_with_current_status(1)
    assert reply_states(submissions.drain()) == [["accepted", "pending"]]


def test_disconnected_client_gets_current_state_once() -> None:
    submissions = build_submissions(Wait.FINAL, A)
    submissions.reply_with_current_status(1)
    assert reply_states(submissions.drain()) == [["pending"]]
    submissions.reply_with_current_status(1)
    submissions.notify_waiters(Answer("final", A))
    assert submissions.drain() == []


def test_all_waiters_for_same_transaction_get_reply() -> None:
    submissions = Submissions()
    for token in (1, 2, 3):
        submissions.open_submission(token, Wait.FINAL, (A,))
        submissions.subscribe(A, token, 0)
    submissions.notify_waiters(Answer("final", A, height=4, index=2))
    replies = submissions.drain()
    assert [reply.token for reply in replies] == [1, 2, 3]
    assert {(reply.answers[0].height, reply.answers[0].index) for reply in replies} == {(4, 2)}


def test_duplicate_in_submission_gets_two_answers() -> None:
    submissions = build_submissions(Wait.FINAL, A, A)
    submissions.notify_waiters(Answer("final", A))
    assert reply_states(submissions.drain()) == [["final", "final"]]


def test_empty_submission_is_answered_immediately() -> None:
    assert reply_states(build_submissions(Wait.FINAL).drain()) == [[]]


def test_waiters_of_closed_submissions_are_swept() -> None:
    submissions = build_submissions(Wait.RECEIVED, A)
    submissions.notify_waiters(Answer("received", A))
    assert submissions.is_awaited(A)
    submissions.sweep()
    assert not submissions.is_awaited(A)


def test_unknown_token_is_ignored() -> None:
    submissions = Submissions()
    submissions.subscribe(A, 9, 0)
    submissions.update_status(9, 0, Answer("final", A))
    submissions.reply_with_current_status(9)
    assert submissions.drain() == []
    assert not submissions.is_awaited(A)


def test_clients_waiting_for_acceptance_are_counted() -> None:
    """Acknowledgement signatures are verified only while a client is waiting for acceptance."""
    submissions = build_submissions(Wait.ACCEPTED, A)
    submissions.open_submission(2, Wait.FINAL, (B,))
    assert submissions.accept_waiters == 1
    submissions.notify_waiters(Answer("accepted", A))
    assert submissions.accept_waiters == 0
    submissions.open_submission(3, Wait.ACCEPTED, (A,))
    submissions.reply_with_current_status(3)
    submissions.open_submission(4, Wait.ACCEPTED, ())
    assert submissions.accept_waiters == 0


def test_reply_to_disconnected_client_lists_received_transactions() -> None:
    submissions = build_submissions(Wait.FINAL, A, B)
    submissions.mark_received([A])
    assert submissions.drain() == []
    submissions.sweep()
    submissions.reply_with_current_status(1)
    assert reply_states(submissions.drain()) == [["received", "pending"]]


def test_reply_after_finalization_includes_transaction_positions() -> None:
    submissions = build_submissions(Wait.RECEIVED, A)
    submissions.open_submission(2, Wait.FINAL, (B, A))
    for index, body_id in enumerate((B, A)):
        submissions.subscribe(body_id, 2, index)
    submissions.mark_received([A, B])
    assert reply_states(submissions.drain()) == [["received"]]
    submissions.mark_final(7, [(0, BodyId(bytes(32))), (3, A), (5, B)])
    (reply,) = submissions.drain()
    assert [(answer.height, answer.index) for answer in reply.answers] == [(7, 5), (7, 3)]


def test_receipt_is_hidden_from_unverified_submitter() -> None:
    """Another bank's client submits the same bytes and gives up before they are verified."""
    submissions = build_submissions(Wait.FINAL, A)
    submissions.open_submission(2, Wait.FINAL, (A,))
    submissions.mark_received([A])
    submissions.reply_with_current_status(2)
    submissions.reply_with_current_status(1)
    assert reply_states(submissions.drain()) == [["pending"], ["received"]]
