"""Sends one signed transaction to one node after another, always as the same bytes, until its outcome is final.

Decided here: whether an answer ends the search. A node that is silent, full or lying is passed over. A refusal counts once f+1 members
gave it, since one of them is honest. After its deadline a transaction counts as expired only on evidence. Not here: whether evidence
verifies (`verification.response_checks`), many transactions at once (`submission.bulk`).
"""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Literal, TypeAlias, TypeVar

import msgspec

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
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.request_ids import marked, request_id
from tallystick.wallet.transport.responses import (
    RANK,
    AccountAnswer,
    SubmitAnswer,
    SubmitResult,
    read_json,
)
from tallystick.wallet.verification.quorum import Voices
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")
Wait: TypeAlias = Literal["received", "accepted", "ordered", "final"]
"""How far a transaction has to get. Ordered: it has a receipt, and may wait for a person."""

ATTEMPT_MS_MAX = 60_000
"""What a node lets a client wait at most in one call."""

CHANGES_WITH_TIME = (
    RejectReason.TOO_FAR_DEADLINE,
    RejectReason.UNKNOWN_ACCOUNT,
    RejectReason.WRONG_KEYS,
    RejectReason.UNAUTHENTICATED,
    RejectReason.FORBIDDEN,
)
"""Refusals that may be wrong a moment earlier or later, when another node may have taken the same bytes: clocks differ, tokens expire, and
an honest node that is some blocks behind knows neither a new account nor an account's new keys."""


class Tracker:
    """What is known of one transaction while nodes are asked about it."""

    def __init__(self, checker: Checker, endpoints: Endpoints, signed: Signed) -> None:
        self.signed = signed
        self.sent = False
        """Our bytes may have reached a node that did not plainly refuse them."""
        self.full: NotAccepted | None = None
        self.distrust: WalletError | None = None
        self.late = False
        """A node says that the deadline has passed. A lying node can hold the bytes and submit them later, so its word is no proof:
        see `prove_expired`."""
        self.waits: Interim | None = None
        """The proof that it was ordered and waits for money or for a decision."""
        self._refusals: dict[bytes, NotAccepted | Denied] = {}
        self._voices = Voices(checker, endpoints)

    @property
    def doubted(self) -> bool:
        """Some members refused, too few to be believed: others have to be asked."""
        return bool(self._refusals)

    def refused(self, key: bytes, why: NotAccepted | Denied) -> WalletError | None:
        """Record a refusal that a retry would not change, by the node with this TLS key. Returns the error to raise once f+1 members
        refused, else None."""
        if why.reason is RejectReason.PAST_DEADLINE:
            self.sent = self.late = True
            return None
        self._refusals[key] = why
        if self._agree(lambda each: not self.sent or each.reason not in CHANGES_WITH_TIME):
            return why.about(self.signed.reference)
        if self._agree(lambda each: isinstance(each, Denied)):
            return self.closing_error(
                why.message
            )  # these nodes deny us access, so they cannot report the outcome
        return None

    def _agree(self, counts: Callable[[NotAccepted | Denied], bool]) -> bool:
        """Whether f+1 members gave a refusal for which `counts` is true, so that one of them is honest."""
        told = {key for key, why in self._refusals.items() if counts(why)}
        return self._voices.suffice(told)

    def closing_error(self, why: str) -> WalletError:
        """The error to raise when time is up."""
        reference = self.signed.reference
        if self.waits is not None:
            why = self.waits.sentence
        if self.sent:
            return OutcomeUnknown(f"No final answer: {why}", reference)
        for error in (*self._refusals.values(), self.full, self.distrust):
            if error is not None:
                return error.about(reference)
        return Unreachable(f"No node could be reached: {why}")


