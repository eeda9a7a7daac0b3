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

ORDERED_S: Final = 2.0
"""Maximum time that a payment waits for its score to become final, which usually takes one
block.
"""
LEFT_MIN_S: Final = 0.5
"""Minimum part of the client's timeout that is left for the payment after scoring time is
deducted.
"""
BATCH_MAX: Final = 40
"""Maximum payments batched into one score request. The service can score this many within the
deadline.
"""
ANSWER_BYTES_MAX: Final = 2**20
_WORDS_MAX: Final = 200
_TIMED_OUT: Final = "the request timed out"
_NOT_SCREENED: Final = (
    "the network's rules need a result from the holder of the `screening` role: set "
    "screening_service to that service's URL"
)
_SECONDS: Final = (0.001, 0.002, 0.003, 0.005, 0.0075, 0.01, 0.015, 0.02, 0.03, 0.04, 0.05)

_Refusals: TypeAlias = dict[bytes, Answer]
"""The results of the payments that must not be submitted, by encoded payment."""

log = structlog.get_logger("scores")


class _Attested(NamedTuple):
    """What came of querying one service about a batch of payments."""

    attesters: list[bytes]
    """The signing account of each attestation that became final."""
    fault: str
    refused: _Refusals


class Rules(Protocol):
    """The ledger's rules on which payments need a fraud score and who may sign it."""

    def wanted(self, bodies: Sequence[bytes], bank: ParticipantId | None) -> dict[bytes, int]:
        """Return the transactions that need a fraud score, each with the number of milliseconds to
        wait for it.

        `bank` is None if the client may act for any bank.
        """

    def required(self, payments: Sequence[bytes]) -> tuple[int, ...]:
        """Return the indexes of the payments that are held or rejected without an assessment."""

    def speaker(self) -> bytes | None:
        """Return the id of the account that is authorized to sign fraud scores, or None if there is
        none.
        """

    def screener(self) -> bytes | None:
        """Return the network's screening service if a bank's result cannot replace its own."""

    def select_for_screening(self, payments: Sequence[bytes]) -> list[bytes]:
        """Return the payments to which one of the network's screening rules applies."""

    def assesses(self) -> bool:
        """Return whether the ledger accepts assessments, and not only scores."""

    def may_assess(self, account: bytes) -> bool:
        """Return whether an account is authorized to sign assessments."""


