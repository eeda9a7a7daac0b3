"""Fetches the payments that await an assessment from every validator, and returns the attestations.

Each validator has one long poll, which also delivers the results of the previous batch. A validator
that fails affects no other. A standby only tests its access. The node's side is
`node.api.assessment_exchange`.
"""

import asyncio
import math
import time
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

import msgspec
import structlog

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.score_request import EXCHANGE_PATH, BatchReply, Exchange, Question
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.requested_payments import choose_slice_size
from tallystick.services.fraud.score_requests import WAIT_SHARE, ScoreRequestHandler
from tallystick.services.fraud.validator_access import ValidatorAccess
from tallystick.services.sql.leases import LeaseLost
from tallystick.wallet.transport.endpoints import Endpoint, Silent
from tallystick.wallet.transport.responses import error_from_http_response

POLL_MS: Final = 1_000
"""Duration of a long poll. A node that shuts down waits this long for running requests."""
RESPONSE_TIMEOUT_S: Final = 4.0
RECONNECT_DELAY_S: Final = 0.5
"""Delay after a failure. It is shorter than the time that a restarted node waits for a service."""
RELOAD_INTERVAL_S: Final = 5.0
"""How often network.json and the token file are read again."""
BATCH_BUDGET_S_MAX: Final = 1.0
"""Time after which the rest of a batch is returned to the node, so that the first results are
ordered meanwhile.
"""
KEY_PROOF_VALIDITY_MS: Final = 600_000
"""How long a key proof is valid. It is renewed at half of this time."""
CLOCK_LEAD_MS_MAX: Final = 60_000
"""How far a validator's time may be ahead. A later time would prolong an assessment."""

_decode_question: Final = msgspec.msgpack.Decoder(Question).decode

log = structlog.get_logger("fraud")