class Retrying:
    """Sends one transaction until its outcome is known. `give_up_s`: seconds from now after which to stop (None: only the deadline ends it).

    `sent_before`: an earlier call may have handed these bytes over. `height_before`: a block that was certified before this call.
    `fresh`: the bytes were signed for this call, so nobody else has them.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        signed: Signed,
        wait: Wait,
        give_up_s: float | None = None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        sent_before: bool = False,
        height_before: int = 0,
        fresh: bool = False,
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._signed = signed
        self._wait = "final" if wait == "ordered" else wait
        self._until_final = wait == "final"
        self._now_ms = now_ms
        self._began_s = time.monotonic()
        self._give_up_s = give_up_s
        self._tracker = Tracker(checker, endpoints, signed)
        self._tracker.sent = sent_before
        self._height_before = height_before
        self._fresh = fresh
        self._asked = 0
        self._reached_anybody = False
        self._last_silence = ""

    async def run(self) -> Outcome:
        """Returns an outcome that is at least as far as `wait` asks. Raises kinds of `WalletError`, see `errors`."""
        with request_id():
            return marked(await self._run())

    async def _run(self) -> Outcome:
        try:
            outcome = await self._until_known()
        except NotAccepted as refusal:
            if self._fresh:
                raise
            # No node takes it now, but an earlier call may have sent it, and then it may be in a block.
            found = await self._found_after_all()
            if found is None:
                raise refusal.of_this_request() from None
            outcome = found
        return told_of_before(outcome, self._height_before)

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
        """The final outcome of these bytes if a node has their receipt, else None."""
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
        began_s = self._endpoints.asked(endpoint, self._wait)
        try:
            async with self._endpoints.connection(endpoint, self._attempt_s(endpoint)):
                began_s = self._endpoints.asked(endpoint, self._wait)
                if self._tracker.doubted:
                    async with self._endpoints.anew(endpoint) as way:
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
        if self._tracker.sent:  # a refusal is quick, and says nothing about the node's pace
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
            self._tracker.sent = True  # a lying node may have passed the bytes on
            self._tracker.distrust = untrusted
            self._endpoints.failed(endpoint, untrusted.message, self._endpoints.patience.rest_s_max)
            return None

    def _hear(self, endpoint: Endpoint, answer: HttpAnswer) -> Outcome | None:
        """The outcome that an answer proves, None to go on asking. Raises a refusal once f+1 members gave it, or `Untrusted`."""
        try:
            results = read_json(answer, SubmitAnswer).results
        except (NotAccepted, Denied) as why:
            self._hear_refusal(endpoint, answer.key, why, answer.retry_after_s)
            return None
        except Archived:
            self._tracker.sent = (
                True  # ordered long ago, and pruned on this node: others may have the block
            )
            self._endpoints.well(endpoint)
            return None
        except Untrusted:
            raise
        except (
            WalletError
        ) as trouble:  # such as 500 and 503: the node had it, and cannot say what became of it
            self._tracker.sent = True
            self._endpoints.failed(endpoint, trouble.message, answer.retry_after_s)
            return None
        if len(results) != 1:
            raise Untrusted(f"{endpoint.name} gave {len(results)} results for one transaction")
        (result,) = results
        if result.state == "refused":
            code = result.reason or ""
            refusal = self._checker.refusal(endpoint.name, code, result.detail)
            self._hear_refusal(endpoint, answer.key, refusal, None)
            return None
        self._tracker.sent = True
        outcome = self._outcome(endpoint, result)
        self._endpoints.well(endpoint)
        if isinstance(outcome, Interim) and self._until_final:
            self._tracker.waits = outcome
            return None
        return outcome if RANK[result.state] >= RANK[self._wait] else None

    def _outcome(self, endpoint: Endpoint, result: SubmitResult) -> Outcome:
        """The result as an outcome whose evidence has been verified."""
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
        believed = self._tracker.refused(key, why)
        if believed is not None:
            raise believed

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
            raise self._tracker.closing_error(f"waited {passed_s:.1f} s")
        if (
            not self._reached_anybody
            and not self._tracker.sent
            and passed_s >= patience.unreachable_s
        ):
            raise self._tracker.closing_error(self._last_silence)

    def _stop_if_late(self) -> None:
        """Give up once the deadline lies `after_deadline_s` back: no node takes the bytes any more."""
        after_ms = self._endpoints.patience.after_deadline_s * 1_000
        if self._now_ms() > self._signed.valid_until_ms + after_ms:
            raise self._tracker.closing_error(
                "its deadline has passed, without proof of what became of it"
            )


def told_of_before(outcome: T, height_before: int) -> T:
    """The outcome, marked as an earlier one (`before`) if its block is older than the call."""
    height = outcome.height if isinstance(outcome, Proven) else None
    return outcome if height is None or height > height_before else before(outcome)


async def prove_expired(
    endpoints: Endpoints, checker: Checker, signed: Signed
) -> FinalOutcome | None:
    """The final outcome of a transaction whose deadline has passed: from its receipt, or `Expired` on the word of f+1 members. None if
    neither can be had.

    Each member first shows a certified block later than the deadline and is then asked for the transaction, which an honest member
    has by then if it was ordered.
    """
    without: dict[bytes, tuple[str, int, int]] = {}  # by key: two addresses are one member
    waits = False
    for endpoint in endpoints.ordered():
        try:
            async with endpoints.anew(endpoint) as way:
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
        return None  # it was ordered in time, so its deadline does not end it
    if len(without) <= checker.members.faults:
        return None  # `Wallet.resolve` has proof from any one node once the deadline's window is closed
    time_ms, height = min((time_ms, height) for _, time_ms, height in without.values())
    evidence = DeadlineEvidence(
        time_ms, height, tuple(sorted(name for name, _, _ in without.values()))
    )
    return Expired(signed.reference, None, evidence)


async def find_receipt(
    endpoints: Endpoints, checker: Checker, endpoint: Endpoint, signed: Signed
) -> ReceiptOutcome | None:
    """One node's receipt of this transaction, verified; None if the node has none. `Silent` or `WalletError`."""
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
    """The path of a receipt. With the deadline a node can tell whether a transaction that it lacks may have been in a pruned block."""
    account, id_ = reference.account.hex(), reference.id.hex()
    return f"/v1/receipts/{account}/{id_}?valid_until_ms={valid_until_ms}"
