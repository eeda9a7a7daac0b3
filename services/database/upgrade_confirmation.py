"""Keeps a bank from starting until its operator has confirmed what an upgrade changes for the hub.

A database that a gateway of an earlier release has used needs one confirmation. It is asked for
before the migration, so that the earlier release can still run. A restore migrates its copy without
asking, and the confirmation then stays due. `deploy.upgrade` shows the plan and confirms it.
"""

from sqlalchemy import Connection, exists, inspect, select, table, update

from tallystick.common.errors import OperationalError
from tallystick.services.database.tables.gateway import GATEWAY, MESSAGES
from tallystick.services.database.tables.upgrades import CONFIRMATIONS


class UpgradeUnconfirmed(OperationalError):
    """The bank's operator has not confirmed this release's upgrade plan."""


def is_confirmation_due(connection: Connection) -> bool:
    """Return whether the operator must still confirm. This reads the schema of any release."""
    if not inspect(connection).has_table(CONFIRMATIONS.name):
        return has_gateway_history(connection)
    return bool(connection.scalar(select(exists().where(CONFIRMATIONS.c.confirmed_ms.is_(None)))))


def has_gateway_history(connection: Connection) -> bool:
    """Return whether a gateway has registered, or has stored a message as that of 0.2.0 did."""
    names = {GATEWAY.name, MESSAGES.name}.intersection(inspect(connection).get_table_names())
    return any(connection.scalar(select(exists().select_from(table(name)))) for name in names)


def require_confirmation(connection: Connection) -> None:
    """Raise `UpgradeUnconfirmed` with the remedy if the confirmation is due."""
    if is_confirmation_due(connection):
        raise UpgradeUnconfirmed(
            "this release changes what the bank's payment hub receives, and the upgrade is not "
            "confirmed; see its plan with `tallystick bank setup`, or without a bank.toml with "
            "`tallystick books migrate --config BOOKS.toml --gateway ISO.toml`"
        )


def record_confirmation(connection: Connection, now_ms: int) -> None:
    """Record the confirmation in a migrated database."""
    is_due = CONFIRMATIONS.c.confirmed_ms.is_(None)
    connection.execute(update(CONFIRMATIONS).where(is_due).values(confirmed_ms=now_ms))
