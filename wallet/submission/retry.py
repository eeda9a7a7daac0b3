"""Submits one signed transaction to successive nodes, always as the same bytes, until its outcome
is known.

A node that is unresponsive, overloaded or untrustworthy is skipped. A refusal counts once f+1
validators have returned one, because at least one of them is honest. After its deadline, a
transaction is reported as expired only with evidence. `Checker` verifies the evidence, and
`BulkSubmission` submits many transactions at a time.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from typing import Literal, TypeAlias, TypeVar

import msgspec

from tallystick.common.clock import unix_ms
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.outcomes import (
    DeadlineEvidence,
    Expired,
    FinalOutcome,
    Interim,
    Outcome,
    Proven,
    ReceiptOutcome,
    Received,
    Reference,
    is_final,
    mark_as_earlier_attempt,
)
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import (
    Archived,
    Denied,
    NotAccepted,
    NotFound,
    OutcomeUnknown,
    Unreachable,
    Untrusted,
    WalletError,
    build_used_id_error,
    is_used_id_error,
)
from tallystick.wallet.submission import attached_credential
from tallystick.wallet.submission.merged_requests import ATTEMPT_MS_MAX, Attempt, SubmissionMerger
from tallystick.wallet.transport import request_ids
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.request_ids import request_id, with_request_id
from tallystick.wallet.transport.responses import (
    STATE_RANK,
    SubmitResponse,
    SubmitResult,
    read_account_response,
    read_json,
)
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")
Wait: TypeAlias = Literal["received", "accepted", "ordered", "final"]
"""The state that a submission waits for. "ordered" means that the transaction has a receipt but may
be held for manual review.
"""

RefutesOldUse: TypeAlias = Callable[[Reference], Awaitable[bool]]
"""See `UsedIds.refutes_old_use`."""

TIME_DEPENDENT_REASONS = (
    RejectReason.TOO_FAR_DEADLINE,
    RejectReason.UNKNOWN_ACCOUNT,
    RejectReason.WRONG_KEYS,
    RejectReason.UNAUTHENTICATED,
    RejectReason.FORBIDDEN,
)
"""Refusal reasons that depend on timing, so another node may have accepted the same bytes a moment
earlier or later.

Clocks differ, tokens expire, and an honest node that lags does not know a new account or an
account's new keys yet.
"""


class SubmissionTracker:
    """Accumulates the nodes' responses about one transaction during submission."""

    def __init__(self, checker: Checker, endpoints: Endpoints, signed: Signed) -> None:
        self.signed = signed
        self.sent = False
        """Whether the bytes may have reached a node that did not clearly refuse them."""
        self.retryable_error: NotAccepted | None = None
        self.untrusted_error: WalletError | None = None
        self.reported_late = False
        """Whether a node reported that the deadline has passed. This is not proof, because a
        malicious node can keep the bytes and submit them later. See
        `resolve_outcome_after_deadline`.
        """
        self.is_id_reported_used = False
        """Whether a node has refused the id as already used, and that is not refuted yet."""
        self.interim_outcome: Interim | None = None
        """The interim outcome, if the transaction was ordered and is waiting for funds or a
        review.
        """
        self._refusals: dict[bytes, NotAccepted | Denied] = {}
        self._checker = checker
        self._endpoints = endpoints

    @cached_property
    def _quorum(self) -> ResponseQuorum:
        """The quorum for refusals. It is built on first use, because most payments meet none."""
        return ResponseQuorum(self._checker, self._endpoints)

    @property
    def has_refusals(self) -> bool:
        """Whether any node has refused the transaction, so that other nodes must confirm the
        refusal.
        """
        return bool(self._refusals)

    def record_refusal(self, key: bytes, refusal: NotAccepted | Denied) -> WalletError | None:
        """Record that a node has permanently refused the transaction. Return the error to raise
        once f+1 validators have refused it, and None until then.

        `key` is the node's TLS key hash.
        """
        if refusal.reason is RejectReason.PAST_DEADLINE:
            self.sent = self.reported_late = True
            return None
        self._refusals[key] = refusal

        def is_conclusive(error: NotAccepted | Denied) -> bool:
            return not self.sent or error.reason not in TIME_DEPENDENT_REASONS

        if self._has_refusal_quorum(is_conclusive):
            return refusal.with_reference(self.signed.reference)
        if self._has_refusal_quorum(lambda error: isinstance(error, Denied)):
            # These nodes deny access, so they cannot report the outcome.
            return self.build_final_error(refusal.message)
        return None

    def _has_refusal_quorum(self, predicate: Callable[[NotAccepted | Denied], bool]) -> bool:
        """Return whether f+1 validators, and therefore at least one honest validator, refused the
        transaction for a reason that matches the given predicate.
        """
        tls_keys = {key for key, refusal in self._refusals.items() if predicate(refusal)}
        return self._quorum.is_reached(tls_keys)

    async def check_reported_id(self, refutes_old_use: RefutesOldUse) -> None:
        """Raise `OutcomeUnknown` if a node has refused the id as used and no quorum refutes it.

        One node's report is enough, because the next node may lack the id and pay again.
        """
        if self.is_id_reported_used and not await refutes_old_use(self.signed.reference):
            raise build_used_id_error(self.signed.reference)
        self.is_id_reported_used = False

    def build_final_error(self, detail: str) -> WalletError:
        """Return the error to raise when the submission gives up."""
        reference = self.signed.reference
        if self.interim_outcome is not None:
            detail = self.interim_outcome.sentence
        if self.sent:
            return OutcomeUnknown(f"The final outcome is unknown: {detail}", reference)
        for error in (*self._refusals.values(), self.retryable_error, self.untrusted_error):
            if error is not None:
                return error.with_reference(reference)
        return Unreachable(f"No node could be reached: {detail}")


