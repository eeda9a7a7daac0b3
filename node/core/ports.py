"""The interfaces that the core requires from its environment. Only `node.composition` binds them to
implementations.
"""

from collections.abc import Callable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Protocol, TypeAlias

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import NodeId

Pairs = dict[bytes, bytes | None]
"""Rows to write, by key. None marks a deletion."""


class Store(Protocol):
    """A sorted key-value store with a single writer. Reads see every staged batch, whether or not
    it is durable.
    """

    def get(self, key: bytes) -> bytes | None: ...

    def find_missing_keys(self, keys: AbstractSet[bytes]) -> set[bytes]:
        """Return the given keys that definitely do not exist in the database, using a fast bulk
        check.

        All keys must be in one table. The remaining keys may or may not have a row; use `get` to
        find out.
        """
        ...

    def get_many(self, keys: set[bytes]) -> dict[bytes, bytes]:
        """Fetch several rows with one fast, best-effort bulk read. A key that is missing from the
        result may still exist in the database.

        All keys must be in one table.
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


class HistoryIndex(Protocol):
    """An untrusted cache of the history tree's group roots, which the core uses only at startup."""

    def read_roots(self, groups: range) -> bytes:
        """Return 32 bytes for each group: its root, or zeros if that is unknown."""
        ...

    def write_roots(self, first_group: int, roots: bytes) -> None:
        """Try to save the concatenated roots of consecutive groups."""
        ...

    def discard(self) -> None:
        """Forget every root."""
        ...


class IdHistory(Protocol):
    """The ids that this node remembers. Validators remember different ids, so only the admission of
    a client's transaction may depend on it.
    """

    def find_reservation_ends(self, keys: AbstractSet[bytes]) -> Mapping[bytes, int]:
        """Return, for each used key (account and id), the last block time at which the ledger
        rejects its reuse. The time is 0 if the ledger has forgotten the key.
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
    """Signs ledger checkpoints with the node's BLS key. The validators' signatures are later
    aggregated into one.

    The signed content derives from the certified ledger, and each signature share is persisted
    before it is sent.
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


SelectKeys: TypeAlias = Callable[[MemberSet], CheckpointSigner | None]
"""Makes the `VoteSigner` use the key that a validator set lists, and returns the matching
checkpoint signer.
"""


class GuardRecord(Protocol):
    """Read access to the file copy of this validator's signing history, which prevents double
    signing. The file is stored next to the signing key.

    The database has a second copy, which becomes durable first.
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
