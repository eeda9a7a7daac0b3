"""Proves which message a settled payment was for: the message, the salt that hides it on the ledger, and the payment's receipt in one file.

Either of the two banks makes one from what it has, and anybody verifies it against the genesis document alone. Two such files of one payment hold
the same message, or one of them does not verify.
"""

import re
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec
from msgspec import structs

from tallystick.network.iso20022.canonical_form import content_hash
from tallystick.network.iso20022.message_commitment import SALT_BYTES, message_root
from tallystick.network.proofs.json_format import (
    document_of,
    receipt_from_document,
    receipt_to_document,
)
from tallystick.network.proofs.payment_refs import named_by
from tallystick.network.proofs.receipts import Receipt, Receipt2, Status
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED, Verdict, expect, run
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode

FORMAT: Final = "tallystick/message"
_FIELDS: Final = ("format", "version", "document", "salt", "receipt")


@dataclass(frozen=True, slots=True)
class MessageProof:
    """What is shown to a third party."""

    document: bytes
    """The message in its canonical form."""
    salt: bytes
    receipt: Receipt


def proof_of(document: bytes, salt: bytes, receipt: Receipt) -> MessageProof:
    """The proof, without what AML rules said of the payment: that is for its payer's bank."""
    if isinstance(receipt, Receipt2):
        receipt = structs.replace(receipt, findings=None)
    return MessageProof(document, salt, receipt)


def proof_to_bytes(proof: MessageProof) -> bytes:
    """The file: JSON, the message as text."""
    values = (
        FORMAT,
        1,
        proof.document.decode(),
        proof.salt.hex(),
        receipt_to_document(proof.receipt),
    )
    written = msgspec.json.encode(dict(zip(_FIELDS, values, strict=True)))
    return msgspec.json.format(written, indent=2) + b"\n"


def is_message_proof(data: bytes) -> bool:
    """Whether a file claims to be one."""
    return re.match(rb'\s*{\s*"format"\s*:\s*"tallystick/message"', data) is not None


def proof_from_bytes(data: bytes) -> MessageProof:
    """The proof of a file. `Refused` if it is none, or is not the one text of its proof."""
    fields: Any = document_of(data)
    if not isinstance(fields, dict) or tuple(fields) != _FIELDS or fields["version"] != 1:
        raise Refused(RejectReason.MALFORMED, f"the fields are not {', '.join(_FIELDS)}")
    document, salt = fields["document"], fields["salt"]
    if not isinstance(document, str) or not isinstance(salt, str):
        raise Refused(RejectReason.MALFORMED, "the document and the salt are texts")
    if not re.fullmatch(r"[0-9a-f]{64}", salt):
        raise Refused(RejectReason.MALFORMED, f"the salt has {SALT_BYTES} bytes, in hex")
    proof = MessageProof(
        document.encode(), bytes.fromhex(salt), receipt_from_document(fields["receipt"])
    )
    if proof_to_bytes(proof) != data:
        raise Refused(RejectReason.NON_CANONICAL, "the file is not the one text of its proof")
    return proof


def verify_message(verifier: Verifier, proof: MessageProof) -> Verdict:
    """The verdict on the receipt, and whether its payment has settled and names exactly this message."""
    verdict = verifier.receipt(proof.receipt)
    if not verdict.ok:
        return verdict

    def settled() -> str:
        expect(verdict.status is Status.SETTLED, "the payment did not settle")
        return "the payment has settled"

    def named() -> str:
        root = message_root(proof.salt, content_hash(proof.document))
        same = named_by(decode(proof.receipt.transaction)) == root
        expect(same, "the payment names another message, or none")
        return "the payment names exactly this message"

    checks = verdict.checks + run([("settled", settled), ("message", named)])
    if not checks[-1].ok:
        return Verdict(False, EXIT_NOT_VERIFIED, checks)
    return replace(verdict, checks=checks)
