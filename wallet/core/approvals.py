"""Collects signatures for an account with several keys: a file is passed on, and each approver adds a signature.

The file is not trusted: whoever opens it sees the fields that will be signed, and its digest and every signature in it are
checked. It is complete with exactly `threshold` signatures, sorted by key.
Not here: which keys an account really has (the ledger decides at execution).
"""

from dataclasses import dataclass, replace
from typing import Literal, Protocol

import msgspec

from tallystick.network.proofs.hex_repr import readable
from tallystick.network.wire import bounds
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.keys import low_s, verify_spend
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import SUITE_SECP256K1_EIP712, Transaction, Witness
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.wallet.core.tx_builder import account_keys
from tallystick.wallet.errors import own_errors
from tallystick.wallet.tabular.text_encoding import utf8_of

FILE_BYTES_MAX = 4 * bounds.TRANSACTION_BYTES_MAX
"""An approval file: the transaction in hex, twice its bytes, and ten keys."""


class Signer(Protocol):
    """Holds one key. It is given the transaction too, so that a device can show the fields before it signs."""

    @property
    def key(self) -> bytes:
        """33 bytes, compressed secp256k1."""
        ...

    def sign(self, digest: TxDigest, transaction: Transaction) -> bytes:
        """64 bytes r‖s over the digest. High s, as cloud key services give it for every second signature, is brought to its low form."""
        ...


@dataclass(frozen=True, slots=True)
class Approval:
    """A transaction for which signatures are collected. `signatures`: pairs of key and 64 bytes, all verified."""

    transaction: Transaction
    """Without witnesses."""
    digest: TxDigest
    keys: tuple[bytes, ...]
    """Who may approve, sorted."""
    threshold: int
    signatures: tuple[tuple[bytes, bytes], ...] = ()

    __repr__ = readable

    @property
    def missing(self) -> int:
        """Signatures that are still wanted."""
        return max(0, self.threshold - len(self.signatures))

    @property
    def complete(self) -> bool:
        return self.missing == 0


class _File(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    format: Literal["tallystick/approval"]
    version: Literal[1]
    transaction: str
    """Hex of the encoding, with the signatures collected so far as its witnesses."""
    keys: tuple[str, ...]
    threshold: int


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(_File)


@own_errors
def request(
    transaction: Transaction, digester: Digester, keys: tuple[bytes, ...], threshold: int
) -> Approval:
    """An approval without signatures. `Refused` unless 1 ≤ threshold ≤ number of distinct, valid keys."""
    ordered = account_keys(keys, threshold)
    bare = msgspec.structs.replace(transaction, witnesses=())
    return Approval(bare, digester.digest(bare), ordered, threshold)


def sign(approval: Approval, signer: Signer) -> Approval:
    """Add one approver's signature; asking the same approver again changes nothing."""
    return add(approval, signer.key, signer.sign(approval.digest, approval.transaction))


@own_errors
def add(approval: Approval, key: bytes, signature: bytes) -> Approval:
    """Add a signature made elsewhere, in its low form. `Refused` if the key may not approve or the signature is not genuine."""
    if key not in approval.keys:
        raise Refused(
            RejectReason.WRONG_KEYS, f"key {key.hex()} is not among those that may approve"
        )
    signature = low_s(signature)
    if not verify_spend(key, approval.digest, signature):
        raise Refused(
            RejectReason.BAD_SIGNATURE, f"the signature of key {key.hex()} is not genuine"
        )
    others = tuple(pair for pair in approval.signatures if pair[0] != key)
    return replace(approval, signatures=tuple(sorted((*others, (key, signature)))))


@own_errors
def merge(one: Approval, other: Approval) -> Approval:
    """Both files' signatures. `Refused` unless they are about the same transaction and approvers."""
    if (one.digest, one.keys, one.threshold) != (other.digest, other.keys, other.threshold):
        raise Refused(
            RejectReason.BAD_FIELD, "the two files are not about the same transaction and approvers"
        )
    merged = one
    for key, signature in other.signatures:
        merged = add(merged, key, signature)
    return merged


@own_errors
def finished(approval: Approval) -> Transaction:
    """The signed transaction: the first `threshold` signatures by key. `Refused` while some are missing."""
    if not approval.complete:
        raise Refused(
            RejectReason.NO_SIGNATURE,
            f"{approval.missing} of {approval.threshold} signatures are missing",
        )
    return _with(approval.transaction, approval.signatures[: approval.threshold])


def signed_by(transaction: Transaction, digest: TxDigest, signer: Signer) -> Transaction:
    """The transaction, signed by one key alone."""
    return _with(transaction, ((signer.key, low_s(signer.sign(digest, transaction))),))


def of_signed(transaction: Transaction, digester: Digester) -> Approval:
    """A complete approval for a transaction that is signed already, so that its file can be handed in again."""
    signatures = tuple((each.key, each.signature) for each in transaction.witnesses)
    bare = request(transaction, digester, tuple(key for key, _ in signatures), len(signatures))
    return replace(bare, signatures=signatures)


def to_bytes(approval: Approval) -> bytes:
    """The file's content: JSON, one line."""
    carried = _with(approval.transaction, approval.signatures)
    keys = tuple(key.hex() for key in approval.keys)
    return (
        _encoder.encode(
            _File("tallystick/approval", 1, encode(carried).hex(), keys, approval.threshold)
        )
        + b"\n"
    )


@own_errors
def from_bytes(content: bytes, digester: Digester) -> Approval:
    """Read a file and check every signature in it. `Refused` for anything that is not a sound approval file."""
    if len(content) > FILE_BYTES_MAX:
        raise Refused(RejectReason.OVERSIZED, bytes=len(content), bytes_max=FILE_BYTES_MAX)
    try:
        file = _decoder.decode(utf8_of(content))
        raw = bytes.fromhex(file.transaction)
        keys = tuple(bytes.fromhex(key) for key in file.keys)
    except (msgspec.DecodeError, ValueError) as error:
        raise Refused(RejectReason.MALFORMED, f"not an approval file: {error}") from None
    transaction = decode(raw)
    approval = request(transaction, digester, keys, file.threshold)
    for witness in transaction.witnesses:
        approval = add(approval, witness.key, witness.signature)
    return approval


def _with(transaction: Transaction, signatures: tuple[tuple[bytes, bytes], ...]) -> Transaction:
    witnesses = tuple(
        Witness(SUITE_SECP256K1_EIP712, key, signature) for key, signature in signatures
    )
    return msgspec.structs.replace(transaction, witnesses=witnesses)
