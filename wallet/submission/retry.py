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
from collections.abc import Callable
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
    before,
    is_final,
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
)
from tallystick.wallet.submission.merged_requests import ATTEMPT_MS_MAX, Attempt, SubmissionMerger
from tallystick.wallet.transport import request_ids
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.request_ids import marked, request_id
from tallystick.wallet.transport.responses import (
    RANK,
    AccountAnswer,
    SubmitAnswer,
    SubmitResult,
    read_json,
)
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")
Wait: TypeAlias = Literal["received", "accepted", "ordered", "final"]
"""The state that a submission waits for. "ordered" means that the transaction has a receipt but may
be held for manual review.
"""

CHANGES_WITH_TIME = (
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
        self.full: NotAccepted | None = None
        self.distrust: WalletError | None = None
        self.late = False
        """Whether a node reported that the deadline has passed. This is not proof, because a
        malicious node can keep the bytes and submit them later. See `prove_expired`.
        """
        self.waits: Interim | None = None
        """The interim outcome, if the transaction was ordered and is waiting for funds or a
        review.
        """
        self._refusals: dict[bytes, NotAccepted | Denied] = {}
        self._checker = checker
        self._endpoints = endpoints

    @cached_property
    def _voices(self) -> ResponseQuorum:
        """The quorum for refusals. It is built on first use, because most payments meet none."""
        return ResponseQuorum(self._checker, self._endpoints)

    @property
    def doubted(self) -> bool:
        """Whether any node has refused the transaction, so that other nodes must confirm the
        refusal.
        """
        return bool(self._refusals)

    def refused(self, key: bytes, why: NotAccepted | Denied) -> WalletError | None:
        """Record that a node has permanently refused the transaction. Return the error to raise
        once f+1 validators have refused it, and None until then.

        `key` is the node's TLS key hash.
        """
        if why.reason is RejectReason.PAST_DEADLINE:
            self.sent = self.late = True
            return None
        self._refusals[key] = why
        if self._agree(lambda each: not self.sent or each.reason not in CHANGES_WITH_TIME):
            return why.about(self.signed.reference)
        if self._agree(lambda each: isinstance(each, Denied)):
            return self.closing_error(
                why.message
            )  # These nodes deny access, so they cannot report the outcome.
        return None

    def _agree(self, counts: Callable[[NotAccepted | Denied], bool]) -> bool:
        """Return whether f+1 validators, and therefore at least one honest validator, refused the
        transaction for a reason that matches the given predicate.
        """
        told = {key for key, why in self._refusals.items() if counts(why)}
        return self._voices.suffice(told)

    def closing_error(self, why: str) -> WalletError:
        """Return the error to raise when the submission gives up."""
        reference = self.signed.reference
        if self.waits is not None:
            why = self.waits.sentence
        if self.sent:
            return OutcomeUnknown(f"The final outcome is unknown: {why}", reference)
        for error in (*self._refusals.values(), self.full, self.distrust):
            if error is not None:
                return error.about(reference)
        return Unreachable(f"No node could be reached: {why}")


class RetryingSubmission:
    """Submits one transaction, with retries, until its outcome is known.

    Args:
        give_up_s: Seconds after which to give up. If None, only the transaction's deadline ends the
            retries.
        sent_before: Whether an earlier call may have submitted these bytes.
        height_before: The height of a block that was certified before this call.
        fresh: Whether the bytes were signed for this call, so that no other party has them.
        merger: Merges attempts with those of concurrent calls. If None, each is sent alone.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        signed: Signed,
        wait: Wait,
        give_up_s: float | None = None,
        now_ms: Callable[[], int] = unix_ms,
        sent_before: bool = False,
        height_before: int = 0,
        fresh: bool = False,
        merger: SubmissionMerger | None = None,
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._signed = signed
        self._wait = "final" if wait == "ordered" else wait
        self._until_final = wait == "final"
        self._now_ms = now_ms
        self._began_s = time.monotonic()
        self._give_up_s = give_up_s
        self._tracker = SubmissionTracker(checker, endpoints, signed)
        self._tracker.sent = sent_before
        self._height_before = height_before
        self._fresh = fresh
        self._merger = merger
        self._keeps_request_id = bool(request_ids.current())
        self._asked = 0
        self._reached_anybody = False
        self._last_silence = ""

    async def run(self) -> Outcome:
        """Submit the transaction and return its outcome once it reaches the state that the caller
        asked to wait for. Raise a `WalletError` on failure.
        """
        with request_id():
            return marked(await self._run())

    async def _run(self) -> Outcome:
        try:
            outcome = await self._until_known()
        except NotAccepted as refusal:
            if self._fresh:
                raise
            # The nodes refuse it now, but an earlier call may have submitted it, so it may be in a
            # block.
            found = await self._found_after_all()
            if found is None:
                raise refusal.of_this_request() from None
            outcome = found
        return marked_if_earlier(outcome, self._height_before)

    async def _until_known(self) -> Outcome:
        patience = self._endpoints.patience
        pause_s = patience.pause_s
        while True:
            for endpoint in self._endpoints.ordered(self._wait):
                outcome = await self._ask(endpoint)
                if outcome is not None:
                    return outcome
                self._stop_if_over()
            past = self._now_ms() > self._signed.valid_until_ms and self._tracker.sent
            if past or self._tracker.late:
                expired = await prove_expired(self._endpoints, self._checker, self._signed)
                if expired is not None:
                    return expired
            self._stop_if_late()
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, patience.pause_s_max)

    async def _found_after_all(self) -> FinalOutcome | None:
        """Return the transaction's final outcome if any node has its receipt, else None."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._endpoints.patience.answer_s):
                for endpoint in self._endpoints.ordered():
                    with contextlib.suppress(Silent, WalletError):
                        found = await find_receipt(
                            self._endpoints, self._checker, endpoint, self._signed
                        )
                        if found is not None and is_final(found):
                            return found
        return None

    async def _ask(self, endpoint: Endpoint) -> Outcome | None:
        """Make one attempt at one node, in a merged request if possible."""
        if self._merger is None or self._tracker.doubted:
            return await self._ask_alone(endpoint)
        attempt = Attempt(endpoint, self._signed, self._wait, partial(self._attempt_s, endpoint))
        keeps_id = self._keeps_request_id or self._asked > 0
        result = await self._merger.submit(attempt, request_ids.current() if keeps_id else "")
        if result.request_id:
            request_ids.adopt(result.request_id)
        self._tracker.sent |= result.sent
        if result.resend:
            return await self._ask_alone(endpoint)
        self._asked += 1
        self._last_silence = result.silence or self._last_silence
        self._reached_anybody |= not result.silence
        return self._unless_held(result.outcome)

    def _unless_held(self, outcome: Outcome | None) -> Outcome | None:
        """Return the outcome, or None if it is interim and the caller waits for the final one."""
        if isinstance(outcome, Interim) and self._until_final:
            self._tracker.waits = outcome
            return None
        return outcome

    async def _ask_alone(self, endpoint: Endpoint) -> Outcome | None:
        began_s = self._endpoints.asked(endpoint, self._wait)
        try:
            async with self._endpoints.connection(endpoint, self._attempt_s(endpoint)):
                began_s = self._endpoints.asked(endpoint, self._wait)
                if self._tracker.doubted:
                    async with self._endpoints.fresh_connection(endpoint) as way:
                        answer = await self._submit(way, self._attempt_s(endpoint))
                else:
                    answer = await self._submit(endpoint, self._attempt_s(endpoint))
        except Silent as silent:
            self._endpoints.silent(endpoint, silent)
            self._last_silence = str(silent)
            self._tracker.sent |= silent.sent
            return None
        finally:
            self._asked += 1
        outcome = self._heard(endpoint, answer)
        # Refusals are fast, so they do not count towards the node's latency.
        if self._tracker.sent:
            self._endpoints.took(endpoint, self._wait, began_s, done=outcome is not None)
        return outcome

    async def _submit(self, endpoint: Endpoint, attempt_s: float) -> HttpAnswer:
        body = msgspec.json.encode(
            {
                "transactions": [self._signed.raw.hex()],
                "wait": self._wait,
                "timeout_ms": min(ATTEMPT_MS_MAX, int(attempt_s * 1_000)),
            }
        )
        timeout_s = attempt_s + self._endpoints.patience.answer_s
        return await self._endpoints.exchange(
            endpoint, "POST", "/v1/transactions", body=body, timeout_s=timeout_s
        )

    def _heard(self, endpoint: Endpoint, answer: HttpAnswer) -> Outcome | None:
        self._reached_anybody = True
        try:
            return self._hear(endpoint, answer)
        except Untrusted as untrusted:
            self._tracker.sent = True  # A malicious node may have forwarded the bytes.
            self._tracker.distrust = untrusted
            self._endpoints.failed(endpoint, untrusted.message, self._endpoints.patience.rest_s_max)
            return None

    def _hear(self, endpoint: Endpoint, answer: HttpAnswer) -> Outcome | None:
        """Process one node's response to a submission. Return the outcome if the response proves
        one, or None to keep trying.

        Raise the refusal error once f+1 validators have refused the transaction. Raise `Untrusted`
        if the response fails verification.
        """
        try:
            results = read_json(answer, SubmitAnswer).results
        except (NotAccepted, Denied) as why:
            self._hear_refusal(endpoint, answer.key, why, answer.retry_after_s)
            return None
        except Archived:
            self._tracker.sent = (
                True  # This node has pruned the transaction's block; other nodes may still have it.
            )
            self._endpoints.well(endpoint)
            return None
        except Untrusted:
            raise
        except (
            WalletError
            # For example HTTP 500 or 503: the node received the transaction but cannot report its
            # state.
        ) as trouble:
            self._tracker.sent = True
            self._endpoints.failed(endpoint, trouble.message, answer.retry_after_s)
            return None
        if len(results) != 1:
            raise Untrusted(f"{endpoint.name} returned {len(results)} results for one transaction")
        (result,) = results
        if result.state == "refused":
            code = result.reason or ""
            refusal = self._checker.refusal(endpoint.name, code, result.detail)
            self._hear_refusal(endpoint, answer.key, refusal, None)
            return None
        self._tracker.sent = True
        outcome = self._outcome(endpoint, result)
        self._endpoints.well(endpoint)
        return self._unless_held(outcome) if RANK[result.state] >= RANK[self._wait] else None

    def _outcome(self, endpoint: Endpoint, result: SubmitResult) -> Outcome:
        """Verify a node's submission result and convert it to an outcome."""
        if result.state in ("waiting", "final"):
            return self._checker.receipt_document(endpoint.name, result.receipt, self._signed)
        if result.state == "accepted":
            return self._checker.accepted(endpoint.name, result, self._signed)
        return Received(self._signed.reference, endpoint.name)

    def _hear_refusal(
        self, endpoint: Endpoint, key: bytes, why: NotAccepted | Denied, retry_after_s: float | None
    ) -> None:
        if isinstance(why, NotAccepted) and why.retryable:
            self._tracker.full = why
            self._endpoints.failed(endpoint, why.message, retry_after_s)
            return
        self._endpoints.well(endpoint)
        confirmed_error = self._tracker.refused(key, why)
        if confirmed_error is not None:
            raise confirmed_error

    def _attempt_s(self, endpoint: Endpoint) -> float:
        attempt_s = self._endpoints.chance_s(endpoint, self._wait, self._asked)
        if self._give_up_s is None:
            return attempt_s
        left_s = self._give_up_s - (time.monotonic() - self._began_s)
        return max(0.0, min(attempt_s, left_s))

    def _stop_if_over(self) -> None:
        patience = self._endpoints.patience
        passed_s = time.monotonic() - self._began_s
        if self._endpoints.closed:
            raise self._tracker.closing_error("the wallet was closed")
        if self._give_up_s is not None and passed_s >= self._give_up_s:
            raise self._tracker.closing_error(f"timed out after {passed_s:.1f} s")
        if (
            not self._reached_anybody
            and not self._tracker.sent
            and passed_s >= patience.unreachable_s
        ):
            raise self._tracker.closing_error(self._last_silence)

    def _stop_if_late(self) -> None:
        """Stop retrying and raise an error if the transaction's deadline and a grace period have
        both passed. No node accepts the transaction any longer.

        The grace period is `Timeouts.after_deadline_s`.
        """
        after_ms = self._endpoints.patience.after_deadline_s * 1_000
        if self._now_ms() > self._signed.valid_until_ms + after_ms:
            raise self._tracker.closing_error(
                "the transaction's deadline has passed, but no node has proven its outcome"
            )


def marked_if_earlier(outcome: T, height_before: int) -> T:
    """Flag an outcome as the result of an earlier submission if its block already existed when the
    current call started.
    """
    height = outcome.height if isinstance(outcome, Proven) else None
    return outcome if height is None or height > height_before else before(outcome)


async def prove_expired(
    endpoints: Endpoints, checker: Checker, signed: Signed
) -> FinalOutcome | None:
    """Determine the final outcome of a transaction whose deadline has passed, or return None if
    that is not possible yet.

    The outcome comes from its receipt, or is `Expired` if f+1 validators report that they have
    none. Each validator must first show a certified block later than the deadline. By then an
    honest validator has the transaction if it was ever ordered.
    """
    # Keyed by TLS key, because one validator may have two addresses.
    without: dict[bytes, tuple[str, int, int]] = {}
    waits = False
    for endpoint in endpoints.ordered():
        try:
            async with endpoints.fresh_connection(endpoint) as way:
                answer = await endpoints.call(
                    way, "GET", f"/v1/accounts/{signed.reference.account.hex()}"
                )
                header = checker.account(
                    answer.node, read_json(answer, AccountAnswer), signed.reference.account
                ).header
                if header.time_ms <= signed.valid_until_ms:
                    continue
                found = await find_receipt(endpoints, checker, way, signed)
        except Silent as silent:
            endpoints.silent(endpoint, silent)
            continue
        except WalletError as error:
            endpoints.failed(endpoint, str(error))
            continue
        if found is not None and is_final(found):
            return found
        waits |= found is not None
        if checker.is_member(answer.key) and way.keys == {answer.key}:
            without[answer.key] = (answer.node, header.time_ms, header.height)
    if waits:
        return None  # It was ordered in time, so the deadline no longer applies.
    if len(without) <= checker.members.faults:
        # `Wallet.resolve` can get a proof from any single node once the expiry window closes.
        return None
    time_ms, height = min((time_ms, height) for _, time_ms, height in without.values())
    evidence = DeadlineEvidence(
        time_ms, height, tuple(sorted(name for name, _, _ in without.values()))
    )
    return Expired(signed.reference, None, evidence)


async def find_receipt(
    endpoints: Endpoints, checker: Checker, endpoint: Endpoint, signed: Signed
) -> ReceiptOutcome | None:
    """Fetch and verify one node's receipt for the transaction. Return None if it has none; raise
    `Silent` or `WalletError` on failure.
    """
    reference = signed.reference
    for query in (f"body_id={reference.body_id.hex()}", f"digest={reference.digest.hex()}"):
        path = receipt_path(reference, signed.valid_until_ms)
        answer = await endpoints.call(endpoint, "GET", f"{path}&{query}")
        try:
            document = read_json(answer, dict)
        except NotFound:
            continue
        return checker.receipt_document(endpoint.name, document, signed)
    return None


def receipt_path(reference: Reference, valid_until_ms: int) -> str:
    """Return the URL path for fetching a transaction's receipt.

    The path includes the transaction's deadline, so that a node that does not know the transaction
    can tell whether it could be in a pruned block.
    """
    account, id_ = reference.account.hex(), reference.id.hex()
    return f"/v1/receipts/{account}/{id_}?valid_until_ms={valid_until_ms}"