class RetryingSubmission:
    """Submits one transaction, with retries, until its outcome is known.

    Args:
        give_up_s: Seconds after which to give up. If None, only the transaction's deadline ends the
            retries.
        sent_before: Whether an earlier call may have submitted these bytes.
        height_before: The height of a block that was certified before this call.
        fresh: Whether the bytes were signed for this call, so that no other party has them.
        merger: Merges attempts with those of concurrent calls. If None, each is sent alone.
        is_part_of_bulk: Whether this continues a bulk submission, whose outcomes nodes do not log.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        signed: Signed,
        wait: Wait,
        refutes_old_use: RefutesOldUse,
        give_up_s: float | None = None,
        now_ms: Callable[[], int] = unix_ms,
        sent_before: bool = False,
        height_before: int = 0,
        fresh: bool = False,
        merger: SubmissionMerger | None = None,
        is_part_of_bulk: bool = False,
    ) -> None:
        self._path = "/v1/transactions?bulk" if is_part_of_bulk else "/v1/transactions"
        self._endpoints = endpoints
        self._checker = checker
        self._signed = signed
        self._wait = "final" if wait == "ordered" else wait
        self._until_final = wait == "final"
        self._refutes_old_use = refutes_old_use
        self._now_ms = now_ms
        self._started_s = time.monotonic()
        self._give_up_s = give_up_s
        self._tracker = SubmissionTracker(checker, endpoints, signed)
        self._tracker.sent = sent_before
        self._height_before = height_before
        self._fresh = fresh
        self._payee_credential = attached_credential.get_attached_credential()
        # A bulk request has no field for it.
        self._merger = None if self._payee_credential else merger
        self._keeps_request_id = bool(request_ids.current_request_id())
        self._attempts = 0
        self._reached_any_node = False
        self._last_failure = ""

    async def run(self) -> Outcome:
        """Submit the transaction and return its outcome once it reaches the state that the caller
        asked to wait for. Raise a `WalletError` on failure.
        """
        with request_id():
            return with_request_id(await self._submit_or_recover())

    async def _submit_or_recover(self) -> Outcome:
        try:
            outcome = await self._retry_until_outcome_known()
        except NotAccepted as refusal:
            if self._fresh:
                raise
            # The nodes refuse it now, but an earlier call may have submitted it, so it may be in a
            # block.
            earlier_outcome = await self._find_earlier_outcome()
            if earlier_outcome is None:
                raise refusal.scoped_to_request() from None
            outcome = earlier_outcome
        return mark_if_earlier_submission(outcome, self._height_before)

    async def _retry_until_outcome_known(self) -> Outcome:
        """Try the nodes in turn, with exponential backoff, until one provides the outcome."""
        timeouts = self._endpoints.patience
        pause_s = timeouts.pause_s
        while True:
            for endpoint in self._endpoints.ordered(self._wait):
                outcome = await self._try_node(endpoint)
                if outcome is not None:
                    return outcome
                await self._tracker.check_reported_id(self._refutes_old_use)
                self._raise_if_giving_up()
            is_past_deadline = self._now_ms() > self._signed.valid_until_ms and self._tracker.sent
            if is_past_deadline or self._tracker.reported_late:
                final_outcome = await resolve_outcome_after_deadline(
                    self._endpoints, self._checker, self._signed
                )
                if final_outcome is not None:
                    return final_outcome
            self._raise_if_past_deadline()
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, timeouts.pause_s_max)

    async def _find_earlier_outcome(self) -> FinalOutcome | None:
        """Return the transaction's final outcome if any node has its receipt, else None."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._endpoints.patience.answer_s):
                for endpoint in self._endpoints.ordered():
                    with contextlib.suppress(Silent, WalletError):
                        outcome = await find_receipt(
                            self._endpoints, self._checker, endpoint, self._signed
                        )
                        if outcome is not None and is_final(outcome):
                            return outcome
        return None

    async def _try_node(self, endpoint: Endpoint) -> Outcome | None:
        """Make one attempt at one node, in a merged request if possible."""
        if self._merger is None or self._tracker.has_refusals:
            return await self._try_node_unmerged(endpoint)
        attempt = Attempt(
            endpoint, self._signed, self._wait, partial(self._attempt_timeout_s, endpoint)
        )
        keeps_id = self._keeps_request_id or self._attempts > 0
        request_id = request_ids.current_request_id() if keeps_id else ""
        result = await self._merger.submit(attempt, request_id)
        if result.request_id:
            request_ids.adopt_request_id(result.request_id)
        self._tracker.sent |= result.sent
        if result.resend:
            return await self._try_node_unmerged(endpoint)
        self._attempts += 1
        if result.failure_reason:
            self._last_failure = result.failure_reason
        else:
            self._reached_any_node = True
        return self._filter_interim(result.outcome)

    def _filter_interim(self, outcome: Outcome | None) -> Outcome | None:
        """Return the outcome, or None if it is interim and the caller waits for the final one."""
        if isinstance(outcome, Interim) and self._until_final:
            self._tracker.interim_outcome = outcome
            return None
        return outcome

    async def _try_node_unmerged(self, endpoint: Endpoint) -> Outcome | None:
        """Make one attempt at one node, in a request of its own."""
        started_s = self._endpoints.asked(endpoint, self._wait)
        try:
            async with self._endpoints.connection(endpoint, self._attempt_timeout_s(endpoint)):
                started_s = self._endpoints.asked(endpoint, self._wait)
                if self._tracker.has_refusals:
                    async with self._endpoints.open_fresh_connection(endpoint) as pinned_endpoint:
                        response = await self._post_transaction(
                            pinned_endpoint, self._attempt_timeout_s(endpoint)
                        )
                else:
                    response = await self._post_transaction(
                        endpoint, self._attempt_timeout_s(endpoint)
                    )
        except Silent as error:
            self._endpoints.silent(endpoint, error)
            self._last_failure = str(error)
            self._tracker.sent |= error.sent
            return None
        finally:
            self._attempts += 1
        outcome = await self._handle_response(endpoint, response)
        # Refusals are fast, so they do not count towards the node's latency.
        if self._tracker.sent:
            self._endpoints.took(endpoint, self._wait, started_s, done=outcome is not None)
        return outcome

    async def _post_transaction(self, endpoint: Endpoint, attempt_s: float) -> HttpAnswer:
        fields = {
            "transactions": [self._signed.raw.hex()],
            "wait": self._wait,
            "timeout_ms": min(ATTEMPT_MS_MAX, int(attempt_s * 1_000)),
        }
        if self._payee_credential:
            fields["payee_credentials"] = [self._payee_credential]
        return await self._endpoints.exchange(
            endpoint,
            "POST",
            self._path,
            body=msgspec.json.encode(fields),
            timeout_s=attempt_s + self._endpoints.patience.answer_s,
        )

    async def _handle_response(self, endpoint: Endpoint, response: HttpAnswer) -> Outcome | None:
        self._reached_any_node = True
        try:
            return await self._checker.run(self._parse_response, endpoint, response)
        except Untrusted as error:
            self._tracker.sent = True  # A malicious node may have forwarded the bytes.
            self._tracker.untrusted_error = error
            self._endpoints.failed(endpoint, error.message, self._endpoints.patience.rest_s_max)
            return None

    def _parse_response(self, endpoint: Endpoint, response: HttpAnswer) -> Outcome | None:
        """Process one node's response to a submission. Return the outcome if the response proves
        one, or None to keep trying.

        Raise the refusal error once f+1 validators have refused the transaction. Raise `Untrusted`
        if the response fails verification.
        """
        try:
            results = read_json(response, SubmitResponse).results
        except (NotAccepted, Denied) as request_refusal:
            self._handle_refusal(endpoint, response.key, request_refusal, response.retry_after_s)
            return None
        except Archived as error:
            # The transaction or its id is in an old block, whose receipt other nodes may have.
            self._tracker.is_id_reported_used = is_used_id_error(error)
            self._tracker.sent = True
            self._endpoints.well(endpoint)
            return None
        except Untrusted:
            raise
        except WalletError as error:
            # For example HTTP 500 or 503: the node received the transaction but cannot report its
            # state.
            self._tracker.sent = True
            self._endpoints.failed(endpoint, error.message, response.retry_after_s)
            return None
        if len(results) != 1:
            raise Untrusted(f"{endpoint.name} returned {len(results)} results for one transaction")
        (result,) = results
        if result.state == "refused":
            code = result.reason or ""
            refusal = self._checker.refusal(endpoint.name, code, result.detail)
            self._handle_refusal(endpoint, response.key, refusal, retry_after_s=None)
            return None
        self._tracker.sent = True
        outcome = self._verify_outcome(endpoint, result)
        self._endpoints.well(endpoint)
        if STATE_RANK[result.state] < STATE_RANK[self._wait]:
            return None
        return self._filter_interim(outcome)

    def _verify_outcome(self, endpoint: Endpoint, result: SubmitResult) -> Outcome:
        """Verify a node's submission result and convert it to an outcome."""
        if result.state in ("waiting", "final"):
            return self._checker.receipt_document(endpoint.name, result.receipt, self._signed)
        if result.state == "accepted":
            return self._checker.accepted(endpoint.name, result, self._signed)
        return Received(self._signed.reference, endpoint.name)

    def _handle_refusal(
        self,
        endpoint: Endpoint,
        tls_key: bytes,
        refusal: NotAccepted | Denied,
        retry_after_s: float | None,
    ) -> None:
        """Record a node's refusal, and raise it once enough validators have refused."""
        if isinstance(refusal, NotAccepted) and refusal.retryable:
            self._tracker.retryable_error = refusal
            self._endpoints.failed(endpoint, refusal.message, retry_after_s)
            return
        self._endpoints.well(endpoint)
        confirmed_error = self._tracker.record_refusal(tls_key, refusal)
        if confirmed_error is not None:
            raise confirmed_error

    def _attempt_timeout_s(self, endpoint: Endpoint) -> float:
        attempt_s = self._endpoints.chance_s(endpoint, self._wait, self._attempts)
        if self._give_up_s is None:
            return attempt_s
        remaining_s = self._give_up_s - (time.monotonic() - self._started_s)
        return max(0.0, min(attempt_s, remaining_s))

    def _raise_if_giving_up(self) -> None:
        timeouts = self._endpoints.patience
        elapsed_s = time.monotonic() - self._started_s
        if self._endpoints.closed:
            raise self._tracker.build_final_error("the wallet was closed")
        if self._give_up_s is not None and elapsed_s >= self._give_up_s:
            raise self._tracker.build_final_error(f"timed out after {elapsed_s:.1f} s")
        if (
            not self._reached_any_node
            and not self._tracker.sent
            and elapsed_s >= timeouts.unreachable_s
        ):
            raise self._tracker.build_final_error(self._last_failure)

    def _raise_if_past_deadline(self) -> None:
        """Stop retrying and raise an error if the transaction's deadline and a grace period have
        both passed. No node accepts the transaction any longer.

        The grace period is `Timeouts.after_deadline_s`.
        """
        grace_ms = self._endpoints.patience.after_deadline_s * 1_000
        if self._now_ms() > self._signed.valid_until_ms + grace_ms:
            raise self._tracker.build_final_error(
                "the transaction's deadline has passed, but no node has proven its outcome"
            )


