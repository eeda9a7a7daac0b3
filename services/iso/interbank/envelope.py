"""What one hub sends another: messages of payments, sealed by HPKE (RFC 9180) for the receiver alone and signed by the sender's hub.

Decided here: the formats, and that an envelope opens only as what its sender sealed: for this network, from this bank to that one. Not here:
whether a card counts (`card`), whether a message is sound (`message_validation`).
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
from tallystick.services.iso.interbank.gateway_descriptor import BankNumber, Card

_Text = Annotated[str, Meta(max_length=140)]
MessageName = Annotated[str, Meta(pattern=r"\A[a-z]{4}(\.[0-9]{2,3}){3}\Z")]
"""Such as pacs.008.001.08."""
Document = Annotated[bytes, Meta(min_length=1, max_length=bounds.DOCUMENT_BYTES_MAX)]
"""A message in its canonical form."""


class Head(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What the payee's hub needs to know of a message's business application header."""

    version: Annotated[str, Meta(max_length=20)]
    """Such as head.001.001.02."""
    message_id: Annotated[str, Meta(max_length=35)]
    service: _Text | None
    created: Annotated[str, Meta(max_length=40)]
    sender: tuple[_Text | None, _Text | None, _Text | None, _Text | None, _Text | None]
    """BIC, LEI, clearing system, number in it, name."""


