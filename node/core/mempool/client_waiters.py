"""Tracks client submissions that are waiting for a response.

Each submission gets one response, when all of its transactions have reached the requested state or
been refused.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from tallystick.network.wire.ids import BodyId
from tallystick.node.core.effects import Answer, Reply
from tallystick.node.core.events import Wait

_RANK = {"received": 1, "accepted": 2, "final": 3, "refused": 4}


@dataclass(slots=True)
class Submission:
    """Transactions that a client submitted together."""

    wait: Wait
    body_ids: tuple[BodyId, ...]
    answers: list[Answer | None]
    pending_count: int
    """Number of transactions that have not reached the requested state."""


@dataclass(slots=True)
class Submissions:
    """The open submissions of this node's clients."""

    accept_waiters: int = 0
    """Number of open submissions that wait for `accepted`."""
    replies: list[Reply] = field(default_factory=list)
    """Responses to completed submissions, to be sent once this step is durable."""
    _receive_waiters: int = 0
    """Number of open submissions that wait for `received`."""
    _open: dict[int, Submission] = field(default_factory=dict)
    _waiters: dict[BodyId, list[tuple[int, int]]] = field(default_factory=dict)
    _received: set[BodyId] = field(default_factory=set)
    """Durable transactions that arrived since the last sweep or are still awaited. A client that
    stops waiting is told that they were received.
    """

    @property
    def has_storage_waiters(self) -> bool:
        """True if any open submission waits for `received` or `accepted`."""
        return bool(self._receive_waiters or self.accept_waiters)

    def open_submission(self, token: int, wait: Wait, body_ids: tuple[BodyId, ...]) -> None:
        """Open a submission. `token` identifies it until its response is sent."""
        count = len(body_ids)
        self._open[token] = Submission(wait, body_ids, [None] * count, count)
        self.accept_waiters += wait is Wait.ACCEPTED
        self._receive_waiters += wait is Wait.RECEIVED
        if not count:
            self.replies.append(Reply(token, ()))
            self._close(token)

    def subscribe(self, body_id: BodyId, token: int, index: int) -> None:
        """Subscribe a submission to status updates for a transaction."""
        if token in self._open:
            self._waiters.setdefault(body_id, []).append((token, index))

    def is_awaited(self, body_id: BodyId) -> bool:
        """Return whether any client is waiting for the transaction."""
        return body_id in self._waiters

    def update_status(self, token: int, index: int, answer: Answer) -> None:
        submission = self._open.get(token)
        if submission is None:
            return
        previous_answer = submission.answers[index]
        rank = _RANK[answer.state]
        previous_rank = 0 if previous_answer is None else _RANK[previous_answer.state]
        if previous_rank >= rank:
            return
        submission.answers[index] = answer
        reaches_awaited_state = previous_rank < submission.wait <= rank
        if reaches_awaited_state:
            submission.pending_count -= 1
            if not submission.pending_count:
                self._complete(token, submission)

    def notify_waiters(self, answer: Answer) -> None:
        """Update a transaction's status in every submission that is waiting for it."""
        is_terminal = answer.state in ("final", "refused")
        body_id = answer.body_id
        waiters = self._waiters.pop(body_id, ()) if is_terminal else self._waiters.get(body_id, ())
        for token, index in list(waiters):
            self.update_status(token, index, answer)

    def mark_received(self, body_ids: Collection[BodyId]) -> None:
        """Record that these transactions are durable on this node."""
        self._received.update(body_ids)
        if self._receive_waiters:
            for body_id in body_ids:
                self.notify_waiters(Answer("received", body_id))

    def mark_final(self, height: int, positions: Iterable[tuple[int, BodyId]]) -> None:
        """Record that transactions became final at `height`. `positions` gives each transaction's
        index in the block.
        """
        waiters = self._waiters
        for index, body_id in positions:
            if body_id in waiters:
                # Positional arguments cost half as much as keyword arguments.
                answer = Answer("final", body_id, None, "", height, index)
                for token, submission_index in waiters.pop(body_id):
                    self.update_status(token, submission_index, answer)

    def get_body_ids(self, token: int) -> tuple[BodyId, ...]:
        submission = self._open.get(token)
        return submission.body_ids if submission is not None else ()

    def is_awaiting_acceptance(self, token: int) -> bool:
        """Return whether the client asked to wait until its transactions are "accepted", meaning
        that f+1 validators have stored them.
        """
        submission = self._open.get(token)
        return submission is not None and submission.wait is Wait.ACCEPTED

    def reply_with_current_status(self, token: int) -> None:
        """Respond with each transaction's current status, because the client has stopped waiting.
        The transactions are still processed.
        """
        submission = self._close(token)
        if submission is not None:
            entries = enumerate(zip(submission.answers, submission.body_ids, strict=True))
            answers = [
                answer or self._default_status(body_id, (token, index))
                for index, (answer, body_id) in entries
            ]
            self.replies.append(Reply(token, tuple(answers)))

    def _default_status(self, body_id: BodyId, waiter: tuple[int, int]) -> Answer:
        """Return the status of a transaction that has no answer yet.

        Only a client that is allowed to wait for it is told `received`, so that no client learns of
        another bank's pending payment.
        """
        is_received = body_id in self._received and waiter in self._waiters.get(body_id, ())
        return Answer("received" if is_received else "pending", body_id)

    def drain(self) -> list[Reply]:
        """Return the completed responses and clear the list."""
        replies, self.replies = self.replies, []
        return replies

    def sweep(self) -> None:
        """Remove the subscriptions of closed submissions."""
        self._waiters = {
            body_id: open_waiters
            for body_id, waiters in self._waiters.items()
            if (open_waiters := [waiter for waiter in waiters if waiter[0] in self._open])
        }
        self._received.intersection_update(self._waiters)

    def _complete(self, token: int, submission: Submission) -> None:
        self._close(token)
        answers = tuple([answer for answer in submission.answers if answer is not None])
        self.replies.append(Reply(token, answers))

    def _close(self, token: int) -> Submission | None:
        submission = self._open.pop(token, None)
        if submission is not None:
            self.accept_waiters -= submission.wait is Wait.ACCEPTED
            self._receive_waiters -= submission.wait is Wait.RECEIVED
        return submission
