"""Finds the ledger position from which a protocol level's feature applies."""

from collections.abc import Callable

from sqlalchemy import Connection, func, select

from tallystick.contracts.protocol_levels import LEVELS, Level
from tallystick.services.database.tables.ledger import Tables


def find_binding_orders_position(connection: Connection, tables: Tables) -> int | None:
    """Return the position after which `Level.binding_orders` applies, if it has been reached."""
    return find_upgrade_position(connection, tables, lambda level: level.binding_orders)


def find_upgrade_position(
    connection: Connection, tables: Tables, has_feature: Callable[[Level], bool]
) -> int | None:
    """Return the position of the first upgrade to a level with a feature, if there has been one."""
    upgrades = tables.controls.upgrades.c
    levels = [level.number for level in LEVELS.values() if has_feature(level)]
    query = select(func.min(upgrades.position)).where(upgrades.level.in_(levels))
    position: int | None = connection.scalar(query)
    return position