class Passed(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A payment that will be ordered, and the message that says what it is for."""

    payment: IdBytes
    payer: Bytes20
    payee: Bytes20
    asset: AssetCode
    amount_minor: Amount
    until_ms: TimeMs
    """It settles by then or never."""
    salt: Bytes32
    name: MessageName
    document: Document
    head: Head | None


class Notice(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A message about a payment that has settled, such as its recall. It pays nothing."""

    notice: IdBytes
    """The sender's own id for it."""
    about: IdBytes
    """The payment's id."""
    name: MessageName
    document: Document
    head: Head | None


class Batch(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What is sealed."""

    version: Literal[1]
    payments: Annotated[tuple[Passed, ...], Meta(max_length=bounds.PAYMENTS_MAX)]
    notices: Annotated[tuple[Notice, ...], Meta(max_length=bounds.PAYMENTS_MAX)]


class Envelope(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One request."""

    version: Literal[1]
    card: Card
    """The sender's, so that its newest keys are known with whatever it sends."""
    to: BankNumber
    sealing_key: Bytes32
    """Which of the receiver's keys it is sealed for."""
    sealed: Annotated[bytes, Meta(max_length=bounds.ENVELOPE_BYTES_MAX)]
    signature: SignatureBytes


class Word(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The receiver's signed word that it keeps a message for good."""

    taken_ms: TimeMs
    signing_key: Bytes32
    signature: SignatureBytes


class Taken(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A message is kept. This is the same however often the message comes."""

    id: IdBytes
    """The payment's or the notice's."""
    root: Bytes32
    """What the payment has to name. Zeros for a notice."""
    salt: Bytes32
    """Of the message that came first, if it came with several."""
    word: Word


class NotTaken(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Why a message is not kept, so that nobody pays for it."""

    id: IdBytes
    code: Annotated[str, Meta(max_length=4)]
    """The reason of ISO 20022 (ExternalStatusReason1Code); empty if the message may be taken later."""
    sentence: Annotated[str, Meta(max_length=bounds.SENTENCE_LENGTH_MAX)]


class Answer(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What the receiver says: each message that was sent stands in one of the two lists."""

    version: Literal[1]
    taken: Annotated[tuple[Taken, ...], Meta(max_length=bounds.PAYMENTS_MAX)]
    not_taken: Annotated[tuple[NotTaken, ...], Meta(max_length=bounds.PAYMENTS_MAX)]
    card: Card | None
    """The receiver's newest, if the envelope was sealed for an earlier one."""


_BATCH: Final = Codec(Batch, bounds.ENVELOPE_BYTES_MAX)
ENVELOPE: Final = Codec(Envelope, bounds.ENVELOPE_BYTES_MAX)
ANSWER: Final = Codec(Answer, bounds.ANSWER_BYTES_MAX)

_SUITE: Final = Suite(KEM.X25519, KDF.HKDF_SHA256, AEAD.AES_256_GCM)
_SEALED: Final = Tag(b"tallystick/passed-sealed")
_SIGNED: Final = Tag(b"tallystick/passed-envelope")
_TAKEN: Final = Tag(b"tallystick/passed-taken")
_UNSIGNED: Final = bytes(64)
_encode: Final = msgspec.msgpack.encode


def seal(batch: Batch, own: Card, signing: Ed25519PrivateKey, to: Card) -> bytes:
    """The request's bytes. `own` is the sender's card, `signing` the secret of its signing key, `to` the receiver's card."""
    bare = Envelope(1, own, to.bank, to.sealing_key, b"", _UNSIGNED)
    key = X25519PublicKey.from_public_bytes(to.sealing_key)
    sealed = structs.replace(bare, sealed=_SUITE.encrypt(_BATCH.encode(batch), key, _info(bare)))
    return ENVELOPE.encode(structs.replace(sealed, signature=signing.sign(_signed(sealed))))


def opened(envelope: Envelope, keys: Mapping[bytes, X25519PrivateKey]) -> Batch:
    """What an envelope holds. `keys` are the receiver's secrets by public key. `Refused` unless the hub of the card in it has signed and
    sealed exactly this for one of them."""
    signed = _signed(structs.replace(envelope, signature=_UNSIGNED))
    if not verify_vote(envelope.card.signing_key, signed, envelope.signature):
        detail = "the envelope is not signed by the hub whose card is in it"
        raise Refused(RejectReason.BAD_SIGNATURE, detail)
    private = keys.get(envelope.sealing_key)
    if private is None:
        detail = "the envelope is sealed for a key that this hub does not have: ask its bank for its card"
        raise Refused(RejectReason.BAD_KEY, detail)
    try:
        plain = _SUITE.decrypt(envelope.sealed, private, _info(envelope))
    except (InvalidTag, ValueError):
        detail = "the envelope does not open: it was damaged, or sealed between other banks"
        raise Refused(RejectReason.MALFORMED, detail) from None
    batch = _BATCH.decode(plain)
    ids = [each.payment for each in batch.payments] + [each.notice for each in batch.notices]
    if not ids or len({*ids}) != len(ids):
        raise Refused(RejectReason.BAD_FIELD, "the envelope is empty, or one id stands in it twice")
    return batch


def word_for(
    sender: Card, receiver: Card, id_: bytes, root: bytes, now_ms: int, signing: Ed25519PrivateKey
) -> Word:
    """The receiver's word, signed by the key of its card."""
    said = said_of(sender.chain, sender.bank, receiver.bank, id_, root, now_ms)
    return Word(now_ms, receiver.signing_key, signing.sign(said))


def is_genuine(word: Word, chain: int, sender: int, receiver: int, id_: bytes, root: bytes) -> bool:
    """Whether the key that the word names has signed exactly this. Whose key it is says a card."""
    said = said_of(chain, sender, receiver, id_, root, word.taken_ms)
    return verify_vote(word.signing_key, said, word.signature)


def said_of(
    chain: int, sender: int, receiver: int, id_: bytes, root: bytes, taken_ms: int
) -> bytes:
    """The 32 bytes that the receiver's hub signs when it promises to keep a message."""
    return _TAKEN.hash(_encode((chain, sender, receiver, id_, root, taken_ms)))


def _info(envelope: Envelope) -> bytes:
    card = envelope.card
    return bound_to(card.chain, card.bank, envelope.to, envelope.sealing_key)


def bound_to(chain: int, sender: int, receiver: int, sealing_key: bytes) -> bytes:
    """HPKE's `info`: an envelope opens only between these banks, on this network."""
    return _SEALED.hash(_encode((chain, sender, receiver, sealing_key)))


def _signed(envelope: Envelope) -> bytes:
    return _SIGNED.hash(ENVELOPE.encode(envelope))
