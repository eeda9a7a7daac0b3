"""Submits many signed transactions in chunks, spread over all nodes, until each has an outcome.

If a node does not accept, finalize or prove a transaction, the same bytes go to another node.
Transactions that remain after the bulk rounds are submitted individually by `RetryingSubmission`.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

import msgspec

from tallystick.network.proofs.receipts import Bundle, BundleItem
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import FinalOutcome, Interim, is_final
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Denied, NotAccepted, OutcomeUnknown, Untrusted, WalletError
from tallystick.wallet.submission.merged_requests import ATTEMPT_MS_MAX
from tallystick.wallet.submission.retry import (
    RetryingSubmission,
    SubmissionTracker,
    marked_if_earlier,
)
from tallystick.wallet.transport.endpoints import BULK, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.request_ids import marked, request_id
from tallystick.wallet.transport.responses import BulkAnswer, BulkResult, read_bulk
from tallystick.wallet.verification.response_checks import Checker

BulkWait: TypeAlias = Literal["ordered", "final"]
"""With "ordered", a held payment is reported as `Held` instead of being awaited."""

CHUNK_TRANSACTIONS: Final = 500
"""Maximum transactions per request; a quota can lower it. Nodes accept 2,048, but smaller chunks
keep all nodes busy.
"""

CHUNK_BYTES: Final = 2 * 1024 * 1024
"""Maximum bytes per request. Nodes accept 4 MiB."""

WORKERS_PER_NODE: Final = 2
"""Concurrent requests per node. One waits for its block while the node validates the next."""

ROUNDS_WITHOUT_OUTCOME_MAX: Final = 6
"""After this many rounds without an outcome, a chunk's transactions are submitted individually."""

SINGLE_SUBMISSIONS_MAX: Final = 16
"""Maximum number of concurrent individual submissions."""

_FINAL, _REFUSED, _WAIT_FINAL = 3, 0, 3


@dataclass(slots=True)
class _Chunk:
    positions: list[int]
    round: int = 0
    fruitless: int = 0
    """Rounds without any outcome, not counting those in which the node was only at capacity."""


