"""Requests a fraud score for a payment from the bank's fraud service before the node submits the
payment to consensus.

Only payments that can be held for review are scored (AML rule R28). The service returns a signed
attestation, which is ordered before the payment. If the service is down, slow or returns invalid
data, the payment proceeds without a score and the ledger's rule (`contracts.fraud_score`) decides
the outcome. Scores are computed by `services.fraud`.
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final, Protocol

import aiohttp
import msgspec
import structlog
from prometheus_client import CollectorRegistry, Counter, Histogram

from tallystick.contracts.aml.active_limits import active_rules
from tallystick.network.proofs.governance_records import ROLE, RULES_KEY, SERVICES, role_key
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.score_request import PATH, Question
from tallystick.network.wire.transactions import Attest, Payment, Subject
from tallystick.network.wire.transactions.codec import NUMBER_OF, TRANSACTION, begins_with
from tallystick.node.api.ports import AccountView, Ledger, Submitter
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
_SECONDS: Final = (0.001, 0.002, 0.003, 0.005, 0.0075, 0.01, 0.015, 0.02, 0.03, 0.04, 0.05)

log = structlog.get_logger("scores")


class Rules(Protocol):
    """The ledger's rules on which payments need a fraud score and who may sign it."""

    def wanted(self, bodies: Sequence[bytes], bank: ParticipantId | None) -> dict[bytes, int]:
        """Return the transactions that need a fraud score, each with the number of milliseconds to
        wait for it.

        `bank` is None if the client may act for any bank.
        """

    def speaker(self) -> bytes | None:
        """Return the id of the account that is authorized to sign fraud scores, or None if there is
        none.
        """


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
    ) -> None:
        """Create the submitter. `service` is the fraud service's URL, such as
        http://127.0.0.1:7692.
        """
        self._node = node
        self._url = service.rstrip("/") + PATH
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
        self._gathered: dict[bytes, int] = {}
        self._round: asyncio.Task[None] | None = None
        """The task that will score `_gathered`. None once it has started, so that later payments
        begin a new batch.
        """
        self._rounds: set[asyncio.Task[None]] = set()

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
            await asyncio.shield(self._round_with(payments))
            timeout_s = max(timeout_s - (time.monotonic() - began_s), min(timeout_s, LEFT_MIN_S))
        return await self._node.submit(bodies, wait, participant, timeout_s)

    def _round_with(self, payments: Mapping[bytes, int]) -> asyncio.Task[None]:
        """Add payments to the current scoring batch and return its task. Payments that arrive in
        the same event loop iteration share a batch, so batches grow with load.
        """
        if self._round is None or len(self._gathered) + len(payments) > BATCH_MAX:
            self._gathered = {}
            self._round = asyncio.create_task(self._score(self._gathered))
            self._rounds.add(self._round)
            self._round.add_done_callback(self._rounds.discard)
        self._gathered |= payments
        return self._round

    async def close(self) -> None:
        await asyncio.gather(*self._rounds)
        if self._session is not None:
            await self._session.close()

    async def _score(self, payments: Mapping[bytes, int]) -> None:
        """Fetch and submit scores for `payments`, update the metrics, and log each new reason for
        missing scores.
        """
        if payments is self._gathered:
            self._round = None
        try:
            scored, fault = await self._ordered(await self._said(payments))
        except Exception as error:  # noqa: BLE001  # whatever it is, it must not reach the payment
            scored, fault = 0, str(error) or "the request timed out"
        self._scored.inc(scored)
        self._missing.inc(len(payments) - scored)
        if fault and fault != self._fault:
            log.warning("no scores", service=self._url, why=fault)
        self._fault = fault

    async def _said(self, payments: Mapping[bytes, int]) -> list[bytes]:
        """Fetch signed scores from the fraud service, within the shortest timeout of the
        payments.
        """
        question, began_s = Question(self._now_ms(), list(payments)), time.monotonic()
        try:
            async with asyncio.timeout(min(payments.values()) / 1000):
                return (await self._asked(msgspec.msgpack.encode(question)))[: len(payments)]
        finally:
            self._waited.observe(time.monotonic() - began_s)

    async def _ordered(self, said: Sequence[bytes]) -> tuple[int, str]:
        """Submit the fraud service's signed scores to the ledger. Return how many became final, and
        the reason for the first failure.
        """
        speaker = self._rules.speaker()
        # These bypass the per-bank submission check, so accept only scores from the authorized
        # account.
        for each in map(TRANSACTION.decode, said):
            if not isinstance(each, Attest) or each.subject != Subject.SCORE:
                return 0, "the service returned a transaction that is not a score"
            if each.account != speaker:
                return (
                    0,
                    f"the service's account {each.account.hex()} does not have the role `score`",
                )
        answers = await self._node.submit(said, Wait.FINAL, None, ORDERED_S) if said else ()
        others = [each.reason for each in answers if each.state != "final"]
        if not others:
            return len(answers), ""
        why = f"refused: {others[0].code}" if others[0] else f"not ordered within {ORDERED_S:g} s"
        return len(answers) - len(others), f"a signed score was {why}"

    async def _asked(self, body: bytes) -> list[bytes]:
        if self._session is None:
            self._session = aiohttp.ClientSession()
        async with self._session.post(self._url, data=body, allow_redirects=False) as response:
            answer = bytearray()
            while more := await response.content.read(ANSWER_BYTES_MAX - len(answer)):
                answer += more
        if response.status != HTTPStatus.OK:
            words = answer[:_WORDS_MAX].decode(errors="replace")
            raise OperationalError(f"the fraud service responded with {response.status}: {words}")
        return msgspec.msgpack.decode(answer, type=list[bytes])


