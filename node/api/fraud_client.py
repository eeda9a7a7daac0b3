"""Requests scores, screening and monitoring results from the bank's fraud service before the node
submits payments to consensus.

The service returns signed attestations, which are ordered before the payments. If the service is
down, slow or returns invalid data, a payment proceeds without one, and rule R28 or its limit rows
decide the outcome. `assessment_rules` selects the payments, and `services.fraud` assesses them.

From protocol level 7, the network's screening rules need the result of the network's own service.
The node queries that service at the same time, with the same protocol.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple, Protocol, TypeAlias

import aiohttp
import msgspec
import structlog
from msgspec.structs import replace
from prometheus_client import CollectorRegistry, Counter, Histogram

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.score_request import PATH, Question
from tallystick.network.wire.transactions import Attest, Subject, Transaction
from tallystick.network.wire.transactions.codec import TRANSACTION, body_id
from tallystick.node.api.ports import Submitter
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait

ORDERING_TIMEOUT_S: Final = 2.0
"""Maximum time that a payment waits for its score to become final, which usually takes one
block.
"""
REMAINING_TIMEOUT_MIN_S: Final = 0.5
"""Minimum part of the client's timeout that is left for the payment after scoring time is
deducted.
"""
BATCH_MAX: Final = 40
"""Maximum payments batched into one score request. The service can score this many within the
deadline.
"""
RESPONSE_BYTES_MAX: Final = 2**20
_ERROR_BODY_BYTES_MAX: Final = 200
_TIMED_OUT: Final = "the request timed out"
_NOT_SCREENED: Final = (
    "the network's rules need a result from the holder of the `screening` role: set "
    "screening_service to that service's URL"
)
_WAIT_BUCKETS_S: Final = (0.001, 0.002, 0.003, 0.005, 0.0075, 0.01, 0.015, 0.02, 0.03, 0.04, 0.05)

_Refusals: TypeAlias = dict[bytes, Answer]
"""The results of the payments that must not be submitted, by encoded payment."""

log = structlog.get_logger("scores")


class _AttestationResult(NamedTuple):
    """What came of querying one service about a batch of payments."""

    attesters: list[bytes]
    """The signing account of each attestation that became final."""
    fault: str
    refused: _Refusals


class AssessmentRules(Protocol):
    """The ledger's rules on which payments need a fraud score and who may sign it."""

    def wanted(self, bodies: Sequence[bytes], bank: ParticipantId | None) -> dict[bytes, int]:
        """Return the transactions that need a fraud score, each with the number of milliseconds to
        wait for it.

        `bank` is None if the client may act for any bank.
        """

    def find_assessment_required(self, payments: Sequence[bytes]) -> tuple[int, ...]:
        """Return the indexes of the payments that are held or rejected without an assessment."""

    def speaker(self) -> bytes | None:
        """Return the id of the account that is authorized to sign fraud scores, or None if there is
        none.
        """

    def get_screener_account(self) -> bytes | None:
        """Return the network's screening service if a bank's result cannot replace its own."""

    def select_for_screening(self, payments: Sequence[bytes]) -> list[bytes]:
        """Return the payments to which one of the network's screening rules applies."""

    def assesses(self) -> bool:
        """Return whether the ledger accepts assessments, and not only scores."""

    def can_assess(self, account: bytes) -> bool:
        """Return whether an account is authorized to sign assessments."""


