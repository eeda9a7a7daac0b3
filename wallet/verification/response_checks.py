"""Verifies a node's responses against the genesis document and converts them to outcomes.

This module decides whether a receipt belongs to the wallet's transaction. A malicious validator can
sign the same digest with its own key, and the receipt for those bytes reports WRONG_KEYS under that
digest. The signed bytes are therefore compared, and different bytes count only if the account's
keys signed them. The cryptographic checks are in `network.proofs.verifier`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from msgspec.structs import replace

from tallystick.network.proofs.admissions import list_known_banks
from tallystick.network.proofs.aml_findings import matches_commitment
from tallystick.network.proofs.control_proofs import (
    ProvenControls,
    SignedControls,
    controls_from_bytes,
    extract_controls,
    verify_controls_proof,
)
from tallystick.network.proofs.control_records import ControlsRecord
from tallystick.network.proofs.cosignatures import check_cosignature
from tallystick.network.proofs.id_statements import SignedResponse
from tallystick.network.proofs.json_format import (
    block_proof_from_document,
    from_document,
    receipt_from_document,
    state_proof_from_document,
)
from tallystick.network.proofs.merkle import compute_root_from_path, leaf_hash
from tallystick.network.proofs.non_inclusion import (
    ABSENCE_PROOF,
    SIGNED_ABSENCE_PROOF,
    AbsenceProof,
    NonInclusionProof,
    SignedAbsenceProof,
    SignedNonInclusionProof,
    check_non_inclusion_proof,
)
from tallystick.network.proofs.outcome_checks import resolves_pending_payment
from tallystick.network.proofs.receipt_batches import (
    PAYMENT_PROOFS,
    build_standalone_block_proof,
    unpack_receipts,
)
from tallystick.network.proofs.receipts import (
    BUNDLE,
    OUTCOME,
    BlockProof,
    Bundle,
    BundleItem,
    Receipt,
    Receipt2,
    build_receipt,
)
from tallystick.network.proofs.signed_reads import SignedStatements
from tallystick.network.proofs.state_records import (
    ProvenRecord,
    SignedRecord,
    check_record,
    record_from_bytes,
)
from tallystick.network.proofs.statement_file import ProvenStatement, statement_from_bytes
from tallystick.network.proofs.statement_verifier import check_statement
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import Verdict, require_proof
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.blocks import Header
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import AccountId, BodyId, NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import BY_CODE, RejectReason, reason_from_number
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.vote_signing import batch_digest, build_batch_ack_message
from tallystick.wallet.core import account_record
from tallystick.wallet.core.account_record import AccountRecord, account_key
from tallystick.wallet.core.outcomes import (
    Accepted,
    Expired,
    ReceiptOutcome,
    Reference,
)
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Denied, NotAccepted, Untrusted, from_problem
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.transport.responses import AccountAnswer, SignedAccountResponse, SubmitResult
from tallystick.wallet.verification.epoch_download import EpochFetcher
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt

T = TypeVar("T")

_UNAUTHORISED = (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)


@dataclass(frozen=True, slots=True)
class CheckedAccount:
    """An account record together with the certified block header that proves it."""

    record: AccountRecord
    header: Header
    unconfirmed: tuple[ProvenRecord, ...] = ()
    """A signed record that `cosigners.collect_record_cosignatures` must accept before `record`
    is trusted.
    """


class Checker:
    """Verifies node responses for one network. The last block proof is cached, so receipts from the
    same block verify it only once.
    """

    def __init__(self, genesis: Genesis, nodes: Endpoints | None = None) -> None:
        """Create a checker that fetches missing validator set changes from `nodes`."""
        self.genesis = genesis
        self.banks = list_known_banks(genesis)
        """The founding banks, and the admitted banks that have been verified so far."""
        self._verifier = Verifier(genesis)
        self.epochs = EpochFetcher(self._verifier, nodes)
        self.run = self.epochs.run_check
        """Calls a function that verifies proofs, and fetches the validator sets that it lacks."""
        self._exponents = {asset.code: asset.exponent for asset in genesis.assets}
        self.height = 0
        """The highest block height that any response has proven."""
        self.time_ms = 0
        """The timestamp of that block, which is the ledger's time."""
        self._member_pins = {member.tls_key_hash for member in genesis.members}

    def is_member(self, pin: bytes) -> bool:
        """Return whether a pinned TLS key belongs to a validator of the latest verified epoch."""
        newest = self._verifier.newest_members
        if newest.epoch == 0:
            return pin in self._member_pins
        return any(pin == member.tls_key_hash for member in newest.members)

    @property
    def members(self) -> MemberSet:
        """The validator set of the latest epoch seen in a receipt or certified header."""
        return MemberSet.of(self._verifier.newest_members, self.genesis.engine)

    def verify_signed_response(self, response: SignedResponse, query: bytes) -> bool:
        """Verify a validator's response to `query`, or raise `Refused`. Return False if it is from
        an earlier epoch, whose keys may have leaked. Call this through `run`.
        """
        epoch, members = response.signature.epoch, self.members
        if epoch < members.epoch:
            return False
        if epoch > members.epoch:
            self._verifier.missing_epoch = epoch
        response.verify(query, self._verifier.chain, self.genesis.lane, members)
        return True

    def refusal(self, node: str, code: str, detail: str) -> NotAccepted | Denied:
        """Convert a node's refusal to accept a transaction to an SDK error. Raise `Untrusted` if
        the node gave an invalid reason code, such as one that only executing the transaction can
        produce.
        """
        reason = BY_CODE.get(code)
        # Both the nodes and the ledger check the payer's keys, so these codes can also occur before
        # ordering.
        is_refusal = reason is not None and (not reason.on_ledger or reason in _UNAUTHORISED)
        error = from_problem(code, detail) if is_refusal else None
        if not isinstance(error, NotAccepted | Denied):
            raise Untrusted(
                f"{node} refused to accept the transaction, but its reason code {code!r} is "
                "not one that a node may return at submission"
            )
        return error

    def receipt_document(self, node: str, document: object, signed: Signed) -> ReceiptOutcome:
        """Verify a node's receipt for the signed transaction and return its outcome, or raise
        `Untrusted`.
        """
        if document is None:
            raise Untrusted(f"{node} reported a final outcome without a receipt")
        receipt = _parse_or_raise(node, "receipt", lambda: receipt_from_document(document))
        self._require_verified(node, self._verifier.receipt(receipt))
        return self._outcome_for_transaction(node, receipt, signed)

    def receipt_of_id(
        self, node: str, document: object, account: bytes, id_: bytes, digest: bytes | None
    ) -> ReceiptOutcome:
        """Verify a receipt for (account, id) and return its outcome, for callers that no longer
        have the signed bytes. `digest` is None if unknown.
        """
        receipt = _parse_or_raise(node, "receipt", lambda: receipt_from_document(document))
        self._require_verified(node, self._verifier.receipt(receipt))
        outcome = receipt.outcome
        if (outcome.account, outcome.id) != (account, id_):
            raise Untrusted(f"{node} returned the receipt of another transaction")
        if digest is not None and outcome.digest != digest:
            raise Untrusted(
                f"{node} returned the receipt of a transaction with the same id but another digest"
            )
        reason = reason_from_number(outcome.reason)
        # Anyone can submit bytes with a wrong signature, and the payer's real transaction may still
        # settle.
        if reason in _UNAUTHORISED or (digest is None and reason is RejectReason.ID_TAKEN):
            raise Untrusted(
                f"{node} returned a receipt that does not prove this payment's outcome: it is "
                "for a rejected transaction that did not consume the id (the payment's "
                "idempotency key)"
            )
        return outcome_from_receipt(receipt, self._exponents)

    def taker_of_id(
        self, node: str, document: object, account: bytes, id_: bytes
    ) -> ReceiptOutcome | None:
        """Verify the receipt of the transaction that used an account's payment id, and return its
        outcome.

        Return None if the receipt's transaction did not use up the id, because it was unauthorised
        or was itself rejected as a duplicate.
        """
        receipt = _parse_or_raise(node, "receipt", lambda: receipt_from_document(document))
        if reason_from_number(receipt.outcome.reason) in (*_UNAUTHORISED, RejectReason.ID_TAKEN):
            return None
        return self.receipt_of_id(node, document, account, id_, None)

    def receipt_of_place(self, node: str, document: object) -> ReceiptOutcome:
        """Verify a receipt and return its outcome, without checking which transaction it belongs
        to. The caller must check that.
        """
        receipt = _parse_or_raise(node, "receipt", lambda: receipt_from_document(document))
        self._require_verified(node, self._verifier.receipt(receipt))
        return outcome_from_receipt(receipt, self._exponents)

    def payments(self, node: str, data: bytes) -> list[ReceiptOutcome]:
        """Decode and verify a batch of payment proofs, and return each payment's outcome. Raise
        `Untrusted` if verification fails.
        """
        proofs = _parse_or_raise(node, "proofs", lambda: PAYMENT_PROOFS.decode(data))
        outcomes = []
        for receipt in _parse_or_raise(
            node, "proofs", lambda: [*unpack_receipts(proofs, self._verifier)]
        ):
            self._require_verified(node, self._verifier.receipt(receipt))
            outcomes.append(outcome_from_receipt(receipt, self._exponents))
        return outcomes

    def blocks(self, node: str, data: bytes) -> list[BlockProof]:
        """Decode a batch of payment proofs, verify that each block in it is final, and return the
        blocks. Raise `Untrusted` if verification fails.
        """
        proofs = _parse_or_raise(node, "proofs", lambda: PAYMENT_PROOFS.decode(data))
        attach_steps = partial(build_standalone_block_proof, proofs, verifier=self._verifier)
        block_proofs = _parse_or_raise(node, "proofs", lambda: [*map(attach_steps, proofs.blocks)])
        for block in block_proofs:
            self._require_verified(node, self._verifier.block(block))
        return block_proofs

    def parse_non_inclusion_proof(self, node: str, document: object) -> AbsenceProof:
        """Parse a node's non-inclusion proof and verify only its block, or raise `Untrusted`."""
        parse: Callable[[], AbsenceProof] = (
            partial(from_document, SignedAbsenceProof, SIGNED_ABSENCE_PROOF, document)
            if isinstance(document, dict) and "signatures" in document
            else partial(from_document, AbsenceProof, ABSENCE_PROOF, document)
        )
        proof = _parse_or_raise(node, "absence", parse)
        self._require_verified(node, self._verifier.block(proof.block))
        return proof

    def absence(
        self, node: str, document: object, transaction: Transaction, ours: Reference
    ) -> Expired:
        """Verify a non-inclusion proof for the transaction and return `Expired`, or raise
        `Untrusted`. `document` is the node's JSON, or the result of `parse_non_inclusion_proof`.
        """
        proof = (
            document
            if isinstance(document, AbsenceProof)
            else self.parse_non_inclusion_proof(node, document)
        )
        unsigned_bytes = encode(replace(transaction, witnesses=()))
        absence = (
            SignedNonInclusionProof(2, unsigned_bytes, ours.digest, proof)
            if isinstance(proof, SignedAbsenceProof)
            else NonInclusionProof(1, unsigned_bytes, ours.digest, proof)
        )
        self._require_verified(node, check_non_inclusion_proof(self._verifier, absence))
        return Expired(
            ours,
            receipt=None,
            evidence=None,
            findings=(),
            absence=absence,
            exponents=self._exponents,
        )

    def accepted(self, node: str, result: SubmitResult, signed: Signed) -> Accepted:
        """Verify a node's claim that f+1 validators have stored the transaction, by checking their
        signatures on a batch that contains it. Raise `Untrusted` if verification fails.
        """
        siblings = [BodyId(bytes.fromhex(sibling)) for sibling in result.siblings]
        batch = bytes.fromhex(result.batch or "")
        if signed.reference.body_id not in siblings or batch_digest(siblings) != batch:
            raise Untrusted(
                f"{node} reported the transaction as accepted, but the batch of transactions "
                "that it returned as evidence does not contain it"
            )
        message = build_batch_ack_message(self._verifier.chain, self.genesis.lane, batch)
        holders = set()
        members = self.members
        for holder in result.holders:
            key = members.vote_keys.get(NodeId(holder.node))
            if key is None or not verify_vote(key, message, bytes.fromhex(holder.signature)):
                self._verifier.missing_epoch = members.epoch + 1  # the key may be a newer one
                raise Untrusted(
                    f"{node} reported the transaction as accepted, but the signature of "
                    f"validator {holder.node} is invalid"
                )
            holders.add(holder.node)
        if len(holders) <= members.faults:
            raise Untrusted(
                f"{node} reported the transaction as accepted with {len(holders)} validator "
                "signatures; at least f+1 are required"
            )
        return Accepted(signed.reference, tuple(sorted(holders)))

    def account(
        self, node: str, answer: AccountAnswer | SignedAccountResponse, account: AccountId
    ) -> CheckedAccount:
        """Verify an account proof and return the account's record, or raise `Untrusted`."""
        key = account_key(account)
        if isinstance(answer, SignedAccountResponse):
            signed_record = self.record(node, bytes(answer.record), key)
            decode_record = partial(
                account_record.decode_account_record, signed_record.value or b""
            )
            contents = _parse_or_raise(node, "account record", decode_record)
            return CheckedAccount(contents, signed_record.block.header, (signed_record,))
        proof = answer.proof
        if proof.key != key.hex() or proof.value is None:
            raise Untrusted(f"{node} did not return a proof of the requested account's record")
        value = bytes.fromhex(proof.value)
        blind = bytes.fromhex(proof.blind)
        state = _parse_or_raise(node, "state proof", lambda: state_proof_from_document(proof.state))
        block = _parse_or_raise(node, "block proof", lambda: block_proof_from_document(proof.block))
        if len(blind) != 32:
            raise Untrusted(
                f"{node} returned a malformed account proof: its blinding value (salt) has "
                f"{len(blind)} bytes instead of 32"
            )
        self._require_verified(node, self._verifier.record(key, value, blind, state, block))
        record = _parse_or_raise(
            node, "account record", lambda: account_record.decode_account_record(value)
        )
        return CheckedAccount(record, block.header)

    def record(self, node: str, data: bytes, key: bytes) -> ProvenRecord:
        """Verify and return the state record at `key`, or the proof that it does not exist. Raise
        `Untrusted` if verification fails.

        Of a signed record, only the block is verified. Pass it to
        `cosigners.collect_record_cosignatures`.
        """
        record = _parse_or_raise(node, "record", lambda: record_from_bytes(data))
        if record.key != key:
            raise Untrusted(f"{node} returned a proof for another record than the one requested")
        self._verify_record(node, record)
        return record

    def _verify_record(self, node: str, record: ProvenRecord) -> None:
        if isinstance(record, SignedRecord):
            self._require_verified(node, self._verifier.block(record.block))
        else:
            self._require_verified(node, check_record(self._verifier, record))

    def verify_statements(
        self, node: str, block: BlockProof, signed: SignedStatements
    ) -> tuple[int, int]:
        """Verify one validator's statements about a verified block, and return the signer and its
        epoch. Raise `Untrusted` if a signature is invalid.
        """
        verifier = self._verifier
        try:
            members = verifier.verify_signer_set(block, signed.epoch_step)
            signers = {signature.signer for signature in signed.signatures}
            require_proof(
                len(signers) == 1 and len(signed.signatures) == len(signed.statements),
                "each statement must have the signature of the same validator",
            )
            for signature, statement in zip(signed.signatures, signed.statements, strict=True):
                check_cosignature(signature, statement, verifier.chain, self.genesis.lane, members)
        except Refused as error:
            raise Untrusted(f"{node} returned an invalid signature: {error.detail}") from None
        return signers.pop(), members.epoch

    def verify_controls(
        self, node: str, data: bytes, account: AccountId
    ) -> tuple[ProvenControls, ControlsRecord, ControlsRecord | None]:
        """Verify and return the controls of an account and its customer, or raise `Untrusted`.

        Signed records still need `cosigners.collect_record_cosignatures`.
        """
        proof = _parse_or_raise(node, "proof of controls", lambda: controls_from_bytes(data))
        record = _parse_or_raise(
            node,
            "account record",
            lambda: account_record.decode_account_record(proof.account.value or b""),
        )
        self._verify_record(node, proof.account)
        check = (
            partial(extract_controls, proof, account, record.participant)
            if isinstance(proof, SignedControls)
            else partial(verify_controls_proof, self._verifier, proof, account, record.participant)
        )
        return proof, *_parse_or_raise(node, "proof of controls", check)

    def statement(self, node: str, data: bytes, account: AccountId) -> ProvenStatement:
        """Decode an account statement with proofs, verify it and return it. Raise `Untrusted` if it
        is invalid or belongs to another account.
        """
        statement = _parse_or_raise(node, "statement", lambda: statement_from_bytes(data))
        if statement.account != account:
            raise Untrusted(f"{node} returned the statement of another account")
        self._require_verified(node, check_statement(self._verifier, statement))
        return statement

    def bundle(self, node: str, raw: bytes) -> Bundle:
        """Decode a bundle of receipts that share one block, and verify that block's proof. Raise
        `Untrusted` if verification fails.

        Each receipt must still be verified with `bundle_item`.
        """
        bundle = _parse_or_raise(node, "bundle", lambda: BUNDLE.decode(raw))
        self._require_verified(node, self._verifier.block(bundle.block))
        return bundle

    def bundle_item(
        self, node: str, bundle: Bundle, item: BundleItem, signed: Signed
    ) -> ReceiptOutcome:
        """Verify one transaction's receipt from a bundle of receipts that share a block, and return
        its outcome. The block must already be verified.

        This is cheaper than verifying a full receipt. The wallet already has the signed bytes, so
        it skips the signature and digest, and checks only that the block ordered them and that the
        quorum signed this outcome.
        """
        outcome = item.outcome
        header = bundle.block.header
        result = bundle.block.result
        reference = signed.reference
        if (
            outcome.body_id != reference.body_id
            or outcome.digest != reference.digest
            or outcome.account != reference.account
            or outcome.id != reference.id
        ):
            raise Untrusted(f"{node} returned the receipt of another transaction")
        # A held payment was ordered in an earlier block. This block refers to it only in the
        # outcome.
        transactions_root: bytes | None = header.tx_root
        if item.transaction_path or not resolves_pending_payment(outcome):
            transactions_root = compute_root_from_path(
                reference.body_id, outcome.index, item.transaction_path
            )
        outcomes_root = compute_root_from_path(
            leaf_hash(OUTCOME.encode(outcome)), outcome.index, item.outcome_path
        )
        if (transactions_root, outcomes_root) != (header.tx_root, result.receipts_root):
            raise Untrusted(
                f"{node} returned a receipt whose Merkle paths do not match the block's roots"
            )
        if (outcome.height, outcome.lane) != (header.height, header.lane):
            raise Untrusted(
                f"{node} returned an inconsistent receipt: the transaction outcome and the "
                "block header have different heights or lanes (consensus groups)"
            )
        receipt = build_receipt(signed.raw, bundle.block, item)
        if (
            isinstance(receipt, Receipt2)
            and receipt.findings is not None
            and not matches_commitment(receipt.findings, receipt.outcome.findings_hash)
        ):
            raise Untrusted(
                f"{node} returned anti-money-laundering findings that do not match the receipt's "
                "hash of them"
            )
        return outcome_from_receipt(receipt, self._exponents)

    def _outcome_for_transaction(
        self, node: str, receipt: Receipt, signed_transaction: Signed
    ) -> ReceiptOutcome:
        """Check that a verified receipt belongs to the transaction, and return its outcome."""
        outcome = receipt.outcome
        reference = signed_transaction.reference
        if (
            outcome.digest != reference.digest
            or outcome.account != reference.account
            or outcome.id != reference.id
        ):
            raise Untrusted(f"{node} returned the receipt of another transaction")
        is_other_body = receipt.transaction != signed_transaction.raw
        if is_other_body and reason_from_number(outcome.reason) in _UNAUTHORISED:
            raise Untrusted(
                f"{node} returned a receipt that does not prove this transaction's outcome: it "
                "is for a rejected copy that was signed with another key"
            )
        return outcome_from_receipt(receipt, self._exponents)

    def _require_verified(self, node: str, verdict: Verdict) -> None:
        if verdict.failed is not None:
            check = verdict.failed
            raise Untrusted(
                f"{node} returned a proof that failed verification ({check.name}): {check.sentence}"
            )
        if verdict.height is not None and verdict.height > self.height:
            self.height, self.time_ms = verdict.height, verdict.time_ms or self.time_ms


def _parse_or_raise(node: str, label: str, parse: Callable[[], T]) -> T:
    try:
        return parse()
    except Refused as error:
        raise Untrusted(f"{node} returned a malformed {label}: {error.detail}") from None