class ScoredPayments:
    """Determines which payments need a fraud score, from the ledger's AML rules for the payer's
    account tier.

    Implements `Rules`. The rules are cached until the next block.
    """

    def __init__(self, reader: Callable[[], Ledger], digest: Callable[[Payment], bytes]) -> None:
        self._reader, self._digest = reader, digest
        self._height = 0  # genesis requires no scores, and no block proves its rules
        self._within_ms: dict[tuple[str, int], int] = {}
        self._speaker: bytes | None = None

    def wanted(self, bodies: Sequence[bytes], bank: ParticipantId | None) -> dict[bytes, int]:
        """Return the payments that need a score, each with its scoring timeout in ms.

        Payments that the node would not order are skipped, because every score request affects the
        score of the payer's next payment.
        """
        payments = {raw: found for raw in bodies if (found := _payment_in(raw)) is not None}
        if not payments:
            return {}
        reader = self._reader()
        rules, wanted = self._rules(reader), {}
        for raw, payment in payments.items():
            payer = reader.account(payment.account) if rules else None
            if payer is None or bank not in (None, payer.participant):
                continue
            within_ms = rules.get((payment.asset, payer.tier))
            if within_ms and _has_payer_keys(payment, payer) and self._is_open(payment, reader):
                wanted[raw] = within_ms
        return wanted

    def speaker(self) -> bytes | None:
        """Return the id of the account that is authorized to sign fraud scores, or None if there is
        none.
        """
        self._rules(self._reader())
        return self._speaker

    def _is_open(self, payment: Payment, reader: Ledger) -> bool:
        """Return whether a payment can still be included in a block: it has not expired and is not
        already on the ledger.

        A different payment with the same id does not count, because an old id may have become free
        again.
        """
        if payment.valid_until_ms < reader.time_ms:
            return False
        taken = reader.locate(payment.account, payment.id)
        return taken is None or taken.digest != self._digest(payment)

    def _rules(self, reader: Ledger) -> Mapping[tuple[str, int], int]:
        """Return how many milliseconds to wait for a fraud score, for each asset and account tier
        that requires one.
        """
        if reader.height != self._height:
            rules, role = (reader.proven(key).value for key in (RULES_KEY, _ROLE_KEY))
            active = active_rules(rules, reader.height + 1)
            self._height = reader.height
            self._speaker = None if role is None else ROLE.decode(role).holder
            self._within_ms = {
                key: each.score.rule.within_ms for key, each in active.items() if each.score
            }
        return self._within_ms


def scored_submitter(
    service: str,
    node: Submitter,
    rules: Rules,
    now_ms: Callable[[], int],
    registry: CollectorRegistry,
) -> ScoredSubmitter | None:
    """Wrap `node` in a `ScoredSubmitter`, or return None if no fraud service is configured."""
    return ScoredSubmitter(node, service, rules, now_ms, registry) if service else None


_ROLE_KEY: Final = role_key(SERVICES[Subject.SCORE])
_PAYMENT: Final = NUMBER_OF[Payment]


def _payment_in(raw: bytes) -> Payment | None:
    """Decode a transaction if it is a `Payment`, the only type that gets a fraud score.

    Returns None for other transactions and for malformed bytes, which are refused elsewhere.
    """
    if begins_with(raw, _PAYMENT):
        with suppress(Refused):
            payment = TRANSACTION.decode(raw)
            return payment if isinstance(payment, Payment) else None
    return None


def _has_payer_keys(payment: Payment, payer: AccountView) -> bool:
    """Return whether a payment lists the payer's required signing keys. The slower signature
    verification is left to the fraud service.
    """
    keys = {each.key for each in payment.witnesses}
    return len(keys) == payer.threshold and keys.issubset(payer.keys)