class ScoredSubmitter:
    """Wraps the node's transaction submitter, so that payments get a fraud score before they are
    submitted.
    """

    def __init__(
        self,
        node: Submitter,
        service_url: str,
        rules: AssessmentRules,
        now_ms: Callable[[], int],
        registry: CollectorRegistry,
        screening_service: str = "",
    ) -> None:
        """Create the submitter. `service_url` is the fraud service's URL, such as
        http://127.0.0.1:7692, and `screening_service` is that of the network's screening service.
        Either can be empty.
        """
        self._node = node
        self._url = service_url and service_url.rstrip("/") + PATH
        self._screening_url = screening_service and screening_service.rstrip("/") + PATH
        self._rules = rules
        self._now_ms = now_ms
        score_counter = Counter(
            "tallystick_scores",
            "Payments that required a fraud score, by result.",
            ["result"],
            registry=registry,
        )
        self._scored_counter, self._missing_counter = (
            score_counter.labels("scored"),
            score_counter.labels("missing"),
        )
        self._wait_histogram = Histogram(
            "tallystick_score_wait_seconds",
            "Seconds that the node waited for the fraud service.",
            buckets=_WAIT_BUCKETS_S,
            registry=registry,
        )
        self._session: aiohttp.ClientSession | None = None
        self._last_failure = ""
        self._open_batches: dict[int, tuple[dict[bytes, None], asyncio.Task[_Refusals]]] = {}
        """The batches that have not started yet and their tasks, by time to wait in ms. Payments
        with different times are never batched, so a short one cannot cost another its attestation.
        """
        self._batch_tasks: set[asyncio.Task[_Refusals]] = set()

    @property
    def has_capacity(self) -> bool:
        return self._node.has_capacity

    async def submit(
        self,
        bodies: Sequence[bytes],
        wait: Wait,
        participant: ParticipantId | None,
        timeout_s: float,
    ) -> tuple[Answer, ...]:
        """Get fraud scores for the payments that need one, then submit all transactions to the
        node.

        Arguments and results are as for `ports.Submitter`.
        """
        if payments := self._rules.wanted(bodies, participant):
            started_s = time.monotonic()
            tasks = [
                self._add_to_batch(
                    [
                        raw
                        for raw, payment_wait_ms in payments.items()
                        if payment_wait_ms == wait_ms
                    ],
                    wait_ms,
                )
                for wait_ms in set(payments.values())
            ]
            await asyncio.wait(tasks)  # a cancelled request leaves the shared tasks running
            timeout_s = max(
                timeout_s - (time.monotonic() - started_s), min(timeout_s, REMAINING_TIMEOUT_MIN_S)
            )
            refusals = {raw: answer for task in tasks for raw, answer in task.result().items()}
            if refusals:
                remaining = [raw for raw in bodies if raw not in refusals]
                answers = iter(
                    await self._node.submit(remaining, wait, participant, timeout_s)
                    if remaining
                    else ()
                )
                return tuple(refusals[raw] if raw in refusals else next(answers) for raw in bodies)
        return await self._node.submit(bodies, wait, participant, timeout_s)

    def _add_to_batch(self, payments: Sequence[bytes], wait_ms: int) -> asyncio.Task[_Refusals]:
        """Add payments to the current scoring batch and return its task. Payments that arrive in
        the same event loop iteration share a batch, so batches grow with load.
        """
        open_batch = self._open_batches.get(wait_ms)
        if open_batch is None or len(open_batch[0]) + len(payments) > BATCH_MAX:
            batch: dict[bytes, None] = {}
            task = asyncio.create_task(self._score_batch(batch, wait_ms))
            open_batch = self._open_batches[wait_ms] = batch, task
            self._batch_tasks.add(task)
            task.add_done_callback(self._batch_tasks.discard)
        open_batch[0].update(dict.fromkeys(payments))
        return open_batch[1]

    async def close(self) -> None:
        await asyncio.gather(*self._batch_tasks)
        if self._session is not None:
            await self._session.close()

    async def _score_batch(self, payments: dict[bytes, None], wait_ms: int) -> _Refusals:
        """Fetch and submit scores for `payments`, update the metrics, and log each new reason for
        missing scores. Return the payments that are refused together with their assessments.
        """
        if wait_ms in self._open_batches and self._open_batches[wait_ms][0] is payments:
            del self._open_batches[wait_ms]
        screener = self._rules.get_screener_account() if self._rules.assesses() else None
        screened = [] if screener is None else self._rules.select_for_screening(list(payments))
        bank_result, network_result = await asyncio.gather(
            self._fetch_and_submit_attestations(self._url, list(payments), wait_ms),
            self._fetch_and_submit_attestations(self._screening_url, screened, wait_ms),
        )
        missing = len(payments) - len(bank_result.attesters) if self._url else 0
        unscreened = len(screened) - sum(
            attester == screener for attester in (*bank_result.attesters, *network_result.attesters)
        )
        service_url, failure = self._url, bank_result.fault
        if unscreened > 0 and not failure:
            service_url, failure = self._screening_url, network_result.fault or _NOT_SCREENED
        missing = max(missing, unscreened)
        self._scored_counter.inc((len(payments) if self._url else len(screened)) - missing)
        self._missing_counter.inc(missing)
        if failure and failure != self._last_failure:
            log.warning("no scores", service=service_url, why=failure)
        self._last_failure = failure
        return bank_result.refused | network_result.refused

    async def _fetch_and_submit_attestations(
        self, url: str, payments: list[bytes], wait_ms: int
    ) -> _AttestationResult:
        """Fetch one service's attestations and order them. Do nothing if `url` is empty."""
        if not (url and payments):
            return _AttestationResult([], "", {})
        try:
            attestations, fetch_failure = await self._collect_attestations(url, payments, wait_ms)
            answers, failure = await self._submit_attestations(attestations)
            final_attestations = (
                raw
                for raw, answer in zip(attestations, answers, strict=False)
                if answer.state == "final"
            )
            attesters: list[bytes] = [TRANSACTION.decode(raw).account for raw in final_attestations]
            return _AttestationResult(
                attesters,
                failure or fetch_failure,
                _find_deadline_refusals(payments, attestations, answers),
            )
        except Exception as error:  # noqa: BLE001  # whatever it is, it must not reach the payment
            return _AttestationResult([], str(error) or _TIMED_OUT, {})

    async def _collect_attestations(
        self, url: str, payments: list[bytes], wait_ms: int
    ) -> tuple[list[bytes], str]:
        """Return the service's attestations, and the reason if a request failed.

        A missing assessment can reject a payment, so a large submission is assessed in consecutive
        requests that each get `wait_ms`. The first failure ends them.
        """
        assess, attestations = self._rules.assesses(), list[bytes]()
        batch_size = BATCH_MAX if assess else len(payments)
        for start in range(0, len(payments), batch_size):
            try:
                attestations += await self._request_attestations(
                    url, payments[start : start + batch_size], wait_ms, assess
                )
            except (TimeoutError, aiohttp.ClientError, OperationalError) as error:
                return attestations, str(error) or _TIMED_OUT
        return attestations, ""

    async def _request_attestations(
        self, url: str, payments: list[bytes], wait_ms: int, assess: bool
    ) -> list[bytes]:
        """Fetch signed attestations from the fraud service within `wait_ms`."""
        required_indexes = self._rules.find_assessment_required(payments) if assess else ()
        request, started_s = (
            Question(self._now_ms(), payments, assess, required_indexes),
            time.monotonic(),
        )
        try:
            async with asyncio.timeout(wait_ms / 1000):
                return (await self._post_request(url, msgspec.msgpack.encode(request)))[
                    : len(payments)
                ]
        finally:
            self._wait_histogram.observe(time.monotonic() - started_s)

    async def _submit_attestations(
        self, attestations: Sequence[bytes]
    ) -> tuple[Sequence[Answer], str]:
        """Submit the fraud service's signed scores to the ledger. Return their results, and the
        reason for the first failure.
        """
        # These bypass the per-bank submission check, so accept only authorized attestations.
        for attestation in map(TRANSACTION.decode, attestations):
            if failure := self._find_attestation_error(attestation):
                return (), failure
        answers = (
            await self._node.submit(attestations, Wait.FINAL, None, ORDERING_TIMEOUT_S)
            if attestations
            else ()
        )
        reasons = [answer.reason for answer in answers if answer.state != "final"]
        if not reasons:
            return answers, ""
        description = (
            f"refused: {reasons[0].code}"
            if reasons[0]
            else f"not ordered within {ORDERING_TIMEOUT_S:g} s"
        )
        return answers, f"a signed score was {description}"

    def _find_attestation_error(self, transaction: Transaction) -> str:
        """Return why the ledger would not accept a transaction of the service, or nothing."""
        subject, rules = (
            transaction.subject if isinstance(transaction, Attest) else None,
            self._rules,
        )
        missing_role_text = (
            f"the service's account {transaction.account.hex()} does not have the role"
        )
        if subject == Subject.SCORE:
            return "" if transaction.account == rules.speaker() else f"{missing_role_text} `score`"
        if subject == Subject.ASSESSMENT and rules.assesses():
            return (
                ""
                if rules.can_assess(transaction.account)
                else f"{missing_role_text} `attester`, `score` or `screening`"
            )
        return "the service returned a transaction that is not a score or an assessment"

    async def _post_request(self, url: str, body: bytes) -> list[bytes]:
        if self._session is None:
            self._session = aiohttp.ClientSession()
        async with self._session.post(url, data=body, allow_redirects=False) as response:
            content = bytearray()
            while chunk := await response.content.read(RESPONSE_BYTES_MAX - len(content)):
                content += chunk
        if response.status != HTTPStatus.OK:
            error_text = content[:_ERROR_BODY_BYTES_MAX].decode(errors="replace")
            raise OperationalError(
                f"the fraud service responded with {response.status}: {error_text}"
            )
        return msgspec.msgpack.decode(content, type=list[bytes])


