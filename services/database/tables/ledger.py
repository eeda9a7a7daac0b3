"""The tables that are derived from the ledger, for both SQLite and PostgreSQL.

Ledger-derived data is in tables that belong to a *generation*. A release can build a new generation
alongside the old one from the tables in `permanent`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from struct import unpack
from typing import Final

from sqlalchemy import (
    Boolean,
    Column,
    Dialect,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    SmallInteger,
    String,
    Table,
    TypeDecorator,
)

from tallystick.network.wire.transactions import Attest, Issue, Redeem, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.database.tables.controls import (
    ControlTables,
    PendingTables,
    define_control_tables,
    define_pending_tables,
)
from tallystick.services.database.tables.controls import Number as Number  # noqa: PLC0414  # an explicit re-export
from tallystick.services.database.tables.queues import QueueTables, define_queue_tables


class BigTotal(TypeDecorator[int]):
    """A column type that stores a total as decimal text, because SQL integers overflow at 2**63.

    These values are only ever added up in Python.
    """

    impl = String(48)
    cache_ok = True

    def process_bind_param(self, value: int | None, dialect: Dialect) -> str | None:
        return None if value is None else str(value)

    def process_result_value(self, value: str | None, dialect: Dialect) -> int | None:
        return None if value is None else int(value)


FORMAT: Final = 7
"""Schema version of the generation tables.

A release that changes the tables increments it, and rebuilds them when it first starts.
"""
CHUNK_ENTRIES: Final = 1_024
"""Number of entries summarized by one row of `stretches`."""
NO_ASSET: Final = 0
"""The asset number used in `entries` for all invalid asset codes."""
QUARTER_MS: Final = 900_000
"""The length of an interval in `flows` and `holdings`."""
SETTLED: Final = 0
"""The `reason` value of settled payments."""
REMOVAL_KINDS: Final = (NUMBER_BY_KIND[Seize], NUMBER_BY_KIND[Redeem])
"""The kinds that debit an account without counting towards its limits."""
ATTEST: Final = NUMBER_BY_KIND[Attest]


@dataclass(frozen=True, slots=True)
class Tables:
    """One complete set of the tables that are derived from the ledger. Each set is called a
    generation, and a rebuild creates a new one.
    """

    generation: int
    metadata: MetaData
    blocks: Table
    """One row per block, with its time, block hash and transaction count."""
    accounts: Table
    """Maps each account to the internal number that the other tables use.

    `participant` is NULL for an account that was mentioned but does not exist. `address` is its
    permanent Ethereum address: that of the single key it was opened with, unless an earlier account
    has that address, and otherwise the account id. In a feed, another bank's accounts other than
    its root have neither `tier` nor `address`, and `opened` is when they were announced.
    """
    banks: Table
    """The id, name and current `BankFlag` bits of each current or former member bank."""
    keys: Table
    """Maps a key's address to each account that the key can currently spend from on its own."""
    assets: Table
    """Maps asset codes to internal numbers. `exponent` is NULL for a code that is not a real
    asset.
    """
    payments: Table
    """One row per leg of each transaction outcome, in ledger order.

    `leg` is the index in an instruction's legs, and 0 for other kinds. An outcome has rows only for
    the legs that its sender pays. For a transaction that is not a payment, `payee` is the account
    that it opened or rekeyed, the root account of the bank that it changed, or NULL. `asset` and
    `amount_minor` are then NULL. A seizure has such a row for its sender; if it settled, that is
    leg 1, and leg 0 moves the holder's money.

    `amount_minor` is the amount paid if the leg settled, and otherwise the amount requested.
    `payer_minor` is the change in the payer's balance, or NULL if that is minus `amount_minor`.
    `findings` is set, in the first leg, only if a rule's result was not ALLOW or 80% of a limit was
    used. `id_suffix` and `digest_end` are the last 8 bytes of the id and of the EIP-712 digest; the
    full digest is in the stored block. `request` is what the payment refers to, or NULL.
    """
    entries: Table
    """One row per side of a payment: the change in one account, and the resulting balance.

    A rejected payment or issuance has only a payer entry, which changes nothing. A settled issuance
    has only a payee entry. `side` is twice the leg, plus 1 for the payee.
    `asset` is 0 for all invalid codes. `number` counts the entries per account and asset, from
    1. The cumulative outflow is `out_minor` + `out_turns` · 2**63, so two rows give a period's
    totals.
    """
    stretches: Table
    """The lowest balance in each chunk of `CHUNK_ENTRIES` entries per account and asset, keyed by
    its end.
    """
    changes: Table
    """The signed bytes of each settled change to limits, tiers, assets or roles, keyed by position.

    `only_tiers` marks changes that affect only tiers. There is one of those for every customer
    whose tier changes, but few of the others.
    """
    tiers: Table
    """Each change to an account's tier, with the previous tier in `before`."""
    bank_changes: Table
    """The signed bytes of each settled `ChangeBank` and `ChangeAsset`, and of each `ReplaceKeys` by
    which a root account replaced its own keys. For an asset, `bank` is the issuer.
    """
    waits: Table
    """One row per leg of each payment that was ever pending, with its details and deadline.

    `state` is the `PendingState` that it waited in. Every state except QUEUED reserves the amount.
    `ended` is the position of its final outcome, or NULL while it is pending. `decision` is the
    position of the last settled `Decide` or `Resolve` for it. Under dual approval, `first_decision`
    is the one before.
    """
    flows: Table
    """Each bank's totals sent and received per 15-minute interval, asset (0: none) and reason (0:
    settled).

    `lowest_minor` is the lowest net position (received minus sent) since the interval began.
    `timed` counts the time-specific obligations among the payments. Markers are not counted.
    """
    holdings: Table
    """Each bank's total balance per asset at the end of every 15-minute interval in which it
    changed.
    """
    gaps: Table
    """Each run of blocks that a base state replaced (see `gaps`), with its governance records."""
    pending: PendingTables
    controls: ControlTables
    queues: QueueTables


