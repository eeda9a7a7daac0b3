"""Restores a books service from its settings, and says what the operator must then repeat."""

import asyncio
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from tallystick.deploy.bank.restore_record import mark_restored_folder
from tallystick.services.books.backup.restoration import RestoreResult, RestoreSource, restore
from tallystick.services.personal_data.record_kinds import RecordKind
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import (
    BooksConfig,
    database_url,
)
from tallystick.wallet.transport.network_file import NetworkFile

_ERASURE_LOGS_LOST = (
    "Warning: the erasure logs were lost. Repeat each erasure made after the key backup"
    " with `tallystick personal-data repair --certificate FILE`, and place later legal holds again."
)

_SCREENING_RESTORED = (
    "Warning: no payment is attested as clear until you import every sanctions list again. Import"
    " newer payees and customers before your hub resumes."
    " No clearance counts now: your officers get each hit again with its party's next payment."
    " Check the blocked amounts with `tallystick fraud screening payments`."
)


def restore_books(
    settings: BooksConfig, config: Path, kinds: Sequence[RecordKind], source: RestoreSource
) -> tuple[RestoreResult, list[str]]:
    """Restore the database and the keys that `config` names. Return the result and warnings."""
    url = database_url(settings, config.parent.resolve())
    genesis = NetworkFile.load(settings.network).genesis
    with closing(open_vault(settings, config)) as vault:
        result = asyncio.run(restore(url, vault, genesis, kinds, source))
    mark_restored_folder(source.folder, config)
    warnings = [] if result.had_erasure_log else [_ERASURE_LOGS_LOST]
    if result.screening.is_screening:
        warnings.append(_SCREENING_RESTORED)
    return result, warnings
