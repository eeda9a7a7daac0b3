"""Polls nodes for a transaction's receipt, or for proof that it was never ordered and never can be.

Once the expiry window of its deadline has closed, exactly one of the two exists. Both are verified,
so one honest node is sufficient. Until then, nodes may return "not found" for both. The caller must
still have the transaction itself.

`Checker` verifies the proofs, and `RetryingSubmission` submits transactions.
"""

import asyncio
import time

import msgspec
from msgspec.structs import replace

from tallystick.network.proofs.non_inclusion import (
    SignedAbsenceProof,
    build_non_inclusion_statement,
)
from tallystick.network.proofs.signed_reads import SignedStatements
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.core.outcomes import Expired, FinalOutcome, Interim, Reference
from tallystick.wallet.errors import (
    Archived,
    NotAccepted,
    NotFound,
    OutcomeUnknown,
    Untrusted,
    WalletError,
    build_used_id_error,
    is_used_id_error,
)
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.submission.retry import receipt_path
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import Ordered, read_json
from tallystick.wallet.verification.cosigners import collect_cosignatures
from tallystick.wallet.verification.response_checks import Checker


class OutcomePoller:
    """Polls for one transaction's final outcome for `timeout_s` seconds, or indefinitely if that is
    None.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        reader: Reader,
        transaction: Transaction,
        reference: Reference,
        timeout_s: float | None,
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._reader = reader
        self._transaction = transaction
        self._is_pruned = False
        self._nodes_with_old_use: set[str] = set()
        self._reference = reference
        self._deadline_s = None if timeout_s is None else time.monotonic() + timeout_s
        self._last_error = "no node responded"

    async def run(self) -> FinalOutcome:
        """Return the final outcome with its proof. Raise `OutcomeUnknown` on timeout."""
        pause_s = self._endpoints.patience.pause_s
        while True:
            for endpoint in self._endpoints.ordered():
                outcome = await self._query_node(endpoint)
                if outcome is not None:
                    return outcome
            if self._is_pruned:
                outcome = await self._fetch_archived_outcome()
                if outcome is not None:
                    return outcome
            quorum_size = min(self._checker.members.faults + 1, len(self._endpoints.all))
            if len(self._nodes_with_old_use) >= quorum_size:
                raise build_used_id_error(self._reference)
            if self._endpoints.closed:
                raise OutcomeUnknown(
                    "The transaction's outcome is not known yet: the wallet was closed",
                    self._reference,
                )
            remaining_s = None if self._deadline_s is None else self._deadline_s - time.monotonic()
            if remaining_s is not None and remaining_s <= 0:
                raise OutcomeUnknown(
                    f"The transaction's outcome is not known yet: {self._last_error}",
                    self._reference,
                )
            await asyncio.sleep(pause_s if remaining_s is None else min(pause_s, remaining_s))
            pause_s = min(2 * pause_s, self._endpoints.patience.pause_s_max)

    async def _fetch_archived_outcome(self) -> FinalOutcome | None:
        """Return the final outcome from the books service, or None if it has none."""
        reference = self._reference
        try:
            outcome = await self._reader.fetch_archived_outcome(
                reference.account, reference.id, reference.digest
            )
        except NotFound:
            return None
        return None if isinstance(outcome, Interim) else outcome

    async def _query_node(self, endpoint: Endpoint) -> FinalOutcome | None:
        """Return the verified outcome from one node, or None if it has no proof."""
        try:
            outcome = await self._fetch_receipt(endpoint, f"digest={self._reference.digest.hex()}")
            if outcome is not None:
                return outcome
            return await fetch_non_inclusion_proof(
                self._endpoints, self._checker, endpoint, self._transaction, self._reference
            )
        except _AlreadyOrdered as already_ordered:
            query = f"body_id={already_ordered.body_id}"
        except (Silent, WalletError) as error:
            self._record_error(endpoint, error)
            return None
        try:
            return await self._fetch_receipt(endpoint, query)
        except (Silent, WalletError) as error:
            self._record_error(endpoint, error)
            return None

    def _record_error(self, endpoint: Endpoint, error: Exception) -> None:
        self._last_error = str(error)
        self._is_pruned |= isinstance(error, Archived)
        if is_used_id_error(error):
            self._nodes_with_old_use.add(endpoint.name)
        if isinstance(error, NotFound | Archived):
            self._endpoints.well(endpoint)  # A negative response does not make the node unhealthy.
        elif isinstance(error, Silent):
            self._endpoints.silent(endpoint, error)
        else:
            self._endpoints.failed(endpoint, self._last_error)

    async def _fetch_receipt(self, endpoint: Endpoint, query: str) -> FinalOutcome | None:
        """Return a node's verified final outcome, or None. Raise `NotFound` if it is interim."""
        reference = self._reference
        path = receipt_path(reference, self._transaction.valid_until_ms)
        response = await self._endpoints.call(endpoint, "GET", f"{path}&{query}")
        try:
            document = read_json(response, dict)
        except NotFound:
            return None
        outcome = await self._checker.run(
            self._checker.receipt_of_id,
            endpoint.name,
            document,
            reference.account,
            reference.id,
            reference.digest,
        )
        if isinstance(outcome, Interim):
            raise NotFound(outcome.sentence)
        return outcome


class _AlreadyOrdered(Exception):
    """Raised when a node cannot give a non-inclusion proof because the transaction was ordered.
    Carries the hash of the ordered bytes, as reported by the node.
    """

    def __init__(self, body_id: str) -> None:
        super().__init__(body_id)
        self.body_id = body_id


async def fetch_non_inclusion_proof(
    endpoints: Endpoints,
    checker: Checker,
    endpoint: Endpoint,
    transaction: Transaction,
    reference: Reference,
) -> Expired:
    """Fetch and verify a node's proof that a transaction was never ordered and never can be.

    Raise `NotFound` if the proof is not available yet. It becomes available shortly after the
    transaction's deadline, when the node closes the expiry window that contains the deadline.
    """
    path = f"/v1/absences/{reference.account.hex()}/{reference.id.hex()}"
    query = f"digest={reference.digest.hex()}&valid_until_ms={transaction.valid_until_ms}"
    path = f"{path}?{query}"
    response = await endpoints.call(endpoint, "GET", path)
    try:
        document = read_json(response, dict)
    except NotAccepted as error:
        if error.reason is RejectReason.ALREADY_ORDERED:
            raise _parse_already_ordered(response) from None
        raise
    proof = await checker.run(checker.parse_non_inclusion_proof, endpoint.name, document)
    if isinstance(proof, SignedAbsenceProof):
        statement = build_non_inclusion_statement(transaction, reference.digest)
        signed_statements = SignedStatements((statement,), proof.epoch_step, proof.signatures)
        (signatures,) = await collect_cosignatures(
            endpoints,
            checker,
            endpoint,
            response,
            path,
            proof.block,
            signed_statements,
            for_file=True,
        )
        proof = replace(proof, signatures=signatures)
    return await checker.run(checker.absence, endpoint.name, proof, transaction, reference)


def _parse_already_ordered(response: HttpAnswer) -> Exception:
    try:
        return _AlreadyOrdered(msgspec.json.decode(response.body, type=Ordered).body_id)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return Untrusted(f"{response.node} reported the transaction as ordered but gave no body id")
