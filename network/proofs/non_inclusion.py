"""Non-inclusion proofs, which show that a transaction is in no block and can never be in one.

The digest covers the deadline, so the transaction can only have been ordered into that deadline's
expiry window. The `WindowsMark` in a certified state shows that the window is closed. The window's
record commits to a sorted Merkle tree of its entries, and two adjacent entries show that the digest
is not between them. Entries for copies that the account's keys did not sign sort before that
position, so they can neither pass for the transaction nor prevent the proof.

The neighbouring entries describe other banks' payments. In version 2, which a confidential network
returns, a quorum signs that it has made the same check.

The file format is in `tallystick.network.proofs.json_format`, and the entry format in
`tallystick.network.proofs.expiry_windows`.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Annotated, Any, ClassVar

from msgspec import Meta, Struct

from tallystick.network.proofs.cosignatures import Cosignatures
from tallystick.network.proofs.expiry_windows import (
    AUTHORISED,
    CLOSED_WINDOW,
    ENTRY_BYTES,
    ENTRY_PREFIX_BYTES,
    WINDOWS_KEY,
    WINDOWS_MARK,
    ClosedWindow,
    WindowsMark,
    window_key,
    window_start,
)
from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.proofs.merkle import leaf_hash, verify_inclusion
from tallystick.network.proofs.outcome_checks import decode_proof_transaction
from tallystick.network.proofs.receipts import BlockProof, EpochStep, Path
from tallystick.network.proofs.signed_reads import (
    NO_STATE_PROOF,
    build_absence_statement,
    check_quorum_statement,
)
from tallystick.network.proofs.state_proof import StateProof, verify_state_proof
from tallystick.network.proofs.state_proof import leaf_hash as state_leaf
from tallystick.network.proofs.verification_result import (
    EXIT_NOT_VERIFIED,
    Check,
    Step,
    Verdict,
    check_well_formed,
    require_proof,
    run_checks,
)
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64, Hash
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import Transaction


class Neighbour(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Part of a non-inclusion proof: a leaf of a sorted Merkle tree that is adjacent to where the
    absent transaction would be.

    The tree lists the transactions whose deadlines fell in one past period (a closed expiry
    window). The leaf comes with its index and Merkle path.
    """

    index: U64
    entry: Annotated[bytes, Meta(min_length=ENTRY_BYTES, max_length=ENTRY_BYTES)]
    path: Path