@lru_cache(maxsize=4)
def define_generation_tables(generation: int) -> Tables:
    """Return the definitions of the ledger-derived tables for a generation number, which is the
    suffix of their names. The tables do not have to exist.

    All callers share the definitions, because SQLAlchemy caches statements by table object. Do
    not change them.
    """
    metadata = MetaData(info={"owner": "books"})

    blocks = Table(
        f"blocks_{generation}",
        metadata,
        Column("height", Number, primary_key=True, autoincrement=False),
        Column("time_ms", Number, nullable=False),
        Column("link", LargeBinary, nullable=False),
        Column("transactions", Integer, nullable=False),
    )
    Index(f"blocks_time_{generation}", blocks.c.time_ms)
    Index(f"blocks_link_{generation}", blocks.c.link)
    accounts, banks, assets, keys = _define_lookup_tables(metadata, generation)
    payments, entries = _define_payment_tables(metadata, generation)
    stretches, flows, holdings = _define_aggregate_tables(metadata, generation)
    changes, tiers, bank_changes = _define_governance_tables(metadata, generation)
    waits = _define_pending_payments_table(metadata, generation)
    return Tables(
        generation,
        metadata,
        blocks,
        accounts,
        banks,
        keys,
        assets,
        payments,
        entries,
        stretches,
        changes,
        tiers,
        bank_changes,
        waits,
        flows,
        holdings,
        _define_gaps_table(metadata, generation),
        define_pending_tables(metadata, generation),
        define_control_tables(metadata, generation),
        define_queue_tables(metadata, generation),
    )


def _define_gaps_table(metadata: MetaData, generation: int) -> Table:
    return Table(
        f"gaps_{generation}",
        metadata,
        Column("last", Number, primary_key=True, autoincrement=False),
        *(Column(name, Number, nullable=False) for name in ("first", "begin_ms", "end_ms")),
        Column("governance", LargeBinary, nullable=False),
    )