def _find_deadline_refusals(
    payments: Sequence[bytes], attestations: Sequence[bytes], answers: Sequence[Answer]
) -> _Refusals:
    """Return the payments with the same deadline as an attestation that was refused because its
    deadline is too far in the future.

    Such a deadline can come within range a moment later. A payer who timed a submission for that
    moment would otherwise have the payment ordered without its assessment.
    """
    by_deadline = {
        TRANSACTION.decode(raw).valid_until_ms: answer
        for raw, answer in zip(
            attestations, answers, strict=False
        )  # no answers if nothing was submitted
        if answer.reason is RejectReason.TOO_FAR_DEADLINE
    }
    if not by_deadline:
        return {}
    return {
        raw: replace(answer, body_id=body_id(raw))
        for raw in payments
        if (answer := by_deadline.get(TRANSACTION.decode(raw).valid_until_ms)) is not None
    }


def create_scored_submitter(
    service_url: str,
    node: Submitter,
    rules: AssessmentRules,
    now_ms: Callable[[], int],
    registry: CollectorRegistry,
    screening_service: str = "",
) -> ScoredSubmitter | None:
    """Wrap `node` in a `ScoredSubmitter`, or return None if neither service is configured."""
    if not (service_url or screening_service):
        return None
    return ScoredSubmitter(node, service_url, rules, now_ms, registry, screening_service)
