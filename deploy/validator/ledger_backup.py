"""Backs up the ledger of a running or stopped node."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.deploy.credentials.token_files import warn_before_expiry
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.backup.manifest import Manifest
from tallystick.node.maintenance.backup.writer import BackupWriter
from tallystick.node.maintenance.backup_segments import BACKED_UP, WIRE_CHUNK_BYTES
from tallystick.node.maintenance.ledger_source import load_keys, load_node_keys, open_node_ledger
from tallystick.node.maintenance.node_client import NodeClient
from tallystick.node.maintenance.verify.findings import Progress
from tallystick.node.preflight import load_genesis
from tallystick.node.storage.key_encryption_key import KeyEncryptionKey


def back_up_node(
    settings: NodeConfig,
    destination: Path,
    token: Path | None,
    key_source: str | None,
    progress: Progress,
) -> tuple[Manifest, KeyEncryptionKey | None]:
    """Write a backup, and return its manifest and key. The default key is the node's newest."""
    keys = load_node_keys(settings) if key_source is None else load_keys([key_source])
    encryption_key = keys[-1] if keys else None
    open_writer = partial(
        BackupWriter, destination, load_genesis(settings), progress, encryption_key
    )
    manifest = write_backup(settings, open_writer, token)
    return manifest, encryption_key


def write_backup(
    settings: NodeConfig, open_writer: Callable[[], BackupWriter], token: Path | None
) -> Manifest:
    """Copy the rows from the running node if there is a token, or else from its data directory."""
    if token is not None:
        if settings.role == "observer":
            raise OperationalError(
                "an observer node cannot be backed up while it is running: stop the observer, "
                "then run this command without --token"
            )
        try:
            access_token = token.read_text().strip()
        except OSError as error:
            raise OperationalError(f"{token}: {error.strerror}") from None
        warn_before_expiry(token, access_token)
        client = NodeClient.from_settings(settings, access_token)
        writer = open_writer()
        for rows in client.stream_backup_rows():
            writer.add(rows)
        return writer.finish()
    with open_node_ledger(settings, read_only=True) as store:
        writer = open_writer()
        for rows in store.export(BACKED_UP, WIRE_CHUNK_BYTES):
            writer.add(rows)
        return writer.finish()
