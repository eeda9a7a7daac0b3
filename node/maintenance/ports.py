"""The stores, folders and peers that ledger maintenance depends on."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.messages import CatchUpMessage
from tallystick.node.core.ports import GuardRecord, Store


class WritableStore(Store, Protocol):
    """A store that supports writes. `node.storage` has in-memory and on-disk implementations."""

    def write(self, batches: Sequence[Mapping[bytes, bytes | None]]) -> None:
        """Write all batches as one atomic, synced write."""
        ...

    def close(self) -> None: ...


class WritableGuard(GuardRecord, Protocol):
    """The double-sign guard's file. Only disaster recovery writes it while the node is stopped."""

    def write(self, record: bytes) -> None: ...

    def sync(self) -> None:
        """Make the last written record durable."""
        ...


class Folder(Protocol):
    """A node's data folder, locked against other processes. Names are relative paths such as
    `join/ready`, and every change is durable when the call returns.
    """

    @property
    def path(self) -> Path:
        """The folder's path, for messages."""
        ...

    def ledger(self) -> WritableStore:
        """Open the current ledger. Raises `OperationalError` if it is missing or unusable."""
        ...

    def open_database(self, name: str) -> WritableStore:
        """Open the database in the subfolder `name`, creating it if necessary."""
        ...

    def exists(self, name: str) -> bool: ...

    def list_entries(self, name: str) -> list[str]:
        """Return the sorted entry names of a subfolder."""
        ...

    def read(self, name: str) -> str: ...

    def write(self, name: str, text: str) -> None:
        """Write a text file atomically."""
        ...

    def move(self, name: str, destination: str) -> None:
        """Move a file or folder atomically."""
        ...

    def remove(self, name: str) -> None:
        """Delete a file or a whole folder. A crash may leave the folder partly deleted."""
        ...


class SnapshotSources(Protocol):
    """The validators from which a snapshot can be requested."""

    async def list_validators(self) -> list[NodeId]:
        """Return the sorted ids of the connected validators, or none if none connects in time."""
        ...

    async def ask(self, peer: NodeId, request: CatchUpMessage) -> CatchUpMessage | None:
        """Send a request to `peer` and return its response, or None on timeout."""
        ...
