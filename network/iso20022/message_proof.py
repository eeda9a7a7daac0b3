"""Proofs that a settled payment belongs to a specific ISO 20022 message.

A proof consists of the message, its salt and the payment's receipt. Either bank can create one from
its own data, and anyone can verify it with only the genesis document. Two valid proofs for the same
payment always contain the same message.
"""

import re
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec
from msgspec import structs

from tallystick.network.iso20022.canonical_form import content_hash
from tallystick.network.iso20022.message_commitment import SALT_BYTES, message_root
from tallystick.network.proofs.json_format import (
    parse_proof_json,
    receipt_from_document,
    receipt_to_document,
)
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.receipts import Receipt, Receipt2, Status
from tallystick.network.proofs.verification_result import (
    EXIT_NOT_VERIFIED,
    Verdict,
    require_proof,
    run_checks,
)
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode

FORMAT: Final = "tallystick/message"
_FIELDS: Final = ("format", "version", "document", "salt", "receipt")


@dataclass(frozen=True, slots=True)
class MessageProof:
    """A proof for a third party that a settled payment commits to a given message."""

    document: bytes
    """The message in its canonical form."""
    salt: bytes
    receipt: Receipt


def build_message_proof(document: bytes, salt: bytes, receipt: Receipt) -> MessageProof:
    """Build a proof that a settled payment belongs to an ISO 20022 message.

    The receipt's AML findings are omitted, because they are meant for the payer's bank.
    """
    if isinstance(receipt, Receipt2):
        receipt = structs.replace(receipt, findings=None)
    return MessageProof(document, salt, receipt)


def proof_to_bytes(proof: MessageProof) -> bytes:
    """Encode a message proof as a JSON file, with the message as a string."""
    values = (
        FORMAT,
        1,
        proof.document.decode(),
        proof.salt.hex(),
        receipt_to_document(proof.receipt),
    )
    encoded = msgspec.json.encode(dict(zip(_FIELDS, values, strict=True)))
    return msgspec.json.format(encoded, indent=2) + b"\n"


def is_message_proof(data: bytes) -> bool:
    """Return whether a file declares the format of a message proof. The content is not
    validated.
    """
    return re.match(rb'\s*{\s*"format"\s*:\s*"tallystick/message"', data) is not None


def proof_from_bytes(data: bytes) -> MessageProof:
    """Decode a message proof, raising `Refused` if it is malformed or not canonically encoded."""
    fields: Any = parse_proof_json(data)
    if not isinstance(fields, dict) or tuple(fields) != _FIELDS or fields["version"] != 1:
        raise Refused(
            RejectReason.MALFORMED,
            "a message proof must have version 1 and exactly these fields, in order: "
            f"{', '.join(_FIELDS)}",
        )
    document, salt = fields["document"], fields["salt"]
    if not isinstance(document, str) or not isinstance(salt, str):
        raise Refused(RejectReason.MALFORMED, "document and salt must be strings")
    if not re.fullmatch(r"[0-9a-f]{64}", salt):
        raise Refused(
            RejectReason.MALFORMED, f"salt must be {SALT_BYTES} bytes, encoded as lowercase hex"
        )
    proof = MessageProof(
        document.encode(), bytes.fromhex(salt), receipt_from_document(fields["receipt"])
    )
    if proof_to_bytes(proof) != data:
        raise Refused(RejectReason.NON_CANONICAL, "the message proof is not canonically encoded")
    return proof


def verify_message(verifier: Verifier, proof: MessageProof) -> Verdict:
    """Verify a proof's receipt, and that its payment settled and commits to exactly this
    message.
    """
    verdict = verifier.receipt(proof.receipt)
    if not verdict.ok:
        return verdict

    def check_settled() -> str:
        require_proof(verdict.status is Status.SETTLED, "the payment did not settle")
        return "the payment has settled"

    def check_commitment() -> str:
        root = message_root(proof.salt, content_hash(proof.document))
        matches = get_payment_reference(decode(proof.receipt.transaction)) == root
        require_proof(matches, "the payment does not commit to this message")
        return "the payment commits to exactly this message"

    checks = verdict.checks + run_checks(
        [("settled", check_settled), ("message", check_commitment)]
    )
    if not checks[-1].ok:
        return Verdict(False, EXIT_NOT_VERIFIED, checks)
    return replace(verdict, checks=checks)
