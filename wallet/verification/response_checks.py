"""Turns a node's answers into outcomes, after verifying each against the genesis document.

Decided here: which receipt is about *our* transaction. A hostile member can sign our digest with its own key, and the receipt of
those bytes says WRONG_KEYS for the same digest. So the bytes are compared, and other bytes count only if the account's keys
signed them. Not here: the checks themselves (`network.proofs.verifier`).
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from msgspec.structs import replace

from tallystick.network.proofs.aml_findings import Unit, fits
from tallystick.network.proofs.json_format import (
    block_from_document,
    from_document,
    receipt_from_document,
    state_from_document,
)
from tallystick.network.proofs.merkle import leaf_hash, root_of_path
from tallystick.network.proofs.non_inclusion import (
    ABSENCE_PROOF,
    Absence,
    AbsenceProof,
    check_absence,
)
from tallystick.network.proofs.outcome_checks import ended_later
from tallystick.network.proofs.receipt_batches import PAYMENT_PROOFS, receipts_in, whole
from tallystick.network.proofs.receipts import (
    BUNDLE,
    OUTCOME,
    BlockProof,
    Bundle,
    BundleItem,
    Receipt,
    Receipt2,
    Status,
    receipt_of,
)
from tallystick.network.proofs.receipts import Finding as WireFinding
from tallystick.network.proofs.receipts import Outcome as WireOutcome
from tallystick.network.proofs.state_records import ProvenRecord, check_record, record_from_bytes
from tallystick.network.proofs.statement_file import ProvenStatement, statement_from_bytes
from tallystick.network.proofs.statement_verifier import check_statement
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import Verdict
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.blocks import Header
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import AccountId, BodyId, NodeId, PaymentId, TxDigest
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import BY_CODE, RejectReason, reason_of
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.vote_signing import batch_digest, held_message
from tallystick.wallet.core import account_record
from tallystick.wallet.core.account_record import AccountRecord, account_key
from tallystick.wallet.core.outcomes import (
    DECISIONS,
    Accepted,
    Expired,
    Interim,
    ReceiptOutcome,
    Reference,
    Rejected,
    RuleFinding,
    Settled,
)
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Denied, NotAccepted, Untrusted, from_problem
from tallystick.wallet.transport.responses import AccountAnswer, SubmitResult

T = TypeVar("T")

_UNAUTHORISED = (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)


@dataclass(frozen=True, slots=True)
class CheckedAccount:
    """An account's record, proven under a certified header."""

    record: AccountRecord
    header: Header


