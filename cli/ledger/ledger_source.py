"""Opens the ledger given on a command line as a node configuration, a data directory or a
backup.
"""

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis, genesis_from_json
from tallystick.node.config import NodeConfig, load_config
from tallystick.node.maintenance.atomic_swap import unfinished
from tallystick.node.maintenance.backup.manifest import GENESIS, MANIFEST, read_manifest
from tallystick.node.maintenance.backup.restore import fill
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.store_factory import Keys, open_ledger, scratch_in
from tallystick.node.storage.folder_lock import FolderInUse, FolderLock, FolderNotWritable
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import NodeStore
from tallystick.node.storage.temporary_copy import readable_copy

SCRATCH = "scratch"
"""Name of the directory next to a ledger that holds a command's temporary files. It is deleted
afterwards.
"""


@dataclass(frozen=True, slots=True)
class LedgerLocation:
    """The location of a local ledger: a data directory or a backup."""

    folder: Path
    genesis: Genesis
    backup: bool
    keys: Keys
    """The keys that decrypt the ledger."""
    archive: Path | None = None
    """The archive directory for old blocks, if one is configured."""


def keys_of(settings: NodeConfig) -> Keys:
    """Return the keys that decrypt the node's data directory. The result is empty if the data is
    not encrypted.
    """
    return open_keys(settings.storage.sources, settings.source.parent)


def keys_named(sources: Sequence[str]) -> Keys:
    """Load the keys given on the command line. Paths are relative to the current directory."""
    return open_keys(sources, Path())


def locate_ledger(
    target: Path | None, config: Path | None, genesis: Path | None, opens: Sequence[str] = ()
) -> LedgerLocation:
    """Locate the ledger given on the command line, with its genesis document and decryption keys.

    `opens` lists key sources for a backup. Raise `OperationalError` if something is missing.
    """
    if (target is None) == (config is None):
        raise OperationalError(
            "specify exactly one ledger: a directory, or --config with a node.toml"
        )
    if target is not None and target.is_file():
        config = target
    if config is not None:
        settings = load_config(config)
        genesis_file, archive = read_genesis(settings.genesis), settings.storage.archive
        return LedgerLocation(settings.data, genesis_file, False, keys_of(settings), archive)
    folder = target or Path()
    if (folder / MANIFEST).is_file():
        return LedgerLocation(
            folder, read_genesis(genesis or folder / GENESIS), True, keys_named(opens)
        )
    if not (folder / "ledger").is_dir():
        raise OperationalError(f"{folder} does not contain a ledger, a backup or an archive")
    if genesis is None:
        raise OperationalError(
            f"--genesis is required: {folder} is verified against the network's genesis file"
        )
    return LedgerLocation(folder, read_genesis(genesis), False, keys_named(opens))


def read_genesis(path: Path) -> Genesis:
    """Read a genesis document from a file. Raise `OperationalError` if it is missing or invalid."""
    try:
        with path.open("rb") as file:
            return genesis_from_json(file.read(bounds.GENESIS_FILE_BYTES_MAX + 1))
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    except Refused as refused:
        raise OperationalError(f"{path} is not a genesis file: {refused.detail}") from None


@contextmanager
def ledger_of(settings: NodeConfig, *, to_read: bool = False) -> Iterator[NodeStore]:
    """Open a stopped node's ledger. Raise `OperationalError` if the node is running, or if a
    repair, restore or join is unfinished.

    With `to_read`, nothing is written, so the directory does not have to be writable.
    """
    if (sentence := unfinished(settings.data)) is not None:
        raise OperationalError(sentence)
    with ExitStack() as stack:
        if to_read:
            folder, held = stack.enter_context(locked_for_reading(settings.data))
        else:
            folder, held = settings.data, lock_data_folder(settings.data)
            stack.callback(held.release)
        store = open_ledger(folder, keys_of(settings), held)
        stack.callback(store.close)
        yield store


@contextmanager
def locked_for_reading(folder: Path) -> Iterator[tuple[Path, FolderLock]]:
    """Lock a node's data directory for reading, and yield its path and the lock. If the directory
    is read-only, a temporary copy is used instead.

    Error messages always refer to the original directory.
    """
    try:
        held = lock_data_folder(folder)
    except FolderNotWritable:
        held = None
    if held is not None:
        try:
            yield folder, held
        finally:
            held.release()
        return
    with ExitStack() as stack:
        try:
            copy = stack.enter_context(readable_copy(folder))
        except FolderInUse:
            raise _in_use_error(folder) from None
        held = FolderLock(copy)
        stack.callback(held.release)
        try:
            yield copy, held
        except OperationalError as error:
            raise OperationalError(str(error).replace(str(copy), str(folder))) from None


@contextmanager
def opened(place: LedgerLocation) -> Iterator[tuple[NodeStore, Callable[[], WritableStore]]]:
    """Open a ledger or a backup for reading. Yield it together with a function that creates an
    empty scratch database, which is deleted on exit.

    A backup is first unpacked into a temporary database, which verifies its file hashes; the backup
    itself is never modified. Raise `OperationalError` if a node is using the directory.
    """
    with ExitStack() as stack:
        if place.backup:
            scratch = Path(stack.enter_context(TemporaryDirectory(prefix="tallystick-")))
            store = scratch_in(scratch / "backup")
            stack.callback(store.close)
            manifest = read_manifest(place.folder)
            fill(store, place.folder, manifest, place.genesis, opens=place.keys)
        else:
            folder, held = stack.enter_context(locked_for_reading(place.folder))
            scratch = folder / SCRATCH
            shutil.rmtree(scratch, ignore_errors=True)  # left over from a killed run
            stack.callback(shutil.rmtree, scratch, ignore_errors=True)
            store = open_ledger(folder, place.keys, held)
            stack.callback(store.close)
        yield store, lambda: scratch_in(scratch / "again")


def lock_data_folder(folder: Path) -> FolderLock:
    """Lock a data directory so that no node can use it, and return the lock. Raise
    `OperationalError` if it is missing or in use, or `FolderNotWritable` if it is not writable.
    """
    if not folder.is_dir():
        raise OperationalError(f"no such directory: {folder}")
    try:
        return FolderLock(folder)
    except FolderInUse:
        raise _in_use_error(folder) from None


def _in_use_error(folder: Path) -> OperationalError:
    return OperationalError(
        f"{folder} is in use: the node is running. Stop it first or, for a validator, create a "
        "backup (`tallystick ledger backup` with --token) and use that"
    )


def guard_record(settings: NodeConfig) -> bytes | None:
    """Return the record that a validator keeps of what it has signed, to prevent double signing.
    Return None if the node has never signed or is an observer.
    """
    if settings.guard is None:
        return None
    guard = GuardFile(settings.guard)
    try:
        return guard.read()
    finally:
        guard.close()
