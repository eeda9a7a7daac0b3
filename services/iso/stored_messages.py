"""Encrypts messages for the store under their data subjects' keys, and decrypts them again.

A payment's parsed content is stored with it, so its XML is not parsed a second time.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.values import Content, Header
from tallystick.services.iso.data_subjects import Originals, data_subjects_of
from tallystick.services.iso.message_ids import PAYMENT_CONTENT_TYPES, is_payment_message, key_of
from tallystick.services.iso.search_tokens import SearchTokens, search_tokens
from tallystick.services.personal_data.vault import PersonId, Vault

PURPOSE: Final = "iso message"
ANSWER: Final = "iso answer"
PERSON_BYTES: Final = 16


class _Kept(msgspec.Struct, array_like=True, frozen=True):
    """The plaintext of a stored message. New fields must be added at the end."""

    name: str
    order: int
    header: Header | None
    reference: str | None
    canonical: bytes
    hash: bytes
    """The content hash of a message that was read in parts."""
    content: bytes
    """A payment's packed content, which avoids parsing its XML again. Empty for other messages."""


@dataclass(frozen=True, slots=True)
class New:
    """An encrypted message that is ready to be stored."""

    key: bytes
    name: str
    people: tuple[PersonId, ...]
    sealed: bytes
    tokens: SearchTokens


def rows_for(vault: Vault, messages: Sequence[Message], originals: Originals) -> list[New]:
    """Encrypt messages for storage, registering any new data subjects."""
    said = [(each.content, each.canonical) for each in messages if each.content is not None]
    people = data_subjects_of(vault, said, originals)
    sealed = vault.seal_many(
        (some, _packed(each), PURPOSE) for some, each in zip(people, messages, strict=True)
    )
    return [
        New(key_of(message), message.name, some, data, search_tokens(vault, message))
        for message, some, data in zip(messages, people, sealed, strict=True)
    ]


def unsealed(vault: Vault, rows: Iterable[tuple[bytes, bytes]]) -> list[Message | None]:
    """Decrypt (data subject ids, ciphertext) pairs into messages, giving None for erased ones."""
    opened = vault.open_many((people_of(people), sealed, PURPOSE) for people, sealed in rows)
    return [None if each is None else _unpacked(each) for each in opened]


def people_of(joined: bytes) -> tuple[PersonId, ...]:
    """Split a row's `people` column into data subject ids."""
    return tuple(
        PersonId(joined[at : at + PERSON_BYTES]) for at in range(0, len(joined), PERSON_BYTES)
    )


def _packed(message: Message) -> bytes:
    """Serialize a message for encryption. For the summary of a whole pain.001 file, only its id and
    hash are included, and no names.
    """
    kept = _Kept(
        message.name,
        message.order,
        message.header if message.canonical else None,
        message.reference,
        message.canonical,
        message.hash_of_parts,
        msgspec.msgpack.encode(message.content) if is_payment_message(message) else b"",
    )
    return msgspec.msgpack.encode(kept)


def content_from(name: str, packed: bytes, canonical: bytes) -> Content | None:
    """Decode a stored message's content, falling back to parsing its XML. Return None if neither
    form is available.
    """
    if packed:
        # Another release may have packed different fields, so fall back to the XML.
        with suppress(msgspec.ValidationError):
            content: Content = msgspec.msgpack.decode(packed, type=PAYMENT_CONTENT_TYPES[name])
            return content
    return read([canonical])[0].content if canonical else None


def _unpacked(data: bytes) -> Message:
    kept = msgspec.msgpack.decode(data, type=_Kept)
    return Message(
        kept.name,
        0,
        kept.header,
        content_from(kept.name, kept.content, kept.canonical),
        kept.canonical,
        order=kept.order,
        hash_of_parts=kept.hash,
        reference=kept.reference,
    )