class ScoredSubmitter:
    """Wraps the node's transaction submitter, so that payments get a fraud score before they are
    submitted.
    """

    def __init__(
        self,
        node: Submitter,
        service: str,
        rules: Rules,
        now_ms: Callable[[], int],
        registry: CollectorRegistry,
        screening_service: str = "",
    ) -> None:
        """Create the submitter. `service` is the fraud service's URL, such as
        http://127.0.0.1:7692, and `screening_service` is that of the network's screening service.
        Either can be empty.
        """
        self._node = node
        self._url = service and service.rstrip("/") + PATH
        self._screening_url = screening_service and screening_service.rstrip("/") + PATH
        self._rules = rules
        self._now_ms = now_ms
        asked = Counter(
            "tallystick_scores",
            "Payments that required a fraud score, by result.",
            ["result"],
            registry=registry,
        )
        self._scored, self._missing = asked.labels("scored"), asked.labels("missing")
        self._waited = Histogram(
            "tallystick_score_wait_seconds",
            "Seconds that the node waited for the fraud service.",
            buckets=_SECONDS,
            registry=registry,
        )
        self._session: aiohttp.ClientSession | None = None
        self._fault = ""
        self._gathering: dict[int, tuple[dict[bytes, None], asyncio.Task[_Refusals]]] = {}
        """The batches that have not started yet and their tasks, by time to wait in ms. Payments
        with different times are never batched, so a short one cannot cost another its attestation.
        """
        self._rounds: set[asyncio.Task[_Refusals]] = set()

    @property
    def has_room(self) -> bool:
        return self._node.has_room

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
            began_s = time.monotonic()
            rounds = [
                self._round_with(
                    [raw for raw, each in payments.items() if each == wait_ms], wait_ms
                )
                for wait_ms in set(payments.values())
            ]
            await asyncio.wait(rounds)  # a cancelled request leaves the shared tasks running
            timeout_s = max(timeout_s - (time.monotonic() - began_s), min(timeout_s, LEFT_MIN_S))
            refused = {raw: answer for each in rounds for raw, answer in each.result().items()}
            if refused:
                rest = [raw for raw in bodies if raw not in refused]
                answers = iter(
                    await self._node.submit(rest, wait, participant, timeout_s) if rest else ()
                )
                return tuple(refused[raw] if raw in refused else next(answers) for raw in bodies)
        return await self._node.submit(bodies, wait, participant, timeout_s)

    def _round_with(self, payments: Sequence[bytes], wait_ms: int) -> asyncio.Task[_Refusals]:
        """Add payments to the current scoring batch and return its task. Payments that arrive in
        the same event loop iteration share a batch, so batches grow with load.
        """
        found = self._gathering.get(wait_ms)
        if found is None or len(found[0]) + len(payments) > BATCH_MAX:
            batch: dict[bytes, None] = {}
            task = asyncio.create_task(self._score(batch, wait_ms))
            found = self._gathering[wait_ms] = batch, task
            self._rounds.add(task)
            task.add_done_callback(self._rounds.discard)
        found[0].update(dict.fromkeys(payments))
        return found[1]

    async def close(self) -> None:
        await asyncio.gather(*self._rounds)
        if self._session is not None:
            await self._session.close()

    async def _score(self, payments: dict[bytes, None], wait_ms: int) -> _Refusals:
        """Fetch and submit scores for `payments`, update the metrics, and log each new reason for
        missing scores. Return the payments that are refused together with their assessments.
        """
        if wait_ms in self._gathering and self._gathering[wait_ms][0] is payments:
            del self._gathering[wait_ms]
        screener = self._rules.screener() if self._rules.assesses() else None
        screened = [] if screener is None else self._rules.select_for_screening(list(payments))
        own, network = await asyncio.gather(
            self._attest(self._url, list(payments), wait_ms),
            self._attest(self._screening_url, screened, wait_ms),
        )
        missing = len(payments) - len(own.attesters) if self._url else 0
        unscreened = len(screened) - sum(
            attester == screener for attester in (*own.attesters, *network.attesters)
        )
        service, fault = self._url, own.fault
        if unscreened > 0 and not fault:
            service, fault = self._screening_url, network.fault or _NOT_SCREENED
        missing = max(missing, unscreened)
        self._scored.inc((len(payments) if self._url else len(screened)) - missing)
        self._missing.inc(missing)
        if fault and fault != self._fault:
            log.warning("no scores", service=service, why=fault)
        self._fault = fault
        return own.refused | network.refused

    async def _attest(self, url: str, payments: list[bytes], wait_ms: int) -> _Attested:
        """Fetch one service's attestations and order them. Do nothing if `url` is empty."""
        if not (url and payments):
            return _Attested([], "", {})
        try:
            said, missed = await self._collect(url, payments, wait_ms)
            answers, fault = await self._ordered(said)
            final = (
                raw for raw, answer in zip(said, answers, strict=False) if answer.state == "final"
            )
            attesters: list[bytes] = [TRANSACTION.decode(raw).account for raw in final]
            return _Attested(attesters, fault or missed, _too_early(payments, said, answers))
        except Exception as error:  # noqa: BLE001  # whatever it is, it must not reach the payment
            return _Attested([], str(error) or _TIMED_OUT, {})

    async def _collect(
        self, url: str, payments: list[bytes], wait_ms: int
    ) -> tuple[list[bytes], str]:
        """Return the service's attestations, and the reason if a request failed.

        A missing assessment can reject a payment, so a large submission is assessed in consecutive
        requests that each get `wait_ms`. The first failure ends them.
        """
        assess, said = self._rules.assesses(), list[bytes]()
        size = BATCH_MAX if assess else len(payments)
        for at in range(0, len(payments), size):
            try:
                said += await self._said(url, payments[at : at + size], wait_ms, assess)
            except (TimeoutError, aiohttp.ClientError, OperationalError) as error:
                return said, str(error) or _TIMED_OUT
        return said, ""

    async def _said(
        self, url: str, payments: list[bytes], wait_ms: int, assess: bool
    ) -> list[bytes]:
        """Fetch signed attestations from the fraud service within `wait_ms`."""
        required = self._rules.required(payments) if assess else ()
        question, began_s = Question(self._now_ms(), payments, assess, required), time.monotonic()
        try:
            async with asyncio.timeout(wait_ms / 1000):
                return (await self._asked(url, msgspec.msgpack.encode(question)))[: len(payments)]
        finally:
            self._waited.observe(time.monotonic() - began_s)

    async def _ordered(self, said: Sequence[bytes]) -> tuple[Sequence[Answer], str]:
        """Submit the fraud service's signed scores to the ledger. Return their results, and the
        reason for the first failure.
        """
        # These bypass the per-bank submission check, so accept only authorized attestations.
        for each in map(TRANSACTION.decode, said):
            if fault := self._attestation_fault(each):
                return (), fault
        answers = await self._node.submit(said, Wait.FINAL, None, ORDERED_S) if said else ()
        others = [each.reason for each in answers if each.state != "final"]
        if not others:
            return answers, ""
        why = f"refused: {others[0].code}" if others[0] else f"not ordered within {ORDERED_S:g} s"
        return answers, f"a signed score was {why}"

    def _attestation_fault(self, said: Transaction) -> str:
        """Return why the ledger would not accept a transaction of the service, or nothing."""
        subject, rules = said.subject if isinstance(said, Attest) else None, self._rules
        lacks = f"the service's account {said.account.hex()} does not have the role"
        if subject == Subject.SCORE:
            return "" if said.account == rules.speaker() else f"{lacks} `score`"
        if subject == Subject.ASSESSMENT and rules.assesses():
            return (
                ""
                if rules.may_assess(said.account)
                else f"{lacks} `attester`, `score` or `screening`"
            )
        return "the service returned a transaction that is not a score or an assessment"

    async def _asked(self, url: str, body: bytes) -> list[bytes]:
        if self._session is None:
            self._session = aiohttp.ClientSession()
        async with self._session.post(url, data=body, allow_redirects=False) as response:
            answer = bytearray()
            while more := await response.content.read(ANSWER_BYTES_MAX - len(answer)):
                answer += more
        if response.status != HTTPStatus.OK:
            words = answer[:_WORDS_MAX].decode(errors="replace")
            raise OperationalError(f"the fraud service responded with {response.status}: {words}")
        return msgspec.msgpack.decode(answer, type=list[bytes])


