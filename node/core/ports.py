"""The interfaces that the core requires from its environment. Only `node.composition` binds them to
implementations.
"""

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Protocol

from tallystick.network.wire.ids import NodeId

Pairs = dict[bytes, bytes | None]
"""Rows to write, by key. None marks a deletion."""


class Store(Protocol):
    """A sorted key-value store with a single writer. Reads see every staged batch, whether or not
    it is durable.
    """

    def get(self, key: bytes) -> bytes | None: ...

    def lacking(self, keys: AbstractSet[bytes]) -> set[bytes]:
        """Return those of `keys` that definitely have no row, using a cheap bulk check.

        All keys must be in one table. The remaining keys may or may not have a row; use `get` to
        find out.
        """
        ...

    def found(self, keys: set[bytes]) -> dict[bytes, bytes]:
        """Return the rows that can be read cheaply in bulk for `keys`, which must be in one table.
        Keys missing from the result may still have a row.
        """
        ...

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield each key-value pair whose key starts with `prefix`.

        Tables keyed by height are returned in ascending order. The order of other tables is
        unspecified, because an encrypted store hides their keys.
        """
        ...

    def stage(self, pairs: Mapping[bytes, bytes | None]) -> None:
        """Make a write batch visible to reads before it is durable. None marks a deletion.

        The core stages a batch before returning it in `Effects.persist`, and the driver then passes
        the same batch to the disk writer.
        """
        ...


class VoteSigner(Protocol):
    """Signs with the node's Ed25519 vote key. Callers consult the double-sign guard first."""

    @property
    def node(self) -> NodeId: ...

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature of `message`."""
        ...


class CheckpointSigner(Protocol):
    """Signs checkpoints with the node's BLS key. The signed content derives from the certified
    ledger, and each share is persisted before it is sent.
    """

    @property
    def public_key(self) -> bytes:
        """The 48-byte public key. The node signs only while this key is in the current validator
        set.
        """
        ...

    def sign(self, message: bytes) -> bytes:
        """Return the deterministic 96-byte signature of `message`."""
        ...


class GuardRecord(Protocol):
    """The copy of the double-sign guard's record that is stored next to the vote key. The
    database's copy becomes durable first.
    """

    def read(self) -> bytes | None:
        """Return the latest record, or None if none was ever written. After a power failure, it may
        be older than the database's copy.
        """
        ...


class VerifyVote(Protocol):
    """Verifies a vote signature. Production uses Ed25519, and the simulator uses a faster
    equivalent.
    """

    def __call__(self, key: bytes, message: bytes, signature: bytes, /) -> bool: ...
