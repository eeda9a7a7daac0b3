"""The publisher-independent form of a sanctions list."""

import zlib
from hashlib import sha256
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec import Struct

from tallystick.common.errors import OperationalError

EntryKind = Literal["person", "organization", "vessel", "aircraft", "other"]
BIC8: Final = 8
"""Length of a BIC without its branch code. A listing covers all branches of a bank."""
_REVIEWED_FIELDS: Final = 11
"""The leading fields of a `ListEntry` that its fingerprint covers. Stored decisions are bound to
fingerprints, so covering another field would reopen every cleared hit."""


class Document(NamedTuple):
    """An identifier that payments do not carry, such as a passport or registration number."""

    label: str
    number: str

    def __str__(self) -> str:
        return f"{self.label} {self.number}".strip()


class ListEntry(Struct, frozen=True, array_like=True, gc=False):
    """One listed person, organization or asset."""

    id: str
    """The publisher's identifier, which stays the same from one release of the list to the next."""
    kind: EntryKind
    name: str
    aliases: tuple[str, ...] = ()
    weak_aliases: tuple[str, ...] = ()
    """Aliases that the publisher considers too broad to identify the entry, such as nicknames."""
    identifiers: tuple[str, ...] = ()
    """BICs (without branch code), LEIs and IBANs."""
    birth_dates: tuple[str, ...] = ()
    countries: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    remarks: str = ""
    documents: tuple[Document, ...] = ()
    nationalities: tuple[str, ...] = ()
    """The countries of citizenship, birth, documents and flag, in addition to `countries`."""
    former_names: tuple[str, ...] = ()
    """The aliases that the publisher marks as no longer in use."""
    may_be_person: bool = False
    """Whether the list leaves open if this organization is in fact a person."""
    has_unrated_aliases: bool = False
    """Whether `aliases` may include weak ones, because the list does not tell them apart."""

    @property
    def fingerprint(self) -> bytes:
        """A hash of the entry. When it changes, hits on the entry must be reviewed again."""
        return compute_fingerprint(self.id, self.reviewed_content)

    @property
    def reviewed_content(self) -> bytes:
        """What the fingerprint covers besides the id."""
        return msgspec.msgpack.encode(msgspec.structs.astuple(self)[1:_REVIEWED_FIELDS])


class SanctionsList(Struct, frozen=True):
    """The result of reading a list's files."""

    entries: tuple[ListEntry, ...]
    published: str = ""
    """The publication date in ISO 8601 format, or empty if the files do not state one."""
    warnings: tuple[str, ...] = ()
    file_date: str = ""
    """The date on which the file was last written. It dates a list without `published`."""

    @property
    def name_count(self) -> int:
        """The number of names, including aliases."""
        return sum(1 + len(entry.aliases) + len(entry.weak_aliases) for entry in self.entries)


def compute_fingerprint(entry_id: str, reviewed_content: bytes) -> bytes:
    """Return the fingerprint that an entry has under this id."""
    fields = entry_id, *msgspec.msgpack.decode(reviewed_content)
    return sha256(msgspec.msgpack.encode(fields)).digest()[:16]


def encode_entries(entries: tuple[ListEntry, ...]) -> tuple[bytes, bytes]:
    """Return the stored form of a list and its digest. Neither depends on the order of entries."""
    encoded = msgspec.msgpack.encode(sorted(entries, key=lambda entry: entry.id))
    return zlib.compress(encoded, 1), sha256(encoded).digest()


def decode_entries(name: str, content: bytes, digest: bytes) -> tuple[ListEntry, ...]:
    """Decode the stored list `name`. Raise `OperationalError` unless it has this digest."""
    try:
        encoded = zlib.decompress(content)
    except zlib.error:
        encoded = b""
    if sha256(encoded).digest() != digest:
        raise OperationalError(f"the stored sanctions list {name} is corrupt; import it again")
    return msgspec.msgpack.decode(encoded, type=tuple[ListEntry, ...])