class ValidatorPolling:
    """Serves all validators with one request handler."""

    def __init__(
        self,
        access: ValidatorAccess,
        handler: ScoreRequestHandler,
        attester: ScoreAttester,
        status: FraudServiceStatus,
        clock_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._access = access
        self._handler = handler
        self._attester = attester
        self._status = status
        self._clock_ms = clock_ms
        self._errors: dict[str, str] = {}
        self._key_proofs: dict[int | None, tuple[int, bytes]] = {}
        """By validator id: the time of signing, and the proof."""
        status.is_connecting = True

    async def run(self) -> None:
        """Serve the validators until cancelled, starting once the service has caught up."""
        while not self._status.is_caught_up:  # noqa: ASYNC110  # the status has no event
            await asyncio.sleep(0.05)
        await self._reload_files()
        while True:
            validators = self._access.validators
            self._status.validators = dict.fromkeys(validator.name for validator in validators)
            self._status.is_connecting = False
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(self._serve(validator)) for validator in validators]
                # Restart the tasks when a reload replaces the endpoints.
                endpoints = self._access.endpoints
                while self._access.endpoints is endpoints:
                    await asyncio.sleep(RELOAD_INTERVAL_S)
                    await self._reload_files()
                for task in tasks:
                    task.cancel()

    async def assess_batch(self, request: Question) -> BatchReply:
        """Assess a batch in slices, until its time is used up.

        A slice is always finished. A payment therefore never lacks a result because others came
        before it: the node offers the rest again. A payment that must wait for the books or for a
        new list is deferred, so the service stays in contact and other payments proceed.
        """
        budget_s = min(BATCH_BUDGET_S_MAX, WAIT_SHARE * request.wait_ms / 1_000)
        deadline_s = time.monotonic() + budget_s
        slice_size = choose_slice_size(budget_s)
        attestations: list[bytes] = []
        deferred: set[bytes] = set()
        failed: set[bytes] = set()
        processed_count = 0
        while processed_count < len(request.payments):
            start = processed_count
            processed_count = min(processed_count + slice_size, len(request.payments))
            now_ms = min(request.now_ms, self._clock_ms() + CLOCK_LEAD_MS_MAX)
            # The handler expects indexes relative to the slice.
            required_indexes = [index - start for index in request.required]
            credentials = {index - start: text for index, text in request.payee_credentials.items()}
            try:
                attestations += await self._handler.score_payments(
                    request.payments[start:processed_count],
                    now_ms,
                    required_indexes,
                    math.inf,  # this loop enforces the time budget
                    credentials,
                    deferred,
                    failed,
                )
                self._log_error("assessing payments", "")
            except LeaseLost:
                deferred.update(request.payments[start:processed_count])
            except (OperationalError, Refused) as error:
                failed.update(request.payments[start:processed_count])
                self._log_error("assessing payments", str(error))
            if time.monotonic() > deadline_s:
                break
        self._status.answered += len(attestations)
        deferred_indexes, failed_indexes = (
            tuple(index for index, raw in enumerate(request.payments) if raw in raws)
            for raws in (deferred, failed - deferred)
        )
        return BatchReply(
            request.batch, attestations, processed_count, deferred_indexes, failed_indexes
        )

    async def _serve(self, validator: Endpoint) -> None:
        """Poll one validator for batches until cancelled. Each poll carries the last reply."""
        reply = None
        while True:
            is_standby = self._status.is_standby
            may_wait = self._status.validators[validator.name] and not is_standby
            try:
                request = await self._exchange(
                    validator, reply, POLL_MS if may_wait else 0, is_standby
                )
            except (Silent, OperationalError) as error:
                self._status.validators[validator.name] = False
                self._log_error(validator.name, str(error))
                await asyncio.sleep(RECONNECT_DELAY_S)
                continue
            self._status.validators[validator.name] = True
            self._log_error(validator.name, "")
            reply = None if request is None or is_standby else await self.assess_batch(request)
            until_s = time.monotonic() + POLL_MS / 1_000
            while is_standby and self._status.is_standby and time.monotonic() < until_s:  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    async def _exchange(
        self, validator: Endpoint, reply: BatchReply | None, poll_ms: int, is_standby: bool
    ) -> Question | None:
        """Send a reply, and return the next batch, or None if none arrives within `poll_ms`."""
        key_proof = await self._get_key_proof(validator.entry.node)
        exchange = Exchange(key_proof, reply, poll_ms, self._status.term, is_standby)
        response = await self._access.endpoints.call(
            validator,
            "POST",
            EXCHANGE_PATH,
            body=msgspec.msgpack.encode(exchange),
            content_type="application/msgpack",
            timeout_s=poll_ms / 1_000 + RESPONSE_TIMEOUT_S,
        )
        if response.status == HTTPStatus.NO_CONTENT:
            return None
        if response.status != HTTPStatus.OK:
            raise OperationalError(error_from_http_response(response).message)
        try:
            return _decode_question(response.body)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise OperationalError(f"the response is malformed: {error}") from None

    async def _get_key_proof(self, validator_id: int | None) -> bytes:
        now_ms = self._clock_ms()
        signed_ms, proof = self._key_proofs.get(validator_id, (0, b""))
        if not proof or abs(now_ms - signed_ms) > KEY_PROOF_VALIDITY_MS // 2:
            proof = await self._attester.sign_key_proof(
                validator_id, now_ms + KEY_PROOF_VALIDITY_MS
            )
            self._key_proofs[validator_id] = now_ms, proof
        return proof

    async def _reload_files(self) -> None:
        error_message = ""
        try:
            await self._access.reload()
        except OperationalError as error:
            error_message = str(error)
        self._log_error("reading network.json and the token", error_message)

    def _log_error(self, subject: str, error: str) -> None:
        """Log an error unless it is the same as the subject's last. An empty one is a success."""
        if error and error != self._errors.get(subject):
            log.warning("payments are not assessed", at=subject, why=error)
        self._errors[subject] = error