class Checker:
    """Verifies answers of one network. It caches the last block proof, so the receipts of one block verify it once."""

    def __init__(self, genesis: Genesis) -> None:
        self.genesis = genesis
        self._verifier = Verifier(genesis)
        self._exponents = {asset.code: asset.exponent for asset in genesis.assets}
        self.height = 0
        """The newest height that any answer has proven."""
        self.time_ms = 0
        """That block's time, which is the ledger's."""
        self._member_pins = {member.tls_key_hash for member in genesis.members}

    def is_member(self, pin: bytes) -> bool:
        """Whether an endpoint's pinned key belongs to a member, by the genesis document or by the latest epoch in a receipt."""
        later = self._verifier.newest.members
        return pin in self._member_pins or any(pin == member.tls_key_hash for member in later)

    @property
    def members(self) -> MemberSet:
        """The members of the latest epoch that a receipt or a certified header has shown."""
        return MemberSet.of(self._verifier.newest, self.genesis.engine)

    def refusal(self, node: str, code: str, detail: str) -> NotAccepted | Denied:
        """A node's refusal of one transaction as an error. `Untrusted` if nothing is refused before ordering with that code."""
        reason = BY_CODE.get(code)
        # Both nodes and the ledger check the payer's keys, so this code can also come before ordering.
        refuses = reason is not None and (not reason.on_ledger or reason in _UNAUTHORISED)
        error = from_problem(code, detail) if refuses else None
        if not isinstance(error, NotAccepted | Denied):
            raise Untrusted(f"{node} refused with {code!r}, which refuses nothing before ordering")
        return error

    def receipt_document(self, node: str, document: object, signed: Signed) -> ReceiptOutcome:
        """The outcome of our transaction by a node's receipt document, or `Untrusted`."""
        if document is None:
            raise Untrusted(f"{node} says final but gives no receipt")
        receipt = _read(node, "receipt", lambda: receipt_from_document(document))
        self._expect(node, self._verifier.receipt(receipt))
        return self._answering(node, receipt, signed)

    def receipt_of_id(
        self, node: str, document: object, account: bytes, id_: bytes, digest: bytes | None
    ) -> ReceiptOutcome:
        """The outcome under (account, id), for a caller who no longer has the bytes. `digest`: None if unknown."""
        receipt = _read(node, "receipt", lambda: receipt_from_document(document))
        self._expect(node, self._verifier.receipt(receipt))
        outcome = receipt.outcome
        if (outcome.account, outcome.id) != (account, id_):
            raise Untrusted(f"{node} gave the receipt of another transaction")
        if digest is not None and outcome.digest != digest:
            raise Untrusted(f"{node} gave the receipt of another digest")
        reason = reason_of(outcome.reason)
        # Anybody can send bytes with a wrong signature; the payer's own transaction may still settle.
        if reason in _UNAUTHORISED or (digest is None and reason is RejectReason.ID_TAKEN):
            raise Untrusted(f"{node} gave the receipt of a transaction that did not take the id")
        return outcome_of(receipt, self._exponents)

    def taker_of_id(
        self, node: str, document: object, account: bytes, id_: bytes
    ) -> ReceiptOutcome | None:
        """As `receipt_of_id`; None for the receipt of a transaction that left the id to another one."""
        receipt = _read(node, "receipt", lambda: receipt_from_document(document))
        if reason_of(receipt.outcome.reason) in (*_UNAUTHORISED, RejectReason.ID_TAKEN):
            return None
        return self.receipt_of_id(node, document, account, id_, None)

    def receipt_of_place(self, node: str, document: object) -> ReceiptOutcome:
        """The outcome that a receipt proves, whoever's it is; the caller compares what it says."""
        receipt = _read(node, "receipt", lambda: receipt_from_document(document))
        self._expect(node, self._verifier.receipt(receipt))
        return outcome_of(receipt, self._exponents)

    def payments(self, node: str, data: bytes) -> list[ReceiptOutcome]:
        """The outcomes that `PaymentProofs` prove, or `Untrusted`."""
        proofs = _read(node, "proofs", lambda: PAYMENT_PROOFS.decode(data))
        found = []
        for receipt in receipts_in(proofs):
            self._expect(node, self._verifier.receipt(receipt))
            found.append(outcome_of(receipt, self._exponents))
        return found

    def blocks(self, node: str, data: bytes) -> list[BlockProof]:
        """The certified blocks that `PaymentProofs` prove, or `Untrusted`."""
        proofs = _read(node, "proofs", lambda: PAYMENT_PROOFS.decode(data))
        found = [whole(proofs, block) for block in proofs.blocks]
        for block in found:
            self._expect(node, self._verifier.block(block))
        return found

    def absence(
        self, node: str, document: object, transaction: Transaction, ours: Reference
    ) -> Expired:
        """Proof that our transaction was never ordered, or `Untrusted`."""
        proof = _read(node, "absence", lambda: from_document(AbsenceProof, ABSENCE_PROOF, document))
        absence = Absence(1, encode(replace(transaction, witnesses=())), ours.digest, proof)
        self._expect(node, check_absence(self._verifier, absence))
        return Expired(ours, None, None, (), absence, self._exponents)

    def accepted(self, node: str, result: SubmitResult, signed: Signed) -> Accepted:
        """f+1 members' signatures over a batch that holds our transaction, or `Untrusted`."""
        siblings = [BodyId(bytes.fromhex(each)) for each in result.siblings]
        batch = bytes.fromhex(result.batch or "")
        if signed.reference.body_id not in siblings or batch_digest(siblings) != batch:
            raise Untrusted(
                f"{node} says accepted, but the batch is not one that holds the transaction"
            )
        message = held_message(self._verifier.chain, self.genesis.lane, batch)
        holders, members = set(), self.members
        for holder in result.holders:
            key = members.vote_keys.get(NodeId(holder.node))
            if key is None or not verify_vote(key, message, bytes.fromhex(holder.signature)):
                raise Untrusted(
                    f"{node} says accepted, but the signature of {holder.node} is not genuine"
                )
            holders.add(holder.node)
        if len(holders) <= members.faults:
            raise Untrusted(
                f"{node} says accepted with {len(holders)} holders; more than f are needed"
            )
        return Accepted(signed.reference, tuple(sorted(holders)))

    def account(self, node: str, answer: AccountAnswer, account: AccountId) -> CheckedAccount:
        """The proven record of `account`, or `Untrusted`."""
        proof = answer.proof
        key = account_key(account)
        if proof.key != key.hex() or proof.value is None:
            raise Untrusted(f"{node} gave the proof of another record")
        value, blind = bytes.fromhex(proof.value), bytes.fromhex(proof.blind)
        state = _read(node, "state proof", lambda: state_from_document(proof.state))
        block = _read(node, "block proof", lambda: block_from_document(proof.block))
        if len(blind) != 32:
            raise Untrusted(f"{node} gave a blind of {len(blind)} bytes")
        self._expect(node, self._verifier.record(key, value, blind, state, block))
        record = _read(node, "account record", lambda: account_record.read(value))
        return CheckedAccount(record, block.header)

    def record(self, node: str, data: bytes, key: bytes) -> ProvenRecord:
        """The record at `key` of the state, or the proof that there is none. `Untrusted` if it does not verify."""
        record = _read(node, "record", lambda: record_from_bytes(data))
        if record.key != key:
            raise Untrusted(f"{node} gave the proof of another record")
        self._expect(node, check_record(self._verifier, record))
        return record

    def statement(self, node: str, data: bytes, account: AccountId) -> ProvenStatement:
        """A statement of this account that proves itself, or `Untrusted`."""
        statement = _read(node, "statement", lambda: statement_from_bytes(data))
        if statement.account != account:
            raise Untrusted(f"{node} gave the statement of another account")
        self._expect(node, check_statement(self._verifier, statement))
        return statement

    def bundle(self, node: str, raw: bytes) -> Bundle:
        """A bundle whose block is verified; each item still has to be (`bundle_item`). `Untrusted` otherwise."""
        bundle = _read(node, "bundle", lambda: BUNDLE.decode(raw))
        self._expect(node, self._verifier.block(bundle.block))
        return bundle

    def bundle_item(
        self, node: str, bundle: Bundle, item: BundleItem, signed: Signed
    ) -> ReceiptOutcome:
        """One item of a checked bundle as the outcome of our transaction.

        Cheaper than a whole receipt's verification: the bytes are ours, so their signature and digest need no check, only
        that this block ordered them and that the quorum signed this outcome of them.
        """
        outcome, header, result = item.outcome, bundle.block.header, bundle.block.result
        ours = signed.reference
        if (outcome.body_id, outcome.digest, outcome.account, outcome.id) != (
            ours.body_id,
            ours.digest,
            ours.account,
            ours.id,
        ):
            raise Untrusted(f"{node} gave the receipt of another transaction")
        # Of a payment that waited, an earlier block ordered the bytes; this one names them in its outcome.
        ordered: bytes | None = header.tx_root
        if item.transaction_path or not ended_later(outcome):
            ordered = root_of_path(ours.body_id, outcome.index, item.transaction_path)
        executed = root_of_path(
            leaf_hash(OUTCOME.encode(outcome)), outcome.index, item.outcome_path
        )
        if (ordered, executed) != (header.tx_root, result.receipts_root):
            raise Untrusted(f"{node} gave a receipt whose paths do not lead to the block's roots")
        if (outcome.height, outcome.lane) != (header.height, header.lane):
            raise Untrusted(f"{node} gave a receipt of another height or lane")
        receipt = receipt_of(signed.raw, bundle.block, item)
        if (
            isinstance(receipt, Receipt2)
            and receipt.findings is not None
            and not fits(receipt.findings, receipt.outcome.findings_hash)
        ):
            raise Untrusted(f"{node} gave findings that the receipt does not commit to")
        return outcome_of(receipt, self._exponents)

    def _answering(self, node: str, receipt: Receipt, signed: Signed) -> ReceiptOutcome:
        outcome, ours = receipt.outcome, signed.reference
        if (outcome.digest, outcome.account, outcome.id) != (ours.digest, ours.account, ours.id):
            raise Untrusted(f"{node} gave the receipt of another transaction")
        other_body = receipt.transaction != signed.raw
        if other_body and reason_of(outcome.reason) in _UNAUTHORISED:
            raise Untrusted(f"{node} gave the receipt of a stranger's copy of the transaction")
        return outcome_of(receipt, self._exponents)

    def _expect(self, node: str, verdict: Verdict) -> None:
        if verdict.failed is not None:
            check = verdict.failed
            raise Untrusted(
                f"{node} gave evidence that does not verify ({check.name}): {check.sentence}"
            )
        if verdict.height is not None and verdict.height > self.height:
            self.height, self.time_ms = verdict.height, verdict.time_ms or self.time_ms


