"""The ledger-derived tables of pending payments, limit rows, customers and restrictions.

They belong to a generation, like the rest of `ledger.Tables`. Plain payments never write to them,
so they store account ids and asset codes instead of internal numbers.
"""

from typing import Final, NamedTuple

import msgspec
from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    ColumnElement,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    SmallInteger,
    String,
    Table,
    Text,
    func,
    literal_column,
    text,
)

from tallystick.network.wire.transactions.controls import LimitRow

decode_rows: Final = msgspec.msgpack.Decoder(tuple[LimitRow, ...]).decode
"""Decodes the columns `limit_rows` and `rows_before`."""
HAS_STOP_FLAG: Final = text("flags NOT IN (0, 16)")
"""Selects the restrictions that do more than block an amount, which have their own index."""
NO_ROWS: Final = msgspec.msgpack.encode(())

Number = BigInteger().with_variant(Integer, "sqlite")
"""A 64-bit integer in both databases. As a SQLite primary key it is the rowid and needs no
index.
"""


class PendingTables(NamedTuple):
    """The tables that complement `Tables.waits`."""

    bodies: Table
    """The signed bytes of each payment that was ever pending, by digest."""
    parties: Table
    """The accounts that may list an authorization, a deal or a queued payment, with their banks.

    `state`, `request` and `ended` are as in `waits`. Review holds have no rows.
    """
    mismatches: Table
    """The signed bytes of each side of a deal that was rejected because its terms differed."""
    pauses: Table
    """The pending payments that are paused now; see `projection.pauses`."""


class ControlTables(NamedTuple):
    """The tables of limits, restrictions and roles.

    Rows of `restrictions` and `limit_sets` are versions: `ended` is the position of the change that
    replaced the row, or NULL for the current version.
    """

    customers: Table
    """The customer pseudonym of each linked account, and the position of the link."""
    restrictions: Table
    """Each version of a restriction. A version without flags records that it was lifted.

    `subject` is an account id, or a customer's pseudonym. `step` orders the changes of one
    transaction. `kind` is that transaction's type, and `actor` its sender.
    """
    limit_sets: Table
    """Each version of a set of limit rows. `bank` is NULL for the network's sets, and `account` is
    NULL for a tier's.
    """
    upgrades: Table
    """The position of each protocol upgrade, and the level that applies after it."""
    bank_roles: Table
    """Each assignment of a bank's role. `holder` is NULL if the role was vacated."""
    attestations: Table
    """Each settled attestation of a score, screening or monitoring result, for replays.

    `digest_end` is that of the payment, as in `payments`. The three results are NULL if absent.
    """
    grants: Table
    """The events that decide who can approve for an account; see `projection.control_warnings`.

    `time_ms` is set if the account got new keys or became an approver. `threshold` is set with its
    keys, and `appointment` is a root account's signed `Appoint`.
    """
    warnings: Table
    """Each transaction that may have weakened a control, with its sender's bank."""


class IncomingTables(NamedTuple):
    """The findings on incoming payments. Stored blocks lack them, so they outlive a generation."""

    findings: Table
    """One row per finding. `position` is the block's height with the credit's index among
    those of its bank, and `step` orders the findings on one credit.
    """
    gaps: Table
    """Each run of batches that is known to exist but is not stored (`incoming_findings.Gap`)."""
    progress: Table
    """One row: the latest known batch, the block at which the log's head was last proven, and the
    shard's banks as text.
    """


def define_incoming_tables(metadata: MetaData) -> IncomingTables:
    findings = Table(
        "incoming_findings",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("bank", Number, primary_key=True, autoincrement=False),
        Column("step", SmallInteger, primary_key=True, autoincrement=False),
        Column("account", LargeBinary, nullable=False),
        Column("payment", LargeBinary, nullable=False),
        Column("asset", String(12), nullable=False),
        Column("amount_minor", Number, nullable=False),
        Column("rule", SmallInteger, nullable=False),
        Column("outcome", SmallInteger, nullable=False),
        Column("window_s", Number, nullable=False),
        Column("observed", Number, nullable=False),
        Column("threshold", Number, nullable=False),
        info={"owner": "database"},
    )
    Index("incoming_findings_bank", findings.c.bank, findings.c.position)
    Index("incoming_findings_account", findings.c.account, findings.c.position)
    gaps = Table(
        "incoming_gaps",
        metadata,
        Column("height", Number, primary_key=True, autoincrement=False),
        Column("hash", LargeBinary, nullable=False),
        Column("after", Number, nullable=False),
        Column("proven", Number, nullable=False),
        info={"owner": "database"},
    )
    progress = Table(
        "incoming_progress",
        metadata,
        Column("number", Integer, primary_key=True, autoincrement=False),
        Column("latest", Number, nullable=False),
        Column("proven", Number, nullable=False),
        Column("banks", Text, nullable=False),
        info={"owner": "database"},
    )
    return IncomingTables(findings, gaps, progress)


