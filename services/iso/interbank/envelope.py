"""Wire formats between gateways: batches of messages, encrypted with HPKE (RFC 9180) and signed.

An envelope is bound to the network, the sending bank and the receiving bank, and can be decrypted
only in that context. `gateway_descriptor` verifies descriptors, and `message_validation` validates
the messages.
"""

from collections.abc import Mapping
from typing import Annotated, Final, Literal

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hpke import AEAD, KDF, KEM, Suite
from msgspec import Meta, Struct, structs

from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Amount,
    AssetCode,
    Bytes20,
    Bytes32,
    IdBytes,
    SignatureBytes,
    TimeMs,
)
from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.gateway_descriptor import BankNumber, GatewayDescriptor

_Text = Annotated[str, Meta(max_length=140)]
MessageName = Annotated[str, Meta(pattern=r"\A[a-z]{4}(\.[0-9]{2,3}){3}\Z")]
"""A message definition identifier, such as pacs.008.001.08."""
Document = Annotated[bytes, Meta(min_length=1, max_length=bounds.DOCUMENT_BYTES_MAX)]
"""A message in its canonical form."""


class WireHeader(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The fields of a business application header that the receiving gateway needs."""

    version: Annotated[str, Meta(max_length=20)]
    """The header's version, such as head.001.001.02."""
    message_id: Annotated[str, Meta(max_length=35)]
    service: _Text | None
    created: Annotated[str, Meta(max_length=40)]
    sender: tuple[_Text | None, _Text | None, _Text | None, _Text | None, _Text | None]
    """The sender's BIC, LEI, clearing system, member id and name."""


class AnnouncedPayment(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Advance notice to the payee's bank of a payment that is about to be submitted to the ledger,
    with its ISO 20022 message.
    """

    payment: IdBytes
    payer: Bytes20
    payee: Bytes20
    asset: AssetCode
    amount_minor: Amount
    until_ms: TimeMs
    """The deadline after which the payment can no longer settle."""
    salt: Bytes32
    name: MessageName
    document: Document
    head: WireHeader | None


class Notice(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A non-payment message, such as a recall, that refers to a settled payment."""

    notice: IdBytes
    """The id that the sender assigned to this notice."""
    about: IdBytes
    """The id of the payment that it refers to."""
    name: MessageName
    document: Document
    head: WireHeader | None


RESEND_REQUEST: Final = "rsnd.001.001.01"
"""The name of a notice that asks for the message of the payment `about` to be sent again. It is
not an ISO 20022 message, and its document is ignored.
"""
OFFER: Final = "inst.008.001.08"
"""The name under which an instant pacs.008 is announced. Its `until_ms` is its deadline."""
OFFER_POLL: Final = "inst.028.001.01"
"""The name of a notice that stands for the stored offer with the same id, and gets its reply."""
ACCEPTANCE: Final = "inst.002.001.01"
"""The name of a notice that accompanies the resent message of the instant payment `about`. Its id
is the commitment, and its document the original acknowledgement. It gets no reply.
"""


class Batch(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The plaintext of an envelope."""

    version: Literal[1]
    payments: Annotated[tuple[AnnouncedPayment, ...], Meta(max_length=bounds.PAYMENTS_MAX)]
    notices: Annotated[tuple[Notice, ...], Meta(max_length=bounds.PAYMENTS_MAX)]


class Envelope(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A request from one gateway to another: an encrypted, signed batch of messages."""

    version: Literal[1]
    card: GatewayDescriptor
    """The sender's descriptor, included so that the receiver always has its newest keys."""
    to: BankNumber
    sealing_key: Bytes32
    """The receiver's public key that the batch is encrypted to."""
    sealed: Annotated[bytes, Meta(max_length=bounds.ENVELOPE_BYTES_MAX)]
    signature: SignatureBytes


class MessageAcknowledgement(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The receiver's signed acknowledgement that it has stored a message durably."""

    taken_ms: TimeMs
    signing_key: Bytes32
    signature: SignatureBytes


class AcceptedMessage(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The result for an accepted message. Resending the message gives the same result."""

    id: IdBytes
    """The id of the payment or notice."""
    root: Bytes32
    """The message commitment that the payment must carry, or zeros for a notice."""
    salt: Bytes32
    """The salt of the first copy received, if the message was sent with different salts."""
    acknowledgement: MessageAcknowledgement


class RejectedMessage(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The result for a message that was not accepted. Its payment must not be made."""

    id: IdBytes
    code: Annotated[str, Meta(max_length=4)]
    """The ISO 20022 reason (ExternalStatusReason1Code), or empty if a later retry may succeed."""
    sentence: Annotated[str, Meta(max_length=bounds.SENTENCE_LENGTH_MAX)]


class EnvelopeResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The receiver's response to an envelope. Each message appears in one of the two lists."""

    version: Literal[1]
    taken: Annotated[tuple[AcceptedMessage, ...], Meta(max_length=bounds.PAYMENTS_MAX)]
    not_taken: Annotated[tuple[RejectedMessage, ...], Meta(max_length=bounds.PAYMENTS_MAX)]
    card: GatewayDescriptor | None
    """The receiver's newest descriptor, if the envelope was encrypted to an earlier key."""


_BATCH: Final = Codec(Batch, bounds.ENVELOPE_BYTES_MAX)
ENVELOPE: Final = Codec(Envelope, bounds.ENVELOPE_BYTES_MAX)
ANSWER: Final = Codec(EnvelopeResponse, bounds.ANSWER_BYTES_MAX)
ACKNOWLEDGEMENT: Final = Codec(MessageAcknowledgement, 128)

_SUITE: Final = Suite(KEM.X25519, KDF.HKDF_SHA256, AEAD.AES_256_GCM)
_ENCRYPTION_TAG: Final = Tag(b"tallystick/passed-sealed")
_SIGNATURE_TAG: Final = Tag(b"tallystick/passed-envelope")
_ACKNOWLEDGEMENT_TAG: Final = Tag(b"tallystick/passed-taken")
_UNSIGNED: Final = bytes(64)
_encode: Final = msgspec.msgpack.encode


def encrypt_and_sign_envelope(
    batch: Batch,
    sender: GatewayDescriptor,
    signing_key: Ed25519PrivateKey,
    receiver: GatewayDescriptor,
) -> bytes:
    """Encrypt and sign a batch, and return the encoded envelope.

    Args:
        sender: The sender's gateway descriptor.
        signing_key: The sender's private signing key.
        receiver: The receiver's gateway descriptor.
    """
    empty_envelope = Envelope(1, sender, receiver.bank, receiver.sealing_key, b"", _UNSIGNED)
    key = X25519PublicKey.from_public_bytes(receiver.sealing_key)
    ciphertext = _SUITE.encrypt(_BATCH.encode(batch), key, _envelope_hpke_info(empty_envelope))
    envelope = structs.replace(empty_envelope, sealed=ciphertext)
    signature = signing_key.sign(_envelope_digest(envelope))
    return ENVELOPE.encode(structs.replace(envelope, signature=signature))


def verify_and_decrypt_envelope(
    envelope: Envelope, keys: Mapping[bytes, X25519PrivateKey]
) -> Batch:
    """Verify and decrypt an envelope. `keys` maps the receiver's public keys to its private keys.

    Raises:
        Refused: The envelope was not signed and encrypted to one of `keys` by the gateway whose
            descriptor it contains.
    """
    digest = _envelope_digest(structs.replace(envelope, signature=_UNSIGNED))
    if not verify_vote(envelope.card.signing_key, digest, envelope.signature):
        detail = "the envelope's signature does not match the gateway descriptor that it contains"
        raise Refused(RejectReason.BAD_SIGNATURE, detail)
    private_key = keys.get(envelope.sealing_key)
    if private_key is None:
        detail = (
            "the envelope is encrypted to a key that the receiving gateway does not have; ask its "
            "bank for the current gateway descriptor"
        )
        raise Refused(RejectReason.BAD_KEY, detail)
    try:
        plaintext = _SUITE.decrypt(envelope.sealed, private_key, _envelope_hpke_info(envelope))
    except (InvalidTag, ValueError):
        detail = (
            "cannot decrypt the envelope: it is corrupt or was encrypted for a different pair of "
            "banks"
        )
        raise Refused(RejectReason.MALFORMED, detail) from None
    batch = _BATCH.decode(plaintext)
    payment_ids = [payment.payment for payment in batch.payments]
    ids = payment_ids + [notice.notice for notice in batch.notices]
    if not ids or len(set(ids)) != len(ids):
        raise Refused(
            RejectReason.BAD_FIELD,
            "the envelope from the other bank's gateway contains no messages, or two messages "
            "with the same id",
        )
    return batch


def sign_acknowledgement(
    sender: GatewayDescriptor,
    receiver: GatewayDescriptor,
    id_: bytes,
    root: bytes,
    now_ms: int,
    signing_key: Ed25519PrivateKey,
) -> MessageAcknowledgement:
    """Sign the receiver's acknowledgement that it has stored a message."""
    digest = acknowledgement_digest(sender.chain, sender.bank, receiver.bank, id_, root, now_ms)
    return MessageAcknowledgement(now_ms, receiver.signing_key, signing_key.sign(digest))


def is_valid_acknowledgement(
    acknowledgement: MessageAcknowledgement,
    chain: int,
    sender: int,
    receiver: int,
    id_: bytes,
    root: bytes,
) -> bool:
    """Return whether an acknowledgement's signature is valid for the key that it names.

    The caller must check that key against the receiver's gateway descriptor.
    """
    digest = acknowledgement_digest(chain, sender, receiver, id_, root, acknowledgement.taken_ms)
    return verify_vote(acknowledgement.signing_key, digest, acknowledgement.signature)


def acknowledgement_digest(
    chain: int, sender: int, receiver: int, id_: bytes, root: bytes, taken_ms: int
) -> bytes:
    """Return the 32-byte digest that a gateway signs to acknowledge a message."""
    return _ACKNOWLEDGEMENT_TAG.hash(_encode((chain, sender, receiver, id_, root, taken_ms)))


def _envelope_hpke_info(envelope: Envelope) -> bytes:
    card = envelope.card
    return hpke_info(card.chain, card.bank, envelope.to, envelope.sealing_key)


def hpke_info(chain: int, sender: int, receiver: int, sealing_key: bytes) -> bytes:
    """Return the HPKE `info` value, which binds an envelope to the network, both banks and the
    key.
    """
    return _ENCRYPTION_TAG.hash(_encode((chain, sender, receiver, sealing_key)))


def _envelope_digest(envelope: Envelope) -> bytes:
    return _SIGNATURE_TAG.hash(ENVELOPE.encode(envelope))