def outcome_of(receipt: Receipt, exponents: Mapping[str, int] | None = None) -> ReceiptOutcome:
    """The outcome that a *verified* receipt proves. `exponents`: decimal places by asset code; without them it names no payment."""
    wire = receipt.outcome
    reference = _reference(wire)
    findings = _findings(receipt)
    reason = reason_of(wire.reason)
    match wire.status, wire.final:
        case Status.SETTLED, True:
            opened = AccountId(wire.opened) if wire.opened else None
            return Settled(reference, receipt, findings, opened, exponents)
        case Status.EXPIRED, True:
            return Expired(reference, receipt, None, findings, None, exponents)
        case Status.REJECTED, True if reason is not None:
            return Rejected(reference, receipt, reason, findings, exponents)
        case Status.QUEUED | Status.HELD, False if reason is not None:
            state = Status(wire.status).name.lower()
            return Interim(reference, receipt, state, reason, findings, exponents)
    said = f"status {wire.status}, reason {wire.reason} and final {wire.final}"
    raise Untrusted(f"a receipt of {said} is not known to this release")


def _reference(wire: WireOutcome) -> Reference:
    return Reference(
        AccountId(wire.account), PaymentId(wire.id), TxDigest(wire.digest), BodyId(wire.body_id)
    )


def _findings(receipt: Receipt) -> tuple[RuleFinding, ...]:
    """What the rules saw, as far as the receipt shows it. Counts and shares are left out: a `RuleFinding` has minor units."""
    if not isinstance(receipt, Receipt2):
        return tuple([_finding(each) for each in receipt.outcome.findings])
    shown = () if receipt.findings is None else receipt.findings.findings
    return tuple(
        [
            RuleFinding(f"R{each.rule:02}", each.version, DECISIONS[each.outcome], each.observed, each.threshold, each.headroom)
            for each in shown
            if each.unit == Unit.MINOR
        ]
    )  # fmt: skip


def _finding(finding: WireFinding) -> RuleFinding:
    return RuleFinding(
        f"R{finding.rule:02}",
        finding.version,
        DECISIONS[finding.outcome],
        finding.observed_minor,
        finding.threshold_minor,
        finding.headroom_minor,
    )


def _read(node: str, what: str, read: Callable[[], T]) -> T:
    try:
        return read()
    except Refused as refused:
        raise Untrusted(f"{node} gave a {what} that cannot be read: {refused.detail}") from None