def _define_lookup_tables(metadata: MetaData, generation: int) -> tuple[Table, ...]:
    """Define the lookup tables for accounts, banks, assets and spending keys."""
    accounts = Table(
        f"accounts_{generation}",
        metadata,
        Column("number", Integer, primary_key=True, autoincrement=False),
        Column("account", LargeBinary, nullable=False),
        Column("participant", Number),
        Column("serial", Number),
        Column("tier", SmallInteger),
        Column("opened", Number),
        Column("address", LargeBinary),
    )
    Index(f"accounts_account_{generation}", accounts.c.account, unique=True)
    Index(f"accounts_address_{generation}", accounts.c.address, unique=True)
    Index(f"accounts_bank_{generation}", accounts.c.participant, accounts.c.serial)
    banks = Table(
        f"banks_{generation}",
        metadata,
        Column("number", Number, primary_key=True, autoincrement=False),
        Column("name", String(64), nullable=False),
        Column("flags", SmallInteger, nullable=False),
    )
    assets = Table(
        f"assets_{generation}",
        metadata,
        Column("number", Integer, primary_key=True, autoincrement=False),
        Column("code", String(12), nullable=False, unique=True),
        Column("exponent", SmallInteger),
        Column("issuer", Number),
    )
    keys = Table(
        f"keys_{generation}",
        metadata,
        Column("address", LargeBinary, primary_key=True),
        Column("account", Integer, primary_key=True, autoincrement=False),
        sqlite_with_rowid=False,
    )
    Index(f"keys_account_{generation}", keys.c.account)
    return accounts, banks, assets, keys


def _define_payment_tables(metadata: MetaData, generation: int) -> tuple[Table, Table]:
    """Define the table of payments and the table of per-account history entries.

    Their partial indexes cost nothing for rows that do not match.
    """
    payments = Table(
        f"payments_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("leg", SmallInteger, primary_key=True, autoincrement=False),
        Column("kind", SmallInteger, nullable=False),
        Column("payer", Integer, nullable=False),
        Column("payee", Integer),
        Column("asset", Integer),
        Column("amount_minor", Number),
        Column("status", SmallInteger, nullable=False),
        Column("reason", Integer, nullable=False),
        Column("cause", SmallInteger, nullable=False),
        Column("id", LargeBinary, nullable=False),
        Column("id_end", Number, nullable=False),
        Column("digest_end", Number, nullable=False),
        Column("findings", LargeBinary),
        Column("request", LargeBinary),
        Column("payer_minor", Number),
        sqlite_with_rowid=False,
    )
    columns = payments.c
    Index(f"payments_id_{generation}", columns.id_end)
    Index(f"payments_digest_{generation}", columns.digest_end)
    partial_indexes = (
        ("reason", (columns.reason, columns.position), columns.reason != 0),
        ("payer", (columns.payer, columns.position), columns.reason != 0),
        ("payee", (columns.payee, columns.position), columns.reason != 0),
        ("findings", (columns.position,), columns.findings.is_not(None)),
        ("request", (columns.request,), columns.request.is_not(None)),
        ("issues", (columns.asset, columns.position), columns.kind == NUMBER_BY_KIND[Issue]),
        ("removals", (columns.position,), columns.kind.in_(REMOVAL_KINDS)),
        ("administrative", (columns.position,), columns.asset.is_(None) & (columns.kind != ATTEST)),
    )
    for name, keys, predicate in partial_indexes:
        Index(
            f"payments_{name}_{generation}",
            *keys,
            sqlite_where=predicate,
            postgresql_where=predicate,
        )
    entries = Table(
        f"entries_{generation}",
        metadata,
        Column("account", Integer, primary_key=True, autoincrement=False),
        Column("asset", Integer, primary_key=True, autoincrement=False),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("side", SmallInteger, primary_key=True, autoincrement=False),
        Column("other", Integer),
        Column("amount_minor", Number, nullable=False),
        Column("balance_minor", Number, nullable=False),
        Column("number", Number, nullable=False),
        Column("out_minor", Number, nullable=False),
        Column("out_turns", SmallInteger, nullable=False),
        sqlite_with_rowid=False,
    )
    return payments, entries


