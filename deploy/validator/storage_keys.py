"""Rotates the keys that encrypt the data of a running or stopped node."""

import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

from tallystick.common.errors import OperationalError
from tallystick.node.config import NodeConfig
from tallystick.node.node_keys import rotate_key_files
from tallystick.node.storage.control_requests import send_control_request
from tallystick.node.storage.encrypted_store import EncryptedStore
from tallystick.node.storage.folder_contents import IDS_FOLDER
from tallystick.node.storage.folder_lock import FolderInUse
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.keyring import has_keyring, read_keyring_header

REWRITING_SECONDS_MAX = 7 * 86_400.0
"""Maximum time that `--wait` waits for a running node."""
_POLL_SECONDS = 0.1


class StorageRotation(NamedTuple):
    """The key that now decrypts the data, and whether rows are still being re-encrypted."""

    key_id: str
    key_source: str
    is_rewriting: bool
    is_running: bool


def rotate_storage_key(
    settings: NodeConfig, report_rows: Callable[[int], None], *, wait: bool
) -> StorageRotation:
    """Rotate to the last configured key. With `wait`, return once every row is re-encrypted."""
    keys = open_keys(settings.storage.sources, settings.source.parent)
    if not keys or not has_keyring(settings.data):
        raise OperationalError(
            f"the data in {settings.data} is not encrypted; see `tallystick node encrypt`"
        )
    rotate_key_files(settings, keys)  # a running node may be unable to write them
    try:
        _rekey_stopped_node(settings, wait, report_rows)
        is_running = False
    except FolderInUse:
        _rekey_running_node(settings.data, keys[-1].id, wait)
        is_running = True
    keyring = read_keyring_header(settings.data)
    is_rewriting = _is_rewriting(settings.data)
    return StorageRotation(keyring.key, keys[-1].source, is_rewriting, is_running)


def _rekey_stopped_node(
    settings: NodeConfig, wait: bool, report_rows: Callable[[int], None]
) -> None:
    from tallystick.node.storage.store_factory import open_store

    keys = open_keys(settings.storage.sources, settings.source.parent)
    with ExitStack() as cleanup:
        folders = _list_encrypted_folders(settings.data)
        stores = [cleanup.enter_context(closing(open_store(folder, keys))) for folder in folders]
        for store in reversed(stores):  # the ledger's key marks the rotation as done
            if isinstance(store, EncryptedStore):
                store.rekey(keys[-1])
                for row_count in store.reencrypt_all() if wait else ():
                    report_rows(row_count)


def _list_encrypted_folders(data: Path) -> list[Path]:
    """Return the ledger's folder, and that of the id history if there is one."""
    return [folder for folder in (data, data / IDS_FOLDER) if has_keyring(folder)]


def _is_rewriting(data: Path) -> bool:
    return any(read_keyring_header(folder).rewriting for folder in _list_encrypted_folders(data))


def _rekey_running_node(folder: Path, key_id: str, wait: bool) -> None:
    """Ask the node that is using `folder` to rotate its key, and check which key it has chosen."""
    result = send_control_request(folder, "rekey")
    if result is None:
        raise OperationalError(
            f"the node that was using {folder} has just stopped; repeat this command"
        )
    if result["key"] != key_id:
        raise OperationalError(
            f"the running node rotated to key {result['key']}, not to {key_id}; run this command "
            "with the same node.toml, key files and environment as the node"
        )
    deadline = time.monotonic() + REWRITING_SECONDS_MAX
    while wait and _is_rewriting(folder) and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
