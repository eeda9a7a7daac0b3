"""Carries out a confirmed upgrade: migrates the databases, and records the confirmation."""

import fcntl
from contextlib import suppress
from pathlib import Path

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.deploy.upgrade.unread_rejections import list_unread_rejections
from tallystick.services.books.app.migration import migrate_open_databases
from tallystick.services.database.migration_runner import (
    has_pending_migrations,
    require_stopped_services,
)
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.upgrade_confirmation import record_confirmation
from tallystick.services.iso.instance import LOCK_FILE
from tallystick.services.sql.connections import require_primary


async def confirm_upgrade(books: Books, plan: UpgradePlan) -> None:
    """Migrate and confirm. It can be repeated after an interruption.

    Raises `OperationalError`, and changes nothing, while an earlier release's service runs.
    """
    if await books.database.write(has_pending_migrations):
        _require_stopped_gateway(plan.gateway_folder)
        await books.database.write(require_stopped_services)
    await _require_current_plan(books, plan)
    await migrate_open_databases(books)
    await books.database.write_durably(record_confirmation, unix_ms())


async def _require_current_plan(books: Books, plan: UpgradePlan) -> None:
    """The gateway may have stopped only while the operator was reading the plan."""
    with require_primary():
        ids = await books.database.read(list_unread_rejections, books.keys, plan.gateway_folder)
    if not set(ids) <= set(plan.rejections):
        raise OperationalError(
            "the gateway has written further rejections since the plan was shown; repeat this "
            "command to see them"
        )


def _require_stopped_gateway(folder: Path) -> None:
    """The migration's own check misses a gateway on SQLite, which holds no lease."""
    with suppress(FileNotFoundError), (folder / LOCK_FILE).open("rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OperationalError(
                f"a gateway of an earlier release is using {folder}; stop all of the bank's "
                "services on every instance, and try again"
            ) from None