class AbsenceProof(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The Merkle proofs with which a node shows that a transaction was never included in a block.

    The ledger groups transactions by deadline into time periods called expiry windows. The proofs
    show that the transaction's expiry window had closed as of a finalized block, and that the
    window does not contain the transaction.
    """

    mark: WindowsMark
    mark_proof: StateProof
    window: ClosedWindow | None
    """The closed window, or None if it never had any entries."""
    window_proof: StateProof
    """The state proof that the window's record exists or, if `window` is None, that it does not."""
    before: Neighbour | None
    """The entry just before the digest's position, or None if there is none."""
    after: Neighbour | None
    """The entry just after the digest's position, or None if there is none."""
    block: BlockProof

    __repr__ = format_repr


class NonInclusionProof(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A non-inclusion proof: evidence that a transaction was not included in any block and never
    can be.

    Verify it with `verify_absence`.

    Attributes:
        version: The format version.
        digest: The 32-byte digest of the transaction.
        proof: The Merkle proofs and the certified block which show that the transaction is in no
            block.
    """

    version: Annotated[int, Meta(ge=1, lt=2**16)]
    transaction: Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
    """The encoded transaction without signatures. Its deadline determines the expiry window."""
    digest: Hash
    proof: AbsenceProof

    def __repr__(self) -> str:
        """Return a short summary. Use `absence_to_bytes` for the full proof."""
        return f"NonInclusionProof(digest={self.digest.hex()}, height={self.proof.block.header.height})"


class SignedAbsenceProof(AbsenceProof, frozen=True):
    """Validators' signatures on a transaction's absence, with a block after its deadline.

    The fields for Merkle proofs are empty, and JSON omits them.
    """

    PLACEHOLDERS: ClassVar[Mapping[str, object]] = {
        "mark": WindowsMark(1, 0, 0, 0, 0, b""),
        "mark_proof": NO_STATE_PROOF,
        "window": None,
        "window_proof": NO_STATE_PROOF,
        "before": None,
        "after": None,
    }

    epoch_step: EpochStep | None
    """The change that ended the block's epoch, if the signers belong to the next one."""
    signatures: Cosignatures


class SignedNonInclusionProof(NonInclusionProof, frozen=True):
    """A version 2 non-inclusion proof."""

    proof: SignedAbsenceProof


def build_signed_absence_proof(
    block: BlockProof, epoch_step: EpochStep | None, signatures: Cosignatures
) -> SignedAbsenceProof:
    """Return the proof that consists of these signatures."""
    unused: dict[str, Any] = dict(SignedAbsenceProof.PLACEHOLDERS)
    return SignedAbsenceProof(**unused, block=block, epoch_step=epoch_step, signatures=signatures)


SIGNED_ABSENCE_PROOF = Codec(SignedAbsenceProof, bytes_max=bounds.RECEIPT_BYTES_MAX)
SIGNED_ABSENCE = Codec(SignedNonInclusionProof, bytes_max=bounds.RECEIPT_BYTES_MAX)
ABSENCE_PROOF = Codec(AbsenceProof, bytes_max=bounds.RECEIPT_BYTES_MAX)
ABSENCE = Codec(NonInclusionProof, bytes_max=bounds.RECEIPT_BYTES_MAX)


def lowest_authorized_entry(account: bytes, id_: bytes, digest: bytes) -> bytes:
    """Return the sort key at which a validly signed transaction would appear in a sorted Merkle
    tree.

    This is the smallest entry that the transaction could have in its expiry window. Entries for
    copies that the account's keys did not sign sort before it.
    """
    return account + id_ + digest + AUTHORISED


def verify_absence(absence: NonInclusionProof, genesis: Genesis) -> Verdict:
    """Verify a non-inclusion proof offline, trusting only the genesis document.

    Args:
        absence: The proof to verify.
        genesis: The network's genesis document.

    Returns:
        A `Verdict` whose `ok` is True if the transaction was never included in a block and never
        can be.

    Raises:
        Refused: The genesis document has no valid validator set.
    """
    return check_non_inclusion_proof(Verifier(genesis), absence)


def check_non_inclusion_proof(verifier: Verifier, absence: NonInclusionProof) -> Verdict:
    """Verify a non-inclusion proof with an existing `Verifier`, which may have the block cached.

    Otherwise the same as `verify_absence`.
    """
    codec: Codec[Any] = SIGNED_ABSENCE if isinstance(absence, SignedNonInclusionProof) else ABSENCE
    checks = run_checks([("form", lambda: check_well_formed(codec, absence))])
    if not checks[-1].ok:
        return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
    block_result = verifier.block(absence.proof.block)
    checks = block_result.checks
    if block_result.ok:
        checks += _check_non_inclusion(verifier, absence)
    if not checks[-1].ok:
        return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
    return Verdict(
        ok=True,
        exit_code=block_result.exit_code,
        checks=checks,
        assurance=block_result.assurance,
        height=block_result.height,
        time_ms=block_result.time_ms,
    )


def _check_non_inclusion(verifier: Verifier, absence: NonInclusionProof) -> tuple[Check, ...]:
    try:
        transaction = decode_proof_transaction(absence.transaction)
    except Refused as refusal:
        return (Check("transaction", ok=False, sentence=refusal.detail),)
    steps: list[Step] = [
        ("transaction", lambda: _check_transaction(verifier, absence, transaction)),
        ("identity", lambda: _check_digest(verifier, absence, transaction)),
    ]
    if isinstance(absence, SignedNonInclusionProof):
        steps.append(("signers", lambda: _check_signers(verifier, absence, transaction)))
        return run_checks(steps)
    proof = absence.proof
    root = proof.block.result.state_root
    window_ms = verifier.genesis.parameters.window_ms
    start_ms = window_start(transaction.valid_until_ms, window_ms)
    sort_key = lowest_authorized_entry(transaction.account, transaction.id, absence.digest)
    steps += [
        ("closed", lambda: _check_window_closed(proof, root, start_ms)),
        ("window", lambda: _check_window_record(proof, root, start_ms)),
        ("absent", lambda: _check_digest_absent(proof, sort_key)),
    ]
    return run_checks(steps)


def _check_transaction(
    verifier: Verifier, absence: NonInclusionProof, transaction: Transaction
) -> str:
    expected_version = 2 if isinstance(absence, SignedNonInclusionProof) else 1
    require_proof(
        absence.version == expected_version,
        f"non-inclusion proof version {absence.version} is not supported",
    )
    require_proof(transaction.chain == verifier.chain, "the transaction is for another network")
    require_proof(transaction.lane == verifier.genesis.lane, "the transaction is for another lane")
    require_proof(
        not transaction.witnesses,
        "the transaction in a non-inclusion proof must not contain signatures",
    )
    field_error = transaction.find_field_error()
    require_proof(field_error is None, field_error or "")
    return "the transaction's bytes are canonical and for this network"


def _check_digest(verifier: Verifier, absence: NonInclusionProof, transaction: Transaction) -> str:
    digest = verifier.digest(transaction)
    require_proof(digest == absence.digest, "the proof's digest does not match its transaction")
    until_ms = transaction.valid_until_ms
    return (
        f"digest {digest.hex()} covers the deadline, so the transaction could be ordered only "
        f"until {until_ms}"
    )


def build_non_inclusion_statement(transaction: Transaction, digest: bytes) -> bytes:
    """Return the statement that validators sign for a transaction that was never ordered."""
    return build_absence_statement(
        transaction.chain,
        transaction.lane,
        transaction.account,
        transaction.id,
        digest,
        transaction.valid_until_ms,
    )


def _check_signers(
    verifier: Verifier, absence: SignedNonInclusionProof, transaction: Transaction
) -> str:
    proof = absence.proof
    # Otherwise validators that retired before the deadline could sign, with a block of their time.
    require_proof(
        proof.block.header.time_ms > transaction.valid_until_ms,
        "the block is not later than the transaction's deadline",
    )
    statement = build_non_inclusion_statement(transaction, absence.digest)
    signers_summary = check_quorum_statement(
        verifier, proof.block, proof.epoch_step, proof.signatures, statement
    )
    return f"{signers_summary} that the transaction was never ordered"


def _check_window_closed(proof: AbsenceProof, root: bytes, start_ms: int) -> str:
    value = WINDOWS_MARK.encode(proof.mark)
    is_proven = _is_state_value_proven(root, WINDOWS_KEY, value, proof.mark_proof)
    require_proof(is_proven, "the proof of the closed expiry windows does not match the state root")
    oldest_ms = proof.mark.oldest_ms
    require_proof(start_ms < oldest_ms, "the deadline's expiry window was not closed yet")
    return (
        f"all expiry windows before {oldest_ms} are closed, including the deadline's, which starts "
        f"at {start_ms}"
    )


def _check_window_record(proof: AbsenceProof, root: bytes, start_ms: int) -> str:
    value = None if proof.window is None else CLOSED_WINDOW.encode(proof.window)
    is_proven = _is_state_value_proven(root, window_key(start_ms), value, proof.window_proof)
    require_proof(
        is_proven, "the proof of the expiry window's record does not match the state root"
    )
    if proof.window is None:
        return "the expiry window has no record, so no transaction was ordered in it"
    return (
        f"the expiry window has {proof.window.count} entries under root {proof.window.root.hex()}"
    )


def _check_digest_absent(proof: AbsenceProof, sort_key: bytes) -> str:
    """Check that `sort_key` falls between two adjacent entries of the sorted expiry window."""
    window = proof.window
    before, after = proof.before, proof.after
    if window is None:
        require_proof(
            before is None and after is None, "the proof lists entries for an empty expiry window"
        )
        return "the expiry window is empty and closed"
    gap_start = 0 if before is None else before.index + 1
    gap_end = window.count if after is None else after.index
    require_proof(gap_start == gap_end, "the two neighbouring entries are not adjacent")
    for neighbour in (before, after):
        if neighbour is not None:
            leaf = leaf_hash(neighbour.entry)
            is_included = verify_inclusion(
                leaf, neighbour.index, window.count, neighbour.path, window.root
            )
            require_proof(is_included, "the Merkle path of a neighbouring entry is invalid")
    is_after_lower = before is None or before.entry < sort_key
    is_before_upper = (
        after is None or after.entry[:ENTRY_PREFIX_BYTES] > sort_key[:ENTRY_PREFIX_BYTES]
    )
    require_proof(
        is_after_lower and is_before_upper,
        "the digest does not sort between the two neighbouring entries",
    )
    return (
        f"the digest is absent: it would sort between entries {gap_start - 1} and {gap_end} of "
        f"{window.count}"
    )


def _is_state_value_proven(root: bytes, key: bytes, value: bytes | None, proof: StateProof) -> bool:
    leaf = None if value is None else state_leaf(key, value)
    return verify_state_proof(root, sha256(key).digest(), leaf, proof)
