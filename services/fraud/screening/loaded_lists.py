"""A bank's lists in memory, with a cache of the results for recently screened names."""

import asyncio
from collections.abc import Sequence
from hashlib import blake2b
from os import urandom
from typing import Final

from sqlalchemy import Connection

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database import Database
from tallystick.services.books.store.screening_hits import ListMatch, ScreenedParty
from tallystick.services.books.store.screening_lists import ListVersion, content_of, digest_of
from tallystick.services.fraud.screening.entries import decode_entries
from tallystick.services.fraud.screening.name_index import Match, NameIndex

CACHED_NAMES_MAX: Final = 500_000
"""Maximum number of cached results, which take about 150 bytes each."""
DETAIL_CHARACTERS_MAX: Final = 1_000


class LoadedLists:
    """Matches parties against one set of list versions. Use it from one event loop."""

    def __init__(self, index: NameIndex, digest: bytes, threshold: int) -> None:
        self.digest = digest
        self._index, self._threshold = index, threshold
        self._secret = urandom(32)
        self._results: BoundedCache[bytes, tuple[ListMatch, ...]] = BoundedCache(
            limit=CACHED_NAMES_MAX
        )
        """Keyed by a hash, so that the process does not retain the names of erased people."""

    def is_current(self, in_force: Sequence[ListVersion]) -> bool:
        """Return whether these are the bank's lists in force, and none may be outdated. Otherwise
        a name without a match may still be listed.
        """
        return self.digest == digest_of(in_force) and not any(it.needs_import for it in in_force)

    def matches(self, party: ScreenedParty) -> tuple[ListMatch, ...]:
        """Return the entries that match a party's identifiers or name, best first."""
        key = self._key(party.name)
        if (by_name := self._results.get(key)) is None:
            by_name = self._search(party.name)
        self._results.put(key, by_name, refresh=True)
        found = [_stored(each) for one in party.identifiers for each in self._index.lookup(one)]
        unique: dict[tuple[str, bytes], ListMatch] = {}
        for each in (*found, *by_name):
            unique.setdefault(each.key, each)
        return tuple(unique.values())

    async def prepare(self, party: ScreenedParty) -> None:
        """Cache the result for a party's name without blocking the event loop."""
        if (key := self._key(party.name)) not in self._results:
            self._results.put(key, await asyncio.to_thread(self._search, party.name))

    def _search(self, name: str) -> tuple[ListMatch, ...]:
        return tuple(map(_stored, self._index.search(name, self._threshold)))

    def _key(self, name: str) -> bytes:
        return blake2b(name.encode(errors="replace"), digest_size=16, key=self._secret).digest()


async def load_lists(
    database: Database, versions: Sequence[ListVersion], threshold: int
) -> LoadedLists:
    """Read and index these lists. Raise `OperationalError` if one is corrupt or was replaced."""

    def read(connection: Connection) -> list[bytes | None]:
        return [content_of(connection, each) for each in versions]

    def index(contents: list[bytes | None]) -> NameIndex:
        lists = {}
        for each, content in zip(versions, contents, strict=True):
            if content is None:
                raise OperationalError(f"the list {each.name} was replaced while it was loading")
            lists[each.name] = decode_entries(each.name, content, each.digest)
        return NameIndex(lists)

    built = await asyncio.to_thread(index, await database.read(read))
    return LoadedLists(built, digest_of(versions), threshold)


def _stored(match: Match) -> ListMatch:
    entry = match.entry
    details = (
        ("Primary name", entry.name),
        ("Type", entry.kind),
        ("Programs", "; ".join(entry.programs)),
        ("Dates of birth", "; ".join(entry.birth_dates)),
        ("Countries", "; ".join(entry.countries)),
        ("Addresses", "; ".join(entry.addresses)),
        ("Remarks", entry.remarks),
    )
    return ListMatch(
        match.list_name,
        entry.id,
        entry.fingerprint,
        match.listed_name,
        match.score,
        match.reasons,
        tuple((label, _shortened(text)) for label, text in details if text),
    )


def _shortened(text: str) -> str:
    return text if len(text) <= DETAIL_CHARACTERS_MAX else text[: DETAIL_CHARACTERS_MAX - 1] + "…"
