"""Sends concurrent submissions to the same node as one bulk request.

A merged request replaces one attempt of `RetryingSubmission`, which keeps all retry decisions. It
can only succeed or time out. After any other result, such as a refusal or HTTP 429, the transaction
is sent to the same node in a separate request. An error therefore always comes from a response
about that transaction alone, with the node's full explanation.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from tallystick.network.proofs.receipts import Bundle, BundleItem
from tallystick.network.wire import bounds
from tallystick.wallet.core.outcomes import Outcome, Received
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Denied, NotAccepted, Untrusted, WalletError
from tallystick.wallet.submission.batching import UNMERGED_CALLS_MAX, Batch, Batcher, QueueTimeout
from tallystick.wallet.transport import request_ids
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import BulkResult, read_bulk
from tallystick.wallet.verification.response_checks import Checker

ATTEMPT_MS_MAX: Final = 60_000
"""The longest wait that a node allows in one request."""

MERGED_TRANSACTIONS_MAX: Final = 256
"""Maximum transactions in a merged request; a quota can lower it."""

MERGED_TRANSACTION_BYTES_MAX: Final = min(8_192, bounds.TRANSACTION_BYTES_MAX)
"""Larger transactions are sent alone, so that a merged request has at most 2 MiB."""

_WAIT_CODES: Final = {"received": 1, "final": 3}
"""The states that a bulk request can wait for. Its response has no evidence for "accepted"."""
_REFUSED, _RECEIVED, _FINAL = 0, 1, 3


@dataclass(frozen=True, slots=True)
class Attempt:
    """One attempt to submit a transaction to one node."""

    endpoint: Endpoint
    signed: Signed
    wait: str
    get_timeout_s: Callable[[], float]
    """Returns how long the node may take if the request starts now."""


@dataclass(frozen=True, slots=True)
class MergedResult:
    """What a merged request established about one of its transactions."""

    request_id: str = ""
    """The id of the merged request, or an empty string if none was made."""
    sent: bool = False
    """Whether the bytes may have reached a node that did not clearly refuse them."""
    outcome: Outcome | None = None
    """The verified outcome, if the transaction reached the requested state."""
    resend: bool = False
    """Whether to repeat the attempt at the same node, with this transaction alone."""
    failure_reason: str = ""
    """Why the node gave no response, or an empty string if it responded."""


class SubmissionMerger:
    """Merges the concurrent submissions of one wallet."""

    def __init__(self, endpoints: Endpoints, checker: Checker) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._batcher = Batcher(self._send_batch)

    def reset_after_fork(self) -> None:
        """Drop the parent process's unsent requests after a fork."""
        self._batcher.reset_after_fork()

    async def submit(self, attempt: Attempt, request_id: str) -> MergedResult:
        """Make the attempt as part of a merged request, if the node is busy with other calls.

        Only attempts with the same `request_id` share a request. It is empty if any id will do.
        """
        endpoint = attempt.endpoint
        timeouts = self._endpoints.patience
        if (
            endpoint.calls < UNMERGED_CALLS_MAX
            or attempt.wait not in _WAIT_CODES
            or len(attempt.signed.raw) > MERGED_TRANSACTION_BYTES_MAX
        ):
            return MergedResult(resend=True)
        timeout_s = attempt.get_timeout_s()
        if timeout_s < min(timeouts.first_s, timeouts.attempt_s) / 2:
            return MergedResult(resend=True)  # Its timeout would cut the others' wait short.
        items_max = min(
            MERGED_TRANSACTIONS_MAX, endpoint.transactions_max or MERGED_TRANSACTIONS_MAX
        )
        batch_key = (id(endpoint), attempt.wait, request_id)
        endpoint.calls += 1  # Timeouts grow with the number of payments, not of requests.
        try:
            return await self._batcher.submit(batch_key, attempt, items_max, timeout_s)
        except QueueTimeout:
            return MergedResult(
                failure_reason=f"{endpoint.name}: no connection became free in time"
            )
        finally:
            endpoint.calls -= 1

    async def _send_batch(self, batch: Batch[Attempt, MergedResult]) -> Sequence[MergedResult]:
        """Send a batch. It keeps collecting transactions while it waits for a connection."""
        if len(batch.waiting) < 2:
            return [MergedResult(resend=True)] * len(batch.seal())
        first_attempt = next(iter(batch.waiting.values()))
        endpoint = first_attempt.endpoint
        try:
            async with self._endpoints.connection(endpoint, self._endpoints.patience.attempt_s):
                attempts = batch.seal()
                if not attempts:
                    return []
                started_s = self._endpoints.asked(endpoint, first_attempt.wait)
                http_response, timed_out = await self._post_transactions(attempts)
        except Silent as error:
            self._endpoints.silent(endpoint, error)
            failure = MergedResult(
                request_ids.current_request_id(), error.sent, failure_reason=str(error)
            )
            items = batch.seal() if batch.sealed is None else batch.sealed
            return [failure] * len(items)
        if http_response.transactions_max is not None:
            endpoint.transactions_max = http_response.transactions_max
        results = await self._verify_response(attempts, http_response, timed_out)
        if not all(result.resend for result in results):
            self._endpoints.well(endpoint)
            has_outcome = any(result.outcome is not None for result in results)
            self._endpoints.took(endpoint, first_attempt.wait, started_s, done=has_outcome)
        return results

    async def _post_transactions(self, attempts: Sequence[Attempt]) -> tuple[HttpAnswer, bool]:
        """Send the request. Return the response, and whether the node used up its time."""
        limit_s = min(ATTEMPT_MS_MAX / 1_000, *(attempt.get_timeout_s() for attempt in attempts))
        raw_transactions = [attempt.signed.raw for attempt in attempts]
        wait_code = _WAIT_CODES[attempts[0].wait]
        started_s = time.monotonic()
        http_response = await self._endpoints.exchange(
            attempts[0].endpoint,
            "POST",
            "/v1/transactions",
            body=msgspec.msgpack.encode((wait_code, int(limit_s * 1_000), raw_transactions)),
            content_type="application/msgpack",
            timeout_s=limit_s + self._endpoints.patience.answer_s,
        )
        # The node's timer has a resolution of one millisecond and may fire early.
        timed_out = time.monotonic() - started_s >= limit_s - 0.002
        return http_response, timed_out

    async def _verify_response(
        self, attempts: Sequence[Attempt], http_response: HttpAnswer, timed_out: bool
    ) -> list[MergedResult]:
        """Verify a response and return one result for each attempt."""
        request_id = request_ids.current_request_id()
        endpoint = attempts[0].endpoint
        resend_results = [MergedResult(request_id, sent=True, resend=True)] * len(attempts)
        try:
            response = read_bulk(http_response)
            if len(response.results) != len(attempts) or len(response.bundles) > len(attempts):
                return resend_results
            bundles = [
                await self._checker.run(self._checker.bundle, endpoint.name, raw)
                for raw in response.bundles
            ]
        except (NotAccepted, Denied) as error:
            if isinstance(error, NotAccepted) and error.transactions_max is not None:
                endpoint.transactions_max = error.transactions_max
            return [MergedResult(request_id, resend=True)] * len(attempts)
        except WalletError:
            return resend_results
        receipts = {
            (bundle.block.header.height, item.outcome.index): (bundle, item)
            for bundle in bundles
            for item in bundle.items
        }
        results = []
        for attempt, row in zip(attempts, response.results, strict=True):
            outcome = self._verify_outcome(attempt, row, receipts)
            # An early response without an outcome means that the receipt did not fit in it.
            resend = outcome is None and (row.state in (_REFUSED, _FINAL) or not timed_out)
            was_sent = row.state != _REFUSED
            results.append(MergedResult(request_id, was_sent, outcome, resend))
        return results

    def _verify_outcome(
        self,
        attempt: Attempt,
        row: BulkResult,
        receipts: dict[tuple[int, int], tuple[Bundle, BundleItem]],
    ) -> Outcome | None:
        """Return a transaction's verified outcome, or None if the response does not prove one."""
        node = attempt.endpoint.name
        if row.state == _RECEIVED and attempt.wait == "received":
            return Received(attempt.signed.reference, node)
        receipt = receipts.get((row.height, row.index)) if row.state == _FINAL else None
        if receipt is None:
            return None
        bundle, item = receipt
        try:
            return self._checker.bundle_item(node, bundle, item, attempt.signed)
        except Untrusted:
            # An honest node may have a receipt for the same transaction with other signatures.
            # Only a full receipt can show that.
            return None