def define_pending_tables(metadata: MetaData, generation: int) -> PendingTables:
    bodies = Table(
        f"bodies_{generation}",
        metadata,
        Column("digest", LargeBinary, primary_key=True),
        Column("body", LargeBinary, nullable=False),
    )
    parties = Table(
        f"parties_{generation}",
        metadata,
        Column("digest", LargeBinary, primary_key=True),
        Column("account", LargeBinary, primary_key=True),
        Column("bank", Number, nullable=False),
        Column("position", Number, nullable=False),
        Column("state", SmallInteger, nullable=False),
        Column("request", LargeBinary),
        Column("ended", Number),
        sqlite_with_rowid=False,
    )
    columns = parties.c
    is_pending = parties.c.ended.is_(None)
    for name, keys in (("account", [columns.account]), ("bank", [columns.bank]), ("all", [])):
        index_name = f"parties_{name}_{generation}"
        Index(
            index_name,
            *keys,
            columns.position,
            sqlite_where=is_pending,
            postgresql_where=is_pending,
        )
        Index(f"parties_{name}_began_{generation}", *keys, columns.position)
        Index(f"parties_{name}_ended_{generation}", *keys, columns.ended)
    mismatches = Table(
        f"mismatches_{generation}",
        metadata,
        Column("deal", LargeBinary, primary_key=True),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("body", LargeBinary, nullable=False),
    )
    pauses = Table(
        f"pauses_{generation}", metadata, Column("target", LargeBinary, primary_key=True)
    )
    return PendingTables(bodies, parties, mismatches, pauses)


def define_control_tables(metadata: MetaData, generation: int) -> ControlTables:
    """Define the tables of customers, restrictions, limit rows and bank roles for a generation."""
    customers = Table(
        f"customers_{generation}",
        metadata,
        Column("account", LargeBinary, primary_key=True),
        Column("bank", Number, nullable=False),
        Column("customer", LargeBinary, nullable=False),
        Column("position", Number, nullable=False),
        sqlite_with_rowid=False,
    )
    Index(f"customers_customer_{generation}", customers.c.bank, customers.c.customer)
    bank_roles = Table(
        f"bank_roles_{generation}",
        metadata,
        Column("bank", Number, primary_key=True, autoincrement=False),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("role", String(64), primary_key=True),
        Column("holder", LargeBinary),
    )
    restrictions = _define_restrictions_table(metadata, generation)
    limit_sets = _define_limit_sets_table(metadata, generation)
    attestations = Table(
        f"attestations_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("digest_end", Number, nullable=False),
        Column("service", LargeBinary, nullable=False),
        Column("until_ms", Number, nullable=False),
        Column("score", Integer),
        Column("screening_hit", Boolean),
        Column("monitoring_hold", Boolean),
    )
    Index(f"attestations_digest_{generation}", attestations.c.digest_end)
    upgrades = Table(
        f"upgrades_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("level", Integer, nullable=False),
    )
    grants, warnings = _define_warning_tables(metadata, generation)
    return ControlTables(
        customers, restrictions, limit_sets, upgrades, bank_roles, attestations, grants, warnings
    )


def _define_warning_tables(metadata: MetaData, generation: int) -> tuple[Table, Table]:
    grants = Table(
        f"grants_{generation}",
        metadata,
        Column("account", LargeBinary, primary_key=True),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("time_ms", Number),
        Column("threshold", SmallInteger),
        Column("appointment", LargeBinary),
    )
    warnings = Table(
        f"control_warnings_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("kind", String(32), nullable=False),
        Column("bank", Number),
    )
    return grants, warnings


def _define_restrictions_table(metadata: MetaData, generation: int) -> Table:
    table = Table(
        f"restrictions_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("step", SmallInteger, primary_key=True, autoincrement=False),
        Column("bank", Number, nullable=False),
        Column("subject", LargeBinary, nullable=False),
        Column("by_authority", Boolean, nullable=False),
        Column("reference", LargeBinary, nullable=False),
        Column("flags", SmallInteger, nullable=False),
        Column("flags_before", SmallInteger, nullable=False),
        Column("asset", String(12), nullable=False),
        Column("amount_minor", Number, nullable=False),
        Column("creditor", LargeBinary, nullable=False),
        Column("kind", SmallInteger, nullable=False),
        Column("actor", LargeBinary, nullable=False),
        Column("ended", Number),
    )
    Index(f"restrictions_key_{generation}", *table.c["subject", "reference", "ended"])
    Index(
        f"restrictions_stops_{generation}",
        *table.c["bank", "ended", "position"],
        sqlite_where=HAS_STOP_FLAG,
        postgresql_where=HAS_STOP_FLAG,
    )
    Index(f"restrictions_subject_{generation}", table.c.subject, table.c.ended)
    Index(f"restrictions_bank_{generation}", table.c.bank, table.c.position)
    keys = reference_end(table), table.c.kind, table.c.position
    Index(f"restrictions_reference_end_{generation}", *keys)
    return table


def reference_end(restrictions: Table) -> ColumnElement[bytes]:
    """Return a reference's last 8 bytes, which is all that `payments` keeps of a digest."""
    # With a bound parameter, neither database would use the index.
    return func.substr(restrictions.c.reference, literal_column("25"), type_=LargeBinary)


def _define_limit_sets_table(metadata: MetaData, generation: int) -> Table:
    table = Table(
        f"limit_sets_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("step", SmallInteger, primary_key=True, autoincrement=False),
        Column("bank", Number),
        Column("account", LargeBinary),
        Column("asset", String(12), nullable=False),
        Column("tier", SmallInteger, nullable=False),
        Column("limit_rows", LargeBinary, nullable=False),
        Column("rows_before", LargeBinary, nullable=False),
        Column("actor", LargeBinary, nullable=False),
        Column("ended", Number),
    )
    Index(f"limit_sets_account_{generation}", table.c.account, table.c.asset)
    Index(f"limit_sets_bank_{generation}", table.c.bank, table.c.position)
    return table
