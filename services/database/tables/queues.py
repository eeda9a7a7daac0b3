"""The ledger-derived tables of payment queues and business days.

They belong to a generation, like the rest of `ledger.Tables`, and store account ids and asset codes
instead of internal numbers.
"""

from typing import NamedTuple

from sqlalchemy import Column, Index, Integer, LargeBinary, MetaData, SmallInteger, String, Table

from tallystick.services.database.tables.controls import Number


class QueueTables(NamedTuple):
    """The tables of payment queues and business days."""

    queued: Table
    """The payments that are queued now. `Tables.waits` also has those that have ended.

    A bank's queue is in order of descending `priority`, then ascending `turn`. `turn` is the
    position at which the payment went to the end of its priority, or minus the position at which it
    went to the front.
    """
    calendars: Table
    """Each version of an asset's `CalendarRecord`, by the position of the change."""
    days: Table
    """The business date (YYYYMMDD) that applies from `from_ms` until `until_ms`, the day's close.

    The ledger drops old days, but these rows stay. If a calendar is withdrawn between two days, the
    time since the last close gets the following date, in a row without opening or cut-offs. Such a
    row also continues a closed day while its last netting takes further blocks.
    """


def define_queue_tables(metadata: MetaData, generation: int) -> QueueTables:
    queued = Table(
        f"queued_{generation}",
        metadata,
        Column("digest", LargeBinary, primary_key=True),
        Column("asset", String(12), nullable=False),
        Column("bank", Number, nullable=False),
        Column("priority", SmallInteger, nullable=False),
        Column("turn", Number, nullable=False),
        Column("position", Number, nullable=False),
        Column("time_ms", Number, nullable=False),
        Column("payer", LargeBinary, nullable=False),
        Column("id", LargeBinary, nullable=False),
        Column("payee", LargeBinary, nullable=False),
        Column("amount_minor", Number, nullable=False),
        Column("earliest_ms", Number, nullable=False),
        Column("settle_by_ms", Number, nullable=False),
    )
    Index(f"queued_bank_{generation}", queued.c.asset, queued.c.bank)
    calendars = Table(
        f"calendars_{generation}",
        metadata,
        Column("asset", String(12), primary_key=True),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("record", LargeBinary, nullable=False),
    )
    days = Table(
        f"business_days_{generation}",
        metadata,
        Column("asset", String(12), primary_key=True),
        Column("from_ms", Number, primary_key=True, autoincrement=False),
        Column("date", Integer, nullable=False),
        Column("open_ms", Number),
        Column("customer_cutoff_ms", Number),
        Column("interbank_cutoff_ms", Number),
        Column("until_ms", Number, nullable=False),
    )
    Index(f"business_days_date_{generation}", days.c.asset, days.c.date)
    return QueueTables(queued, calendars, days)
