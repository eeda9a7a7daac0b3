"""Paging and visibility for the tables whose rows are versions: restrictions and limit sets."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import ColumnElement, Table, and_, false, or_, select, true

from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.queries.filters import check_page_size
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import ControlDetail, Viewer


@dataclass(frozen=True, slots=True)
class ControlQuery:
    """Filters and paging for restrictions and limit sets, newest first. None matches everything."""

    account: bytes | None = None
    """Match what applies to this account, including through its customer, tier or bank."""
    bank: int | None = None
    asset: str | None = None
    """Match only the limit sets for this asset. Restrictions ignore it."""
    before: LedgerPosition | None = None
    limit: int = 50

    def __post_init__(self) -> None:
        check_page_size(self.limit)


def in_force_condition(snapshot: ReadSnapshot, table: Table) -> ColumnElement[bool]:
    """Return a SQL condition for the versions that are current at the snapshot's height."""
    end = snapshot.last_position
    return and_(table.c.position <= end, or_(table.c.ended.is_(None), table.c.ended > end))


def visible_banks_condition(
    viewer: Viewer, detail: ControlDetail, table: Table
) -> ColumnElement[bool]:
    """Return a SQL condition for the rows of the banks whose `detail` the viewer may see."""
    if not viewer.can_see_controls(detail, viewer.bank):
        return false()
    return true() if viewer.everything else table.c.bank == viewer.bank


def fetch_versions_page(
    snapshot: ReadSnapshot,
    table: Table,
    conditions: Sequence[ColumnElement[bool]],
    query: ControlQuery,
) -> tuple[Sequence[Any], LedgerPosition | None]:
    """Return one page of rows with their `time_ms`, and the cursor of the next page.

    A page never ends between the rows of one transaction.
    """
    blocks = snapshot.tables.blocks
    position = table.c.position
    max_position = snapshot.last_position
    if query.before is not None:
        max_position = min(max_position, query.before.position - 1)
    filters = [*conditions, position <= max_position]
    newest_first = select(position).where(*filters).order_by(position.desc())
    page_end = snapshot.connection.scalar(newest_first.offset(query.limit - 1).limit(1)) or 0
    rows = snapshot.connection.execute(
        select(table, blocks.c.time_ms)
        .join_from(table, blocks, blocks.c.height == height_expression(position))
        .where(*filters, position >= page_end)
        .order_by(position.desc(), *table.primary_key)
    ).all()
    if page_end and snapshot.connection.scalar(newest_first.where(position < page_end).limit(1)):
        return rows, decode_position(page_end)
    return rows, None
