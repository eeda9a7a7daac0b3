"""Finds the entries of a screening log by their subjects, in 53 bytes for each.

A process builds the index while it checks the hash chain. An index in the database could be edited
to hide a revocation.
"""

import struct
from collections.abc import Iterable, Iterator
from enum import IntEnum
from hashlib import blake2s
from typing import Final, NamedTuple, Self

BUCKET_COUNT: Final = 4_096
_KEY_BYTES: Final = 16
_RECORD: Final = struct.Struct(f"<{_KEY_BYTES}sIB32s")


class Effect(IntEnum):
    """What an entry does to a subject."""

    VOIDS = 0
    RELEASES = 1
    INHERITS = 2
    """It starts the log, and adopts a decision that was made before."""


class Mention(NamedTuple):
    """One entry on one subject."""

    key: bytes
    """The subject's hash."""
    number: int
    effect: int
    hash: bytes
    """The entry's hash, or the content's hash of an inherited release."""


class LogIndex:
    """An append-only hash table of packed records. Copies share the buckets that stay equal."""

    def __init__(self, buckets: Iterable[bytes] = ()) -> None:
        self._buckets = list(buckets) or [b""] * BUCKET_COUNT

    def __copy__(self) -> Self:
        return type(self)(self._buckets)

    def __iter__(self) -> Iterator[Mention]:
        for bucket in filter(None, self._buckets):
            yield from map(Mention._make, _RECORD.iter_unpack(bucket))

    def add(self, subject: str, number: int, effect: Effect, hash_: bytes) -> None:
        key, slot = _locate(subject)
        self._buckets[slot] += _RECORD.pack(key, number, effect, hash_)

    def find(self, subject: str) -> list[Mention]:
        """Return a subject's mentions, oldest first."""
        key, slot = _locate(subject)
        bucket, mentions, offset = self._buckets[slot], [], -1
        while (offset := bucket.find(key, offset + 1)) >= 0:
            if offset % _RECORD.size == 0:
                mentions.append(Mention._make(_RECORD.unpack_from(bucket, offset)))
        return mentions

    def iter_lost_histories(self, other: "LogIndex") -> Iterator[list[Mention]]:
        """Yield the mentions of each subject of which another index may lack some."""
        for bucket, other_bucket in zip(self._buckets, other._buckets, strict=True):
            if bucket is not other_bucket and not other_bucket.startswith(bucket):
                histories: dict[bytes, list[Mention]] = {}
                for mention in map(Mention._make, _RECORD.iter_unpack(bucket)):
                    histories.setdefault(mention.key, []).append(mention)
                yield from histories.values()


def _locate(subject: str) -> tuple[bytes, int]:
    key = blake2s(subject.encode()).digest()[:_KEY_BYTES]
    return key, int.from_bytes(key[:2]) % BUCKET_COUNT
