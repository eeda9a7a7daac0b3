"""Restores a books service from its settings."""

import asyncio
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from tallystick.deploy.bank.restore_record import mark_restored_folder
from tallystick.services.books.backup.restoration import RestoreResult, RestoreSource, restore
from tallystick.services.personal_data.record_kinds import RecordKind
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import (
    BooksConfig,
    database_url,
)
from tallystick.wallet.transport.network_file import NetworkFile

REPEAT_ERASURES: Final = (
    "If the key database was lost or restored, repeat each erasure made after its recovery point"
    " with `tallystick personal-data repair --certificate FILE`, and later changes of legal holds."
)
"""Every restore says this, because a key database does not show what it has lost."""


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