def _too_early(
    payments: Sequence[bytes], said: Sequence[bytes], answers: Sequence[Answer]
) -> _Refusals:
    """Return the payments with the same deadline as an attestation that was refused because its
    deadline is too far in the future.

    Such a deadline can come within range a moment later. A payer who timed a submission for that
    moment would otherwise have the payment ordered without its assessment.
    """
    by_deadline = {
        TRANSACTION.decode(raw).valid_until_ms: answer
        for raw, answer in zip(said, answers, strict=False)  # no answers if nothing was submitted
        if answer.reason is RejectReason.TOO_FAR_DEADLINE
    }
    if not by_deadline:
        return {}
    return {
        raw: replace(answer, body_id=body_id(raw))
        for raw in payments
        if (answer := by_deadline.get(TRANSACTION.decode(raw).valid_until_ms)) is not None
    }


def scored_submitter(
    service: str,
    node: Submitter,
    rules: Rules,
    now_ms: Callable[[], int],
    registry: CollectorRegistry,
    screening_service: str = "",
) -> ScoredSubmitter | None:
    """Wrap `node` in a `ScoredSubmitter`, or return None if neither service is configured."""
    if not (service or screening_service):
        return None
    return ScoredSubmitter(node, service, rules, now_ms, registry, screening_service)
