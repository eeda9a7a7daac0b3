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


def waiting(wait: Wait, *ids: BodyId) -> Submissions:
    submissions = Submissions()
    submissions.begin(1, wait, ids)
    for index, body_id in enumerate(ids):
        submissions.wait_for(body_id, 1, index)
    return submissions


def states(replies: list[Reply]) -> list[list[str]]:
    return [[answer.state for answer in reply.answers] for reply in replies]


@pytest.mark.parametrize(
    ("wait", "enough"), [(Wait.RECEIVED, 0), (Wait.ACCEPTED, 1), (Wait.FINAL, 2)]
)
def test_a_client_hears_when_its_transaction_is_where_it_wants_it(wait: Wait, enough: int) -> None:
    submissions = waiting(wait, A)
    for number, state in enumerate(("received", "accepted", "final")):
        submissions.tell(Answer(state, A))
        told = states(submissions.drain())
        assert told == ([[state]] if number == enough else [])


def test_more_than_was_asked_for_is_enough() -> None:
    submissions = waiting(Wait.RECEIVED, A)
    submissions.tell(Answer("final", A))
    assert states(submissions.drain()) == [["final"]]


def test_a_submission_of_several_is_answered_once_when_all_are_there() -> None:
    submissions = waiting(Wait.ACCEPTED, A, B)
    submissions.tell(Answer("accepted", A))
    assert submissions.drain() == []
    submissions.tell(Answer("refused", B, RejectReason.PAST_DEADLINE))
    assert states(submissions.drain()) == [["accepted", "refused"]]
    submissions.tell(Answer("final", A))
    assert submissions.drain() == []


def test_an_answer_never_goes_back() -> None:
    submissions = waiting(Wait.FINAL, A, B)
    submissions.tell(Answer("accepted", A))
    submissions.tell(Answer("received", A))
    submissions.gone(1)
    assert states(submissions.drain()) == [["accepted", "pending"]]


def test_a_client_that_waits_no_longer_hears_how_far_it_came() -> None:
    submissions = waiting(Wait.FINAL, A)
    submissions.gone(1)
    assert states(submissions.drain()) == [["pending"]]
    submissions.gone(1)
    submissions.tell(Answer("final", A))
    assert submissions.drain() == []


def test_nobody_is_forgotten_who_waits_for_the_same_transaction() -> None:
    submissions = Submissions()
    for token in (1, 2, 3):
        submissions.begin(token, Wait.FINAL, (A,))
        submissions.wait_for(A, token, 0)
    submissions.tell(Answer("final", A, height=4, index=2))
    replies = submissions.drain()
    assert [reply.token for reply in replies] == [1, 2, 3]
    assert {(reply.answers[0].height, reply.answers[0].index) for reply in replies} == {(4, 2)}


def test_one_transaction_twice_in_a_submission_gets_two_answers() -> None:
    submissions = waiting(Wait.FINAL, A, A)
    submissions.tell(Answer("final", A))
    assert states(submissions.drain()) == [["final", "final"]]


def test_an_empty_submission_is_answered_at_once() -> None:
    assert states(waiting(Wait.FINAL).drain()) == [[]]


def test_waiters_of_closed_submissions_are_swept() -> None:
    submissions = waiting(Wait.RECEIVED, A)
    submissions.tell(Answer("received", A))
    assert submissions.awaited(A)
    submissions.sweep()
    assert not submissions.awaited(A)


def test_a_stranger_token_is_of_no_consequence() -> None:
    submissions = Submissions()
    submissions.wait_for(A, 9, 0)
    submissions.answer(9, 0, Answer("final", A))
    submissions.gone(9)
    assert submissions.drain() == []
    assert not submissions.awaited(A)


def test_it_is_known_whether_anybody_waits_for_acceptance() -> None:
    """Acknowledgement signatures are verified only while a client is waiting for acceptance."""
    submissions = waiting(Wait.ACCEPTED, A)
    submissions.begin(2, Wait.FINAL, (B,))
    assert submissions.accept_waiters == 1
    submissions.tell(Answer("accepted", A))
    assert submissions.accept_waiters == 0
    submissions.begin(3, Wait.ACCEPTED, (A,))
    submissions.gone(3)
    submissions.begin(4, Wait.ACCEPTED, ())
    assert submissions.accept_waiters == 0


def test_who_gives_up_before_the_receipt_hears_what_is_on_the_disk() -> None:
    submissions = waiting(Wait.FINAL, A, B)
    submissions.received([A])
    assert submissions.drain() == []
    submissions.sweep()
    submissions.gone(1)
    assert states(submissions.drain()) == [["received", "pending"]]


def test_a_block_answers_each_client_at_the_place_of_its_transaction() -> None:
    submissions = waiting(Wait.RECEIVED, A)
    submissions.begin(2, Wait.FINAL, (B, A))
    for index, body_id in enumerate((B, A)):
        submissions.wait_for(body_id, 2, index)
    submissions.received([A, B])
    assert states(submissions.drain()) == [["received"]]
    submissions.final(7, [(0, BodyId(bytes(32))), (3, A), (5, B)])
    (reply,) = submissions.drain()
    assert [(each.height, each.index) for each in reply.answers] == [(7, 5), (7, 3)]


def test_who_was_not_let_wait_does_not_hear_that_a_payment_is_here() -> None:
    """Another bank's client submits the same bytes and gives up before they are verified."""
    submissions = waiting(Wait.FINAL, A)
    submissions.begin(2, Wait.FINAL, (A,))
    submissions.received([A])
    submissions.gone(2)
    submissions.gone(1)
    assert states(submissions.drain()) == [["pending"], ["received"]]
