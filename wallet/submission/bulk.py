"""Submits many signed transactions in chunks, spread over all nodes, until each has an outcome.

If a node does not accept, finalize or prove a transaction, the same bytes go to another node.
Transactions that remain after the bulk rounds are submitted individually by `RetryingSubmission`.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Container, Mapping, Sequence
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
    RefutesOldUse,
    RetryingSubmission,
    SubmissionTracker,
    mark_if_earlier_submission,
)
from tallystick.wallet.transport.endpoints import BULK, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.request_ids import request_id, with_request_id
from tallystick.wallet.transport.responses import BulkResponse, BulkResult, read_bulk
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
    rounds_without_outcome: int = 0
    """Rounds without any outcome, not counting those in which the node was only at capacity."""


class BulkSubmission:
    """The state of one `Wallet.submit_many` call."""

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        signed: Sequence[Signed],
        sent_before: frozenset[int],
        timeout_s: float | None,
        progress: Callable[[int], None] | None,
        now_ms: Callable[[], int],
        refutes_old_use: RefutesOldUse,
        on_ended: Callable[[int, FinalOutcome | WalletError], None] | None = None,
        height_before: int = 0,
        wait: BulkWait = "final",
    ) -> None:
        """Prepare the bulk submission of a list of signed transactions.

        `on_ended` is called with each transaction's index and its outcome or error, as soon as that
        is known.
        """
        self._endpoints = endpoints
        self._checker = checker
        self._transactions = signed
        self._timeout_s = timeout_s
        self._progress = progress
        self._now_ms = now_ms
        self._refutes_old_use = refutes_old_use
        self._on_ended = on_ended
        self._height_before = height_before
        self._wait = wait
        self._started_s = time.monotonic()
        self._trackers = [
            SubmissionTracker(checker, endpoints, transaction) for transaction in signed
        ]
        for position in sent_before:
            self._trackers[position].sent = True
        self._results: list[FinalOutcome | WalletError | None] = [None] * len(signed)
        self._queue: deque[_Chunk] = deque()
        self._leftover_positions: list[int] = []
        self._in_flight = 0

    async def run(self, errors: Mapping[int, WalletError]) -> list[FinalOutcome | WalletError]:
        """Submit the transactions and return one outcome or error for each, in input order.

        Those whose index is in `errors` are not sent, and end with that error.
        """
        for position, error in errors.items():
            self._finish_transaction(position, error)
        self._queue.extend(_split_into_chunks(self._transactions, errors))
        with request_id():
            return await self._submit_all()

    async def _submit_all(self) -> list[FinalOutcome | WalletError]:
        """Submit the chunks, then retry each transaction that is still unfinished on its own."""
        worker_count = min(len(self._queue), WORKERS_PER_NODE * len(self._endpoints.all))
        async with asyncio.TaskGroup() as group:
            for worker_index in range(worker_count):
                group.create_task(self._run_worker(worker_index))
        semaphore = asyncio.Semaphore(SINGLE_SUBMISSIONS_MAX)
        async with asyncio.TaskGroup() as group:
            for position in self._leftover_positions:
                group.create_task(self._submit_individually(position, semaphore))
        return [
            OutcomeUnknown("The final outcome is unknown", self._transactions[position].reference)
            if result is None
            else result
            for position, result in enumerate(self._results)
        ]

    async def _run_worker(self, worker_index: int) -> None:
        """Submit chunks from the queue, and requeue their unfinished transactions."""
        while self._queue or self._in_flight:
            if not self._queue:
                # Another worker may requeue unfinished transactions.
                await asyncio.sleep(self._endpoints.patience.pause_s)
                continue
            chunk = self._queue.popleft()
            endpoint = self._choose_endpoint(worker_index + chunk.round)
            self._trim_chunk(chunk, endpoint)
            self._in_flight += 1
            try:
                at_capacity = await self._submit_chunk(chunk, endpoint)
            finally:
                self._in_flight -= 1
            count_before = len(chunk.positions)
            chunk.positions = self._select_for_next_round(chunk.positions)
            chunk.round += 1
            if not at_capacity and len(chunk.positions) == count_before:
                chunk.rounds_without_outcome += 1
            if self._progress is not None:
                self._progress(sum(result is not None for result in self._results))
            if not chunk.positions:
                continue
            if (
                chunk.rounds_without_outcome >= ROUNDS_WITHOUT_OUTCOME_MAX
                or self._should_stop()
                or self._is_past_deadline(chunk)
            ):
                self._leftover_positions.extend(chunk.positions)
            else:
                self._queue.append(chunk)
                await asyncio.sleep(self._backoff_s(chunk.round))

    def _select_for_next_round(self, positions: Sequence[int]) -> list[int]:
        """Return the unfinished positions, and set aside those whose id is reported as used."""
        selected = []
        for position in positions:
            if self._trackers[position].is_id_reported_used:
                self._leftover_positions.append(position)
            elif self._results[position] is None:
                selected.append(position)
        return selected

    def _trim_chunk(self, chunk: _Chunk, endpoint: Endpoint) -> None:
        """Trim the chunk to the node's per-request limit and requeue the remainder."""
        limit = endpoint.transactions_max
        if limit is not None and len(chunk.positions) > limit:
            self._queue.appendleft(
                _Chunk(chunk.positions[limit:], chunk.round, chunk.rounds_without_outcome)
            )
            chunk.positions = chunk.positions[:limit]

    def _choose_endpoint(self, index: int) -> Endpoint:
        """Choose a worker's node by round robin over the fast, healthy nodes, or over all nodes if
        there are none.
        """
        candidates = self._endpoints.quick(BULK) or self._endpoints.ordered(BULK)
        return candidates[index % len(candidates)]

    async def _submit_chunk(self, chunk: _Chunk, endpoint: Endpoint) -> bool:
        """Submit one chunk and record the outcomes. Return True if the node lacked capacity for any
        transaction.
        """
        try:
            async with self._endpoints.connection(endpoint, self._attempt_timeout_s()):
                started_s = self._endpoints.asked(endpoint, BULK)
                response = await self._post_chunk(chunk, endpoint)
        except Silent as failure:
            self._endpoints.silent(endpoint, failure)
            self._mark_sent(chunk, failure.sent)
            return False
        if response.transactions_max is not None:
            endpoint.transactions_max = response.transactions_max
        at_capacity = False
        try:
            at_capacity = await self._checker.run(
                self._record_bulk_response, chunk, endpoint, response.key, read_bulk(response)
            )
        except NotAccepted as refusal:
            limit = refusal.transactions_max
            if limit is not None and limit < len(chunk.positions):
                endpoint.transactions_max = limit
                self._record_capacity_error(chunk, refusal)
                return True
            if refusal.retryable:
                self._record_capacity_error(chunk, refusal)
                self._endpoints.failed(endpoint, refusal.message, response.retry_after_s)
                return True
            self._record_refusal(chunk.positions, response.key, refusal)
        except Denied as denial:
            self._record_refusal(chunk.positions, response.key, denial)
            self._endpoints.failed(endpoint, denial.message)
        except WalletError as error:
            self._mark_sent(chunk, sent=True)
            self._endpoints.failed(endpoint, error.message, self._endpoints.patience.rest_s_max)
        else:
            self._endpoints.well(endpoint)
            self._endpoints.took(endpoint, BULK, started_s)
        return at_capacity

    async def _post_chunk(self, chunk: _Chunk, endpoint: Endpoint) -> HttpAnswer:
        timeout_s = self._attempt_timeout_s()
        raw_transactions = [self._transactions[position].raw for position in chunk.positions]
        wait_ms = min(ATTEMPT_MS_MAX, int(timeout_s * 1_000))
        return await self._endpoints.exchange(
            endpoint,
            "POST",
            "/v1/transactions",
            body=msgspec.msgpack.encode((_WAIT_FINAL, wait_ms, raw_transactions)),
            content_type="application/msgpack",
            timeout_s=timeout_s + self._endpoints.patience.answer_s,
        )

    def _record_bulk_response(
        self, chunk: _Chunk, endpoint: Endpoint, tls_key: bytes, response: BulkResponse
    ) -> bool:
        """Record the outcome of each transaction in a bulk response. Return True if the node lacked
        capacity for any of them.

        Raises:
            Untrusted: A result failed verification. The valid results remain recorded.
        """
        if len(response.results) != len(chunk.positions):
            raise Untrusted(
                f"{endpoint.name} returned {len(response.results)} results for "
                f"{len(chunk.positions)} transactions"
            )
        if len(response.bundles) > len(chunk.positions):
            raise Untrusted(
                f"{endpoint.name} returned more receipt bundles (receipts grouped by block) than "
                "there are transactions in the request"
            )
        bundles = [self._checker.bundle(endpoint.name, raw) for raw in response.bundles]
        items_by_position = {
            (bundle.block.header.height, item.outcome.index): (bundle, item)
            for bundle in bundles
            for item in bundle.items
        }
        results_by_height = sorted(
            zip(chunk.positions, response.results, strict=True), key=lambda pair: pair[1].height
        )
        last_error: Untrusted | None = None
        for position, result in results_by_height:
            try:
                self._record_result(position, endpoint, tls_key, result, items_by_position)
            except Untrusted as error:
                self._trackers[position].sent = True
                last_error = error
        if last_error is not None:
            raise last_error
        capacity_reasons = (RejectReason.QUOTA_SPENT.number, RejectReason.OVERLOADED.number)
        return any(
            result.state == _REFUSED and result.reason in capacity_reasons
            for result in response.results
        )

    def _record_result(
        self,
        position: int,
        endpoint: Endpoint,
        tls_key: bytes,
        result: BulkResult,
        items_by_position: dict[tuple[int, int], tuple[Bundle, BundleItem]],
    ) -> None:
        """Apply one node's result to the transaction at `position`, and finish it if possible."""
        tracker = self._trackers[position]
        if result.state == _REFUSED:
            reason = BY_NUMBER.get(result.reason)
            if reason in (RejectReason.BELOW_SNAPSHOT, RejectReason.ID_ALREADY_USED):
                # The transaction or its id is in an old block, whose receipt other nodes may have.
                tracker.is_id_reported_used = reason is RejectReason.ID_ALREADY_USED
                tracker.sent = True
                return
            error = self._checker.refusal(endpoint.name, reason.code if reason else "", "")
            if isinstance(error, NotAccepted) and error.retryable:
                tracker.retryable_error = error
            else:
                self._record_refusal([position], tls_key, error)
            return
        tracker.sent = True
        if result.state != _FINAL:
            return
        bundle_item = items_by_position.get((result.height, result.index))
        if bundle_item is None:
            raise Untrusted(f"{endpoint.name} reported a final outcome without a receipt")
        bundle, item = bundle_item
        outcome = self._checker.bundle_item(
            endpoint.name, bundle, item, self._transactions[position]
        )
        if is_final(outcome):
            self._finish_transaction(
                position, mark_if_earlier_submission(outcome, self._height_before)
            )
        elif isinstance(outcome, Interim) and self._wait == "ordered":
            self._finish_transaction(position, Held(outcome))

    def _finish_transaction(self, position: int, result: FinalOutcome | WalletError) -> None:
        if not isinstance(result, WalletError):
            result = with_request_id(result)
        self._results[position] = result
        if self._on_ended is not None:
            self._on_ended(position, result)

    async def _submit_individually(self, position: int, semaphore: asyncio.Semaphore) -> None:
        """Submit one transaction individually, with retries, and record its outcome."""
        async with semaphore:
            remaining_s = None
            if self._timeout_s is not None:
                remaining_s = max(0.0, self._timeout_s - (time.monotonic() - self._started_s))
            submission = RetryingSubmission(
                self._endpoints,
                self._checker,
                self._transactions[position],
                self._wait,
                self._refutes_old_use,
                give_up_s=remaining_s,
                now_ms=self._now_ms,
                sent_before=self._trackers[position].sent,
                height_before=self._height_before,
                is_part_of_bulk=True,
            )
            try:
                await self._trackers[position].check_reported_id(self._refutes_old_use)
                outcome = await submission.run()
            except WalletError as error:
                self._finish_transaction(position, error)
            else:
                if is_final(outcome):
                    self._finish_transaction(position, outcome)
                elif isinstance(outcome, Interim):
                    self._finish_transaction(position, Held(outcome))
            if self._progress is not None:
                self._progress(sum(result is not None for result in self._results))

    def _mark_sent(self, chunk: _Chunk, sent: bool) -> None:
        for position in chunk.positions:
            self._trackers[position].sent |= sent

    def _record_capacity_error(self, chunk: _Chunk, error: NotAccepted) -> None:
        for position in chunk.positions:
            self._trackers[position].retryable_error = error

    def _record_refusal(
        self, positions: Sequence[int], key: bytes, error: NotAccepted | Denied
    ) -> None:
        for position in positions:
            confirmed_error = self._trackers[position].record_refusal(key, error)
            if confirmed_error is not None:
                self._finish_transaction(position, confirmed_error)

    def _attempt_timeout_s(self) -> float:
        attempt_s = self._endpoints.patience.bulk_s
        if self._timeout_s is None:
            return attempt_s
        return max(0.0, min(attempt_s, self._timeout_s - (time.monotonic() - self._started_s)))

    def _should_stop(self) -> bool:
        if self._endpoints.closed:
            return True
        return self._timeout_s is not None and time.monotonic() - self._started_s >= self._timeout_s

    def _is_past_deadline(self, chunk: _Chunk) -> bool:
        now_ms = self._now_ms()
        return any(
            self._transactions[position].valid_until_ms < now_ms for position in chunk.positions
        )

    def _backoff_s(self, round_: int) -> float:
        timeouts = self._endpoints.patience
        multiplier: int = 2 ** min(round_ - 1, 10)
        return min(timeouts.pause_s_max, timeouts.pause_s * multiplier)


def _split_into_chunks(signed: Sequence[Signed], skipped: Container[int]) -> list[_Chunk]:
    """Split the transactions' indexes, in order, into chunks within the count and size limits."""
    chunks: list[_Chunk] = []
    size = 0
    for position, transaction in enumerate(signed):
        if position in skipped:
            continue
        is_full = not chunks or len(chunks[-1].positions) >= CHUNK_TRANSACTIONS
        if is_full or size + len(transaction.raw) > CHUNK_BYTES:
            chunks.append(_Chunk([]))
            size = 0
        chunks[-1].positions.append(position)
        size += len(transaction.raw)
    return chunks