def mark_if_earlier_submission(outcome: T, height_before: int) -> T:
    """Flag an outcome as the result of an earlier submission if its block already existed when the
    current call started.
    """
    height = outcome.height if isinstance(outcome, Proven) else None
    return outcome if height is None or height > height_before else mark_as_earlier_attempt(outcome)


async def resolve_outcome_after_deadline(
    endpoints: Endpoints, checker: Checker, signed: Signed
) -> FinalOutcome | None:
    """Determine the final outcome of a transaction whose deadline has passed, or return None if
    that is not possible yet.

    The outcome comes from its receipt, or is `Expired` if f+1 validators report that they have
    none. Each validator must first show a certified block later than the deadline. By then an
    honest validator has the transaction if it was ever ordered.
    """
    account = signed.reference.account
    path = f"/v1/accounts/{account.hex()}"
    # Keyed by TLS key, because one validator may have two addresses.
    nodes_without_receipt: dict[bytes, tuple[str, int, int]] = {}
    is_held = False
    for endpoint in endpoints.ordered():
        try:
            async with endpoints.open_fresh_connection(endpoint) as pinned_endpoint:
                response = await endpoints.call(pinned_endpoint, "GET", path)
                proof = read_account_response(response)
                proven_account = await checker.run(checker.account, response.node, proof, account)
                header = proven_account.header
                if header.time_ms <= signed.valid_until_ms:
                    continue
                outcome = await find_receipt(endpoints, checker, pinned_endpoint, signed)
        except Silent as no_response:
            endpoints.silent(endpoint, no_response)
            continue
        except WalletError as error:
            endpoints.failed(endpoint, str(error))
            continue
        if outcome is not None:
            if is_final(outcome):
                return outcome
            is_held = True
        if checker.is_member(response.key) and pinned_endpoint.keys == {response.key}:
            nodes_without_receipt[response.key] = (response.node, header.time_ms, header.height)
    if is_held:
        return None  # It was ordered in time, so the deadline no longer applies.
    if len(nodes_without_receipt) <= checker.members.faults:
        # `Wallet.fetch_outcome` can get a proof from any single node once the expiry window closes.
        return None
    time_ms, height = min(
        (time_ms, height) for _, time_ms, height in nodes_without_receipt.values()
    )
    node_names = tuple(sorted(name for name, _, _ in nodes_without_receipt.values()))
    evidence = DeadlineEvidence(time_ms, height, node_names)
    return Expired(signed.reference, receipt=None, evidence=evidence)


async def find_receipt(
    endpoints: Endpoints, checker: Checker, endpoint: Endpoint, signed: Signed
) -> ReceiptOutcome | None:
    """Fetch and verify one node's receipt for the transaction. Return None if it has none; raise
    `Silent` or `WalletError` on failure.
    """
    reference = signed.reference
    for query in (f"body_id={reference.body_id.hex()}", f"digest={reference.digest.hex()}"):
        path = receipt_path(reference, signed.valid_until_ms)
        response = await endpoints.call(endpoint, "GET", f"{path}&{query}")
        try:
            document = read_json(response, dict)
        except NotFound:
            continue
        return await checker.run(checker.receipt_document, endpoint.name, document, signed)
    return None


def receipt_path(reference: Reference, valid_until_ms: int) -> str:
    """Return the URL path for fetching a transaction's receipt.

    The path includes the transaction's deadline, so that a node that does not know the transaction
    can tell whether it could be in a pruned block.
    """
    account = reference.account.hex()
    id_ = reference.id.hex()
    return f"/v1/receipts/{account}/{id_}?valid_until_ms={valid_until_ms}"