def _define_governance_tables(metadata: MetaData, generation: int) -> tuple[Table, Table, Table]:
    changes = Table(
        f"changes_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("only_tiers", SmallInteger, nullable=False),
        Column("body", LargeBinary, nullable=False),
    )
    is_rule_change = changes.c.only_tiers == 0
    Index(
        f"changes_rules_{generation}",
        changes.c.position,
        sqlite_where=is_rule_change,
        postgresql_where=is_rule_change,
    )
    tiers = Table(
        f"tiers_{generation}",
        metadata,
        Column("account", Integer, primary_key=True, autoincrement=False),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("before", SmallInteger, nullable=False),
        sqlite_with_rowid=False,
    )
    bank_changes = Table(
        f"bank_changes_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("bank", Number, nullable=False),
        Column("body", LargeBinary, nullable=False),
    )
    return changes, tiers, bank_changes


def _define_pending_payments_table(metadata: MetaData, generation: int) -> Table:
    waits = Table(
        f"waits_{generation}",
        metadata,
        Column("digest", LargeBinary, primary_key=True),
        Column("leg", SmallInteger, primary_key=True, autoincrement=False),
        Column("state", SmallInteger, nullable=False),
        Column("position", Number, nullable=False),
        Column("payer", Integer, nullable=False),
        Column("payee", Integer, nullable=False),
        Column("asset", Integer, nullable=False),
        Column("amount_minor", Number, nullable=False),
        Column("until_ms", Number, nullable=False),
        Column("ended", Number),
        Column("request", LargeBinary),
        Column("first_decision", Number),
        Column("decision", Number),
        Column("is_within_limits", Boolean, nullable=False),  # held by no basic limit
        sqlite_with_rowid=False,
    )
    is_pending = waits.c.ended.is_(None)
    Index(
        f"waits_open_{generation}",
        waits.c.position,
        sqlite_where=is_pending,
        postgresql_where=is_pending,
    )
    Index(f"waits_payer_{generation}", waits.c.payer, waits.c.position)
    Index(f"waits_ended_{generation}", waits.c.payer, waits.c.ended)
    return waits


def _define_aggregate_tables(metadata: MetaData, generation: int) -> tuple[Table, Table, Table]:
    """Define the aggregate tables, which are maintained on write so that queries need not scan
    history.
    """
    stretches = Table(
        f"stretches_{generation}",
        metadata,
        Column("account", Integer, primary_key=True, autoincrement=False),
        Column("asset", Integer, primary_key=True, autoincrement=False),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("lowest_minor", Number, nullable=False),
        Column("lowest_at", Number, nullable=False),
        sqlite_with_rowid=False,
    )
    flows = Table(
        f"flows_{generation}",
        metadata,
        Column("quarter", Integer, primary_key=True, autoincrement=False),
        Column("bank", Number, primary_key=True, autoincrement=False),
        Column("asset", Integer, primary_key=True, autoincrement=False),
        Column("reason", Integer, primary_key=True, autoincrement=False),
        Column("payments", Number, nullable=False),
        Column("out_minor", BigTotal, nullable=False),
        Column("in_minor", BigTotal, nullable=False),
        Column("lowest_minor", BigTotal, nullable=False),
        Column("timed", Number, nullable=False),
        Column("timed_minor", BigTotal, nullable=False),
        sqlite_with_rowid=False,
    )
    holdings = Table(
        f"holdings_{generation}",
        metadata,
        Column("bank", Number, primary_key=True, autoincrement=False),
        Column("asset", Integer, primary_key=True, autoincrement=False),
        Column("quarter", Integer, primary_key=True, autoincrement=False),
        Column("balance_minor", Number, nullable=False),
        sqlite_with_rowid=False,
    )
    return stretches, flows, holdings


def id_suffix(id_: bytes) -> int:
    """Return the last 8 bytes of an id or digest as the signed integer that is indexed.

    The first bytes are unsuitable because they are zero in every id derived from a UETR.
    """
    return int.from_bytes(id_[-8:], "big", signed=True)


def id_suffixes(ids: Sequence[bytes]) -> tuple[int, ...]:
    """Return the last 8 bytes of each 32-byte id as a signed integer, the form in which ids are
    indexed.
    """
    return unpack(f">{4 * len(ids)}q", b"".join(ids))[3::4]
