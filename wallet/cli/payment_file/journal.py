"""The journal beside a payment file: which bytes were signed for which line, and in which block they settled.

With it `pay --file` can be resumed at any time: a line that was signed is never signed again while its first bytes may still
settle, even after the ledger has forgotten the id. One JSON object per line, appended and synced before anything is sent.
"""

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from tallystick.common.atomic_files import sync_folder
from tallystick.network.wire import bounds
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.payment_file import FIELD_LENGTH_MAX, LINES_MAX
from tallystick.wallet.core.signed_transaction import Signed, unseal
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.network_file import read_bounded

ENTRY_BYTES_MAX = 2 * bounds.TRANSACTION_BYTES_MAX + 64
FILE_BYTES_MAX = LINES_MAX * 1_024
"""A usual entry has about 500 bytes; several attempts of one line fit."""

Key = tuple[bytes, bytes]
"""(account, id)."""

NO_NAMES: Mapping[Key, str] = MappingProxyType({})


class _Entry(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """What was signed (`raw`, with the id as the payment file writes it), or that it settled (`settled`, its digest)."""

    raw: Annotated[str, Meta(pattern="^([0-9a-f]{2})*$", max_length=ENTRY_BYTES_MAX)] = ""
    id: Annotated[str, Meta(max_length=FIELD_LENGTH_MAX)] = ""
    settled: Annotated[str, Meta(pattern="^([0-9a-f]{64})?$")] = ""
    height: Annotated[int, Meta(ge=0)] = 0


_decoder = msgspec.json.Decoder(_Entry)
_encoder = msgspec.json.Encoder()


@dataclass(slots=True)
class Journal:
    """`signed`: the latest bytes signed for each (account, id)."""

    path: Path
    signed: dict[Key, Signed] = field(default_factory=dict)
    names: dict[Key, str] = field(default_factory=dict)
    """The ids as payment files write them, where the journal says so."""
    settled: dict[bytes, int] = field(default_factory=dict)
    """By digest: the height of the block. What is not in it may have settled all the same."""
    _torn_bytes: int = 0
    """At the end of the file: a line whose writing broke off."""

    @classmethod
    def open(cls, path: Path, digester: Digester) -> "Journal":
        """Read it, or begin one; nothing is written. `BadFile` if it is not a journal of this network. A torn last line does not count:
        what it was about was never sent."""
        journal = cls(path)
        if not path.exists():
            return journal
        lines, journal._torn_bytes = _whole_lines(path)
        for number, line in enumerate(lines, start=1):
            try:
                entry = _decoder.decode(line)
                if entry.settled:
                    journal.settled[bytes.fromhex(entry.settled)] = entry.height
                else:
                    journal._keep(unseal(bytes.fromhex(entry.raw), digester), entry.id)
            except (msgspec.DecodeError, Refused) as error:
                raise BadFile(
                    f"{path}, line {number}: not a journal of this network: {error}",
                    hint="Without its journal a file may pay twice: look for the right one before you go on.",
                ) from None
        return journal

    def note(self, many: Iterable[Signed], names: Mapping[Key, str] = NO_NAMES) -> None:
        """Append what is about to be sent; durable when this returns. `names`: the ids as the payment file writes them."""
        entries = [(each, names.get(_key(each), "")) for each in many]
        self._append(_Entry(raw=each.raw.hex(), id=name) for each, name in entries)
        for each, name in entries:
            self._keep(each, name)

    def note_settled(self, heights: Mapping[bytes, int]) -> None:
        """Append the blocks of what has settled, by digest; what is known already is left out."""
        new = {digest: height for digest, height in heights.items() if digest not in self.settled}
        if new:
            self._append(_Entry(settled=each.hex(), height=height) for each, height in new.items())
            self.settled |= new

    def _keep(self, signed: Signed, name: str) -> None:
        self.signed[_key(signed)] = signed
        if name:
            self.names[_key(signed)] = name

    def _append(self, entries: Iterable[_Entry]) -> None:
        content = b"".join(_encoder.encode(each) + b"\n" for each in entries)
        descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        with os.fdopen(descriptor, "ab") as file:
            if self._torn_bytes:
                file.truncate(os.fstat(descriptor).st_size - self._torn_bytes)
                self._torn_bytes = 0
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        sync_folder(self.path.parent)


def _key(signed: Signed) -> Key:
    return signed.reference.account, signed.reference.id


def look_into(path: Path) -> tuple[list[tuple[bytes, str]], dict[bytes, int]]:
    """What some journal says: the signed bytes, each with the id as the payment file wrote it (or ""), and by digest the blocks in which they
    settled. Nothing is verified; what is no journal says nothing."""
    signed: list[tuple[bytes, str]] = []
    settled: dict[bytes, int] = {}
    try:
        for line in _whole_lines(path)[0]:
            entry = _decoder.decode(line)
            if entry.settled:
                settled[bytes.fromhex(entry.settled)] = entry.height
            else:
                signed.append((bytes.fromhex(entry.raw), entry.id))
    except (msgspec.DecodeError, BadFile):
        return [], {}
    return signed, settled


def _whole_lines(path: Path) -> tuple[list[bytes], int]:
    """The lines, and how many bytes a last one has whose writing broke off."""
    lines = read_bounded(path, FILE_BYTES_MAX).split(b"\n")
    return lines, len(lines.pop())
