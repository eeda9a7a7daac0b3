"""Restores a books service from its settings."""

import asyncio
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from shlex import quote

from tallystick.deploy.bank.restore_record import mark_restored_folder
from tallystick.services.books.backup.restoration import RestoreResult, RestoreSource, restore
from tallystick.services.personal_data.record_kinds import RecordKind
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import (
    BooksConfig,
    database_url,
)
from tallystick.wallet.transport.network_file import NetworkFile


def describe_erasure_task(result: RestoreResult, config: Path) -> str:
    """Return what staff must do after every restore. Keys that exist may still be outdated."""
    cause = "If the key database was restored, people who were erased since may be back."
    if result.were_keys_lost:
        cause = "The keys came from the backup, so people who were erased since may be back."
    command = f"tallystick personal-data repair --config {quote(str(config))} --certificate FILE"
    return f"{cause} Repeat each such erasure with `{command}`, and later changes of legal holds."


def restore_books(
    settings: BooksConfig, config: Path, kinds: Sequence[RecordKind], source: RestoreSource
) -> RestoreResult:
    """Restore the database and the keys that `config` names."""
    url = database_url(settings, config.parent.resolve())
    genesis = NetworkFile.load(settings.network).genesis
    with closing(open_vault(settings, config)) as vault:
        result = asyncio.run(restore(url, vault, genesis, kinds, source))
    if source.folder is not None:
        mark_restored_folder(source.folder, config)
    return result
