"""The file format for equivocation evidence, verifiable with only the genesis document.

As in a receipt, the file includes the validator set changes that lead to the evidence's epoch.
They establish which validator had the signer's id and vote key in that epoch; an id has no meaning
without them. The conflict rules are in `tallystick.network.proofs.equivocation`, and
`tallystick.network.proofs.verifier` checks the changes.
"""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from tallystick.network.proofs.equivocation import Evidence, Kind, verify_evidence
from tallystick.network.proofs.json_format import from_document, parse_proof_json, to_document
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import Verdict
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason

FORMAT: Final = "tallystick/evidence"


class EvidenceFile(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Equivocation evidence with the validator set changes needed to verify it."""

    evidence: Evidence
    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)] = ()
    """The validator set changes that lead to the evidence's epoch. Empty in epoch 0."""


EVIDENCE_FILE: Final = Codec(EvidenceFile, bytes_max=bounds.RECEIPT_BYTES_MAX)


def verify_evidence_file(file: EvidenceFile, genesis: Genesis) -> Verdict:
    """Verify offline that a validator signed both conflicting statements.

    The result is as reliable as a receipt: only a quorum that certifies a false validator set
    change could frame an innocent validator.
    """
    verifier = Verifier(genesis)
    evidence = file.evidence

    def check_signatures(members: MemberSet) -> str:
        verify_evidence(evidence, members, verifier.chain, genesis.lane, verify_vote)
        return evidence.sentence

    return verifier.verify_signed_statement(
        file.epochs, evidence.height, check_signatures, "statements"
    )


def get_signer_name(file: EvidenceFile, genesis: Genesis) -> str:
    """Return the signer's name in the evidence's epoch. Call this only after `verify_evidence_file`
    has succeeded.
    """
    members = file.epochs[-1].members.members if file.epochs else genesis.members
    return next(member.name for member in members if member.id == file.evidence.signer)


def evidence_to_document(file: EvidenceFile) -> dict[str, Any]:
    """Convert equivocation evidence to a JSON object.

    Bytes are written as hex and the message type by name. Any validator set changes (`epochs`) come
    last.
    """
    evidence = file.evidence
    document = {"format": FORMAT} | to_document(evidence) | {"kind": Kind(evidence.kind).name}
    return document | ({"epochs": to_document(file)["epochs"]} if file.epochs else {})


def evidence_from_document(document: object) -> EvidenceFile:
    """Parse evidence from its canonical JSON object, or raise `Refused`."""
    if not isinstance(document, dict) or document.get("format") != FORMAT:
        raise Refused(RejectReason.MALFORMED, f"the document's format is not {FORMAT}")
    fields = {key: value for key, value in document.items() if key != "format"}
    kind_numbers = {kind.name: kind.value for kind in Kind}
    kind_name = fields.get("kind")
    if not isinstance(kind_name, str) or kind_name not in kind_numbers:
        raise Refused(RejectReason.MALFORMED, "kind: unknown name")
    fields["kind"] = kind_numbers[kind_name]
    epochs = fields.pop("epochs", [])
    if "epochs" in document and epochs == []:
        raise Refused(RejectReason.NON_CANONICAL, "the field `epochs` must be omitted when empty")
    return from_document(EvidenceFile, EVIDENCE_FILE, {"evidence": fields, "epochs": epochs})


def evidence_from_bytes(data: bytes) -> EvidenceFile:
    """Parse an evidence file, which must be canonical apart from whitespace.

    Raises `Refused` with OVERSIZED, MALFORMED or NON_CANONICAL.
    """
    file = evidence_from_document(parse_proof_json(data))
    if msgspec.json.format(data, indent=-1) != msgspec.json.encode(evidence_to_document(file)):
        raise Refused(
            RejectReason.NON_CANONICAL,
            "the JSON has duplicate or reordered keys, or unnecessary escapes",
        )
    return file


def evidence_to_bytes(file: EvidenceFile) -> bytes:
    """Serialize evidence as an indented JSON file."""
    return msgspec.json.format(msgspec.json.encode(evidence_to_document(file)), indent=2) + b"\n"
