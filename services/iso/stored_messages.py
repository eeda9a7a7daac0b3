"""A message as the store has it: sealed for the people whom it concerns, and read again without parsing its XML anew."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.values import Content, Header
from tallystick.services.iso.data_subjects import Originals, people_in
from tallystick.services.iso.message_ids import PAYING, key_of, pays
from tallystick.services.personal_data.vault import PersonId, Vault

PURPOSE: Final = "iso message"
ANSWER: Final = "iso answer"
PERSON_BYTES: Final = 16


class _Kept(msgspec.Struct, array_like=True, frozen=True):
    """What is sealed. Fields are added at the end only."""

    name: str
    order: int
    header: Header | None
    reference: str | None
    canonical: bytes
    hash: bytes
    """Of a message that was read in parts."""
    content: bytes
    """The value, so that a payment's XML is parsed once only; empty for messages of other kinds."""


@dataclass(frozen=True, slots=True)
class New:
    """A message that is about to be kept."""

    key: bytes
    name: str
    people: tuple[PersonId, ...]
    sealed: bytes


def rows_for(vault: Vault, messages: Sequence[Message], originals: Originals) -> list[New]:
    """Seal messages. Their people are looked up, or become known."""
    said = [(each.content, each.canonical) for each in messages if each.content is not None]
    people = people_in(vault, said, originals)
    sealed = vault.seal_many(
        (some, _packed(each), PURPOSE) for some, each in zip(people, messages, strict=True)
    )
    return [
        New(key_of(message), message.name, some, data)
        for message, some, data in zip(messages, people, sealed, strict=True)
    ]


def unsealed(vault: Vault, rows: Iterable[tuple[bytes, bytes]]) -> list[Message | None]:
    """Messages from their people and sealed bytes; None where somebody has been erased."""
    opened = vault.open_many((people_of(people), sealed, PURPOSE) for people, sealed in rows)
    return [None if each is None else _unpacked(each) for each in opened]


def people_of(joined: bytes) -> tuple[PersonId, ...]:
    """The ids that a row has in one field."""
    return tuple(
        PersonId(joined[at : at + PERSON_BYTES]) for at in range(0, len(joined), PERSON_BYTES)
    )


def _packed(message: Message) -> bytes:
    """Return what is sealed. Of a pain.001 as a whole that is its id and its hash: the names stand in its orders."""
    kept = _Kept(
        message.name,
        message.order,
        message.header if message.canonical else None,
        message.reference,
        message.canonical,
        message.hash_of_parts,
        msgspec.msgpack.encode(message.content) if pays(message) else b"",
    )
    return msgspec.msgpack.encode(kept)


def content_from(name: str, packed: bytes, canonical: bytes) -> Content | None:
    """Return what a kept message says: from its packed value if it has one, else from its XML. None if it has neither."""
    if packed:
        # Another release may have packed other fields. The XML says the same.
        with suppress(msgspec.ValidationError):
            content: Content = msgspec.msgpack.decode(packed, type=PAYING[name])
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