class BulkSubmission:
    """The state of one `Wallet.submit_many` call."""

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        signed: Sequence[Signed],
        sent_before: frozenset[int],
        give_up_s: float | None,
        progress: Callable[[int], None] | None,
        now_ms: Callable[[], int],
        ended: Callable[[int, FinalOutcome | WalletError], None] | None = None,
        height_before: int = 0,
        wait: BulkWait = "final",
    ) -> None:
        """Prepare the bulk submission of a list of signed transactions.

        `ended` is called with each transaction's index and its outcome or error, as soon as that is
        known.
        """
        self._endpoints = endpoints
        self._checker = checker
        self._signed = signed
        self._give_up_s = give_up_s
        self._progress = progress
        self._now_ms = now_ms
        self._told = ended
        self._height_before = height_before
        self._wait = wait
        self._began_s = time.monotonic()
        self._trackers = [SubmissionTracker(checker, endpoints, each) for each in signed]
        for position in sent_before:
            self._trackers[position].sent = True
        self._ends: list[FinalOutcome | WalletError | None] = [None] * len(signed)
        self._queue = deque(_chunks(signed))
        self._rest: list[int] = []
        self._under_way = 0

    async def run(self) -> list[FinalOutcome | WalletError]:
        """Submit all transactions and return one outcome or error for each, in input order."""
        with request_id():
            return await self._run()

    async def _run(self) -> list[FinalOutcome | WalletError]:
        workers = min(len(self._queue), WORKERS_PER_NODE * len(self._endpoints.all))
        async with asyncio.TaskGroup() as group:
            for number in range(workers):
                group.create_task(self._work(number))
        gate = asyncio.Semaphore(SINGLE_SUBMISSIONS_MAX)
        async with asyncio.TaskGroup() as group:
            for position in self._rest:
                group.create_task(self._pursue(position, gate))
        return [
            OutcomeUnknown("The final outcome is unknown", self._signed[position].reference)
            if end is None
            else end
            for position, end in enumerate(self._ends)
        ]

    async def _work(self, number: int) -> None:
        while self._queue or self._under_way:
            if not self._queue:
                await asyncio.sleep(
                    self._endpoints.patience.pause_s
                )  # Another worker may requeue unfinished transactions.
                continue
            chunk = self._queue.popleft()
            endpoint = self._endpoint(number + chunk.round)
            self._fit(chunk, endpoint)
            self._under_way += 1
            try:
                full = await self._submit(chunk, endpoint)
            finally:
                self._under_way -= 1
            before = len(chunk.positions)
            chunk.positions = [each for each in chunk.positions if self._ends[each] is None]
            chunk.round += 1
            chunk.fruitless += not full and len(chunk.positions) == before
            if self._progress is not None:
                self._progress(sum(end is not None for end in self._ends))
            if not chunk.positions:
                continue
            if (
                chunk.fruitless >= ROUNDS_WITHOUT_OUTCOME_MAX
                or self._over()
                or self._past_deadline(chunk)
            ):
                self._rest.extend(chunk.positions)
            else:
                self._queue.append(chunk)
                await asyncio.sleep(self._pause_s(chunk.round))

    def _fit(self, chunk: _Chunk, endpoint: Endpoint) -> None:
        """Trim the chunk to the node's per-request limit and requeue the remainder."""
        most = endpoint.transactions_max
        if most is not None and len(chunk.positions) > most:
            self._queue.appendleft(_Chunk(chunk.positions[most:], chunk.round, chunk.fruitless))
            chunk.positions = chunk.positions[:most]

    def _endpoint(self, number: int) -> Endpoint:
        """Choose a worker's node by round robin over the fast, healthy nodes, or over all nodes if
        there are none.
        """
        spread = self._endpoints.quick(BULK) or self._endpoints.ordered(BULK)
        return spread[number % len(spread)]

    async def _submit(self, chunk: _Chunk, endpoint: Endpoint) -> bool:
        """Submit one chunk and record the outcomes. Return True if the node lacked capacity for any
        transaction.
        """
        try:
            async with self._endpoints.connection(endpoint, self._attempt_s()):
                began_s = self._endpoints.asked(endpoint, BULK)
                answer = await self._exchange(chunk, endpoint)
        except Silent as silent:
            self._endpoints.silent(endpoint, silent)
            self._note_sent(chunk, silent.sent)
            return False
        if answer.transactions_max is not None:
            endpoint.transactions_max = answer.transactions_max
        no_room = False
        try:
            no_room = self._hear(chunk, endpoint, answer.key, read_bulk(answer))
        except NotAccepted as why:
            most = why.transactions_max
            if most is not None and most < len(chunk.positions):
                endpoint.transactions_max = most
                self._note_full(chunk, why)
                return True
            if why.retryable:
                self._note_full(chunk, why)
                self._endpoints.failed(endpoint, why.message, answer.retry_after_s)
                return True
            self._note_refusal(chunk.positions, answer.key, why)
        except Denied as denied:
            self._note_refusal(chunk.positions, answer.key, denied)
            self._endpoints.failed(endpoint, denied.message)
        except WalletError as untrusted:
            self._note_sent(chunk, True)
            self._endpoints.failed(endpoint, untrusted.message, self._endpoints.patience.rest_s_max)
        else:
            self._endpoints.well(endpoint)
            self._endpoints.took(endpoint, BULK, began_s)
        return no_room

    async def _exchange(self, chunk: _Chunk, endpoint: Endpoint) -> HttpAnswer:
        timeout_s = self._attempt_s()
        raws = [self._signed[position].raw for position in chunk.positions]
        wait_ms = min(ATTEMPT_MS_MAX, int(timeout_s * 1_000))
        return await self._endpoints.exchange(
            endpoint,
            "POST",
            "/v1/transactions",
            body=msgspec.msgpack.encode((_WAIT_FINAL, wait_ms, raws)),
            content_type="application/msgpack",
            timeout_s=timeout_s + self._endpoints.patience.answer_s,
        )

    def _hear(self, chunk: _Chunk, endpoint: Endpoint, key: bytes, answer: BulkAnswer) -> bool:
        """Record the outcome of each transaction in a bulk response. Return True if the node lacked
        capacity for any of them.

        Raises:
            Untrusted: A result failed verification. The valid results remain recorded.
        """
        if len(answer.results) != len(chunk.positions):
            raise Untrusted(
                f"{endpoint.name} returned {len(answer.results)} results for "
                f"{len(chunk.positions)} transactions"
            )
        if len(answer.bundles) > len(chunk.positions):
            raise Untrusted(
                f"{endpoint.name} returned more receipt bundles (receipts grouped by block) than "
                "there are transactions in the request"
            )
        bundles = [self._checker.bundle(endpoint.name, raw) for raw in answer.bundles]
        places = {
            (bundle.block.header.height, item.outcome.index): (bundle, item)
            for bundle in bundles
            for item in bundle.items
        }
        by_block = sorted(
            zip(chunk.positions, answer.results, strict=True), key=lambda pair: pair[1].height
        )
        doubt: Untrusted | None = None
        for position, result in by_block:
            try:
                self._hear_one(position, endpoint, key, result, places)
            except Untrusted as untrusted:
                self._trackers[position].sent = True
                doubt = untrusted
        if doubt is not None:
            raise doubt
        full = (RejectReason.QUOTA_SPENT.number, RejectReason.OVERLOADED.number)
        return any(each.state == _REFUSED and each.reason in full for each in answer.results)

    def _hear_one(
        self,
        position: int,
        endpoint: Endpoint,
        key: bytes,
        result: BulkResult,
        places: dict[tuple[int, int], tuple[Bundle, BundleItem]],
    ) -> None:
        tracker = self._trackers[position]
        if result.state == _REFUSED:
            reason = BY_NUMBER.get(result.reason)
            if reason is RejectReason.BELOW_SNAPSHOT:
                tracker.sent = (
                    # This node has pruned the transaction's block; other nodes may still have it.
                    True
                )
                return
            why = self._checker.refusal(endpoint.name, reason.code if reason else "", "")
            if isinstance(why, NotAccepted) and why.retryable:
                tracker.full = why
            else:
                self._note_refusal([position], key, why)
            return
        tracker.sent = True
        if result.state != _FINAL:
            return
        found = places.get((result.height, result.index))
        if found is None:
            raise Untrusted(f"{endpoint.name} reported a final outcome without a receipt")
        bundle, item = found
        outcome = self._checker.bundle_item(endpoint.name, bundle, item, self._signed[position])
        if is_final(outcome):
            self._end(position, marked_if_earlier(outcome, self._height_before))
        elif isinstance(outcome, Interim) and self._wait == "ordered":
            self._end(position, Held(outcome))

    def _end(self, position: int, end: FinalOutcome | WalletError) -> None:
        if not isinstance(end, WalletError):
            end = marked(end)
        self._ends[position] = end
        if self._told is not None:
            self._told(position, end)

    async def _pursue(self, position: int, gate: asyncio.Semaphore) -> None:
        """Submit one transaction individually, with retries, and record its outcome."""
        async with gate:
            left_s = None
            if self._give_up_s is not None:
                left_s = max(0.0, self._give_up_s - (time.monotonic() - self._began_s))
            signed, sent = self._signed[position], self._trackers[position].sent
            retrying = RetryingSubmission(
                self._endpoints,
                self._checker,
                signed,
                self._wait,
                left_s,
                self._now_ms,
                sent,
                self._height_before,
            )
            try:
                outcome = await retrying.run()
            except WalletError as error:
                self._end(position, error)
            else:
                if is_final(outcome):
                    self._end(position, outcome)
                elif isinstance(outcome, Interim):
                    self._end(position, Held(outcome))
            if self._progress is not None:
                self._progress(sum(end is not None for end in self._ends))

    def _note_sent(self, chunk: _Chunk, sent: bool) -> None:
        for position in chunk.positions:
            self._trackers[position].sent |= sent

    def _note_full(self, chunk: _Chunk, why: NotAccepted) -> None:
        for position in chunk.positions:
            self._trackers[position].full = why

    def _note_refusal(
        self, positions: Sequence[int], key: bytes, why: NotAccepted | Denied
    ) -> None:
        for position in positions:
            confirmed_error = self._trackers[position].refused(key, why)
            if confirmed_error is not None:
                self._end(position, confirmed_error)

    def _attempt_s(self) -> float:
        attempt_s = self._endpoints.patience.bulk_s
        if self._give_up_s is None:
            return attempt_s
        return max(0.0, min(attempt_s, self._give_up_s - (time.monotonic() - self._began_s)))

    def _over(self) -> bool:
        if self._endpoints.closed:
            return True
        return self._give_up_s is not None and time.monotonic() - self._began_s >= self._give_up_s

    def _past_deadline(self, chunk: _Chunk) -> bool:
        now_ms = self._now_ms()
        return any(self._signed[each].valid_until_ms < now_ms for each in chunk.positions)

    def _pause_s(self, round_: int) -> float:
        patience = self._endpoints.patience
        doublings: int = 2 ** min(round_ - 1, 10)
        return min(patience.pause_s_max, patience.pause_s * doublings)


def _chunks(signed: Sequence[Signed]) -> list[_Chunk]:
    """Split the transactions' indexes, in order, into chunks within the count and size limits."""
    chunks: list[_Chunk] = []
    size = 0
    for position, each in enumerate(signed):
        full = not chunks or len(chunks[-1].positions) >= CHUNK_TRANSACTIONS
        if full or size + len(each.raw) > CHUNK_BYTES:
            chunks.append(_Chunk([]))
            size = 0
        chunks[-1].positions.append(position)
        size += len(each.raw)
    return chunks
