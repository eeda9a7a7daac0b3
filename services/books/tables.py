"""The tables of the books, for SQLite and PostgreSQL alike.

Two kinds: what follows from the ledger stands in tables of a *generation*, which a release may make anew from the records beside the
old ones; `RECORDS`, `EPOCHS` and `GENERATIONS` are what it is made from. What people have added (references, webhooks, notes) has
tables of its own, which Alembic looks after (`services.books.store`).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from struct import unpack
from typing import Final

from sqlalchemy import (
    BigInteger,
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

from tallystick.network.wire.transactions import Issue
from tallystick.network.wire.transactions.codec import NUMBER_OF

Number = BigInteger().with_variant(Integer, "sqlite")
"""64 bits in both databases; SQLite keeps a row under such a key without an index of its own."""


class Exact(TypeDecorator[int]):
    """A sum of amounts as decimal digits, since both databases' integers end at 2**63. It is added up in Python alone."""

    impl = String(48)
    cache_ok = True

    def process_bind_param(self, value: int | None, dialect: Dialect) -> str | None:
        return None if value is None else str(value)

    def process_result_value(self, value: str | None, dialect: Dialect) -> int | None:
        return None if value is None else int(value)


FORMAT: Final = 4
"""Of the tables of a generation. A release that changes them adds one, and makes them anew at its first start."""
STRETCH: Final = 1_024
"""Entries that share a row of `stretches`."""

LASTING: Final = MetaData()
"""What no rebuild touches."""

RECORDS: Final = Table(
    "records",
    LASTING,
    Column("last", Number, primary_key=True, autoincrement=False),
    Column("first", Number, nullable=False),
    Column("data", LargeBinary, nullable=False),
)
"""Runs of certified blocks as nodes gave them, compressed, each under the height of its last block."""

EPOCHS: Final = Table(
    "epochs",
    LASTING,
    Column("epoch", Number, primary_key=True, autoincrement=False),
    Column("step", LargeBinary, nullable=False),
)
"""Epoch, from 1 on → `network.proofs.receipts.EpochStep`."""

GENERATIONS: Final = Table(
    "generations",
    LASTING,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("state", String(8), nullable=False),
    Column("format", Integer, nullable=False),
    Column("genesis", LargeBinary, nullable=False),
    Column("height", Number, nullable=False),
    Column("link", LargeBinary, nullable=False),
)
"""`state`: filling, current or old. `height` and `link` are those of the last block whose rows are in the generation's tables: they
change in the transaction that writes these rows. `genesis`: hash of the document that the books belong to."""

ALARMS: Final = Table(
    "alarms",
    LASTING,
    Column("number", Integer, primary_key=True),
    Column("kind", String(32), nullable=False),
    Column("since_ms", Number, nullable=False),
    Column("ended_ms", Number),
    Column("height", Number, nullable=False),
    Column("about", String(128), nullable=False),
    Column("sentence", String(1024), nullable=False),
)
"""What a person must look at: a balance that no proof confirms, two certified blocks at one height."""


@dataclass(frozen=True, slots=True)
class Tables:
    """The tables of one generation."""

    generation: int
    metadata: MetaData
    blocks: Table
    """A row for each block: its time, its link, how many transactions it has."""
    accounts: Table
    """Account ↔ the number that stands for it in the other tables. `participant` is NULL for an account that only somebody's mistake
    names. `address` finds it from Ethereum's side, for ever: that of the single key that it was opened with, unless an earlier account has
    it, else the account itself."""
    banks: Table
    """The participants' numbers and names."""
    keys: Table
    """Address of a key → each account that it can spend from alone today."""
    assets: Table
    """Code ↔ number. `exponent` is NULL for a code that only somebody's mistake names."""
    payments: Table
    """A row for each outcome in ledger order, whatever its kind. `payee` of a transaction that pays nobody is the account that it opened
    or gave new keys, or NULL; `asset` and `amount_minor` are NULL then. `amount_minor` is what was asked for; `findings` only where a rule
    said more than ALLOW, or saw four fifths of its limit used. `id_end` and `digest_end`: the last 8 bytes of the id and of the EIP-712 digest, whose
    other 24 stand in the block's record. `request`: what the payment names (`network.proofs.payment_refs`), NULL for nothing."""
    entries: Table
    """A row for each side of a payment: what it changed in one account, and the balance after it. A rejected payment has one, of the
    payer, that changes nothing, and so has a rejected issue; a settled issue has the payee's alone. `side`: 0 the payer's, 1 the payee's,
    two more for each further leg. `asset` is 0 for all codes that do not exist. `number` counts the entries of this account and asset from
    1 on. All that ever left it is `out_minor` + `out_turns` · 2**63: two rows give a period's totals."""
    stretches: Table
    """The lowest balance of each `STRETCH` entries of an account and asset in a row, under the position of the last of them."""
    changes: Table
    """The signed bytes of each settled change of limits, tiers, assets or roles, under its position. `only_tiers`: it changes nothing
    else. Of these there is one for each customer that his bank comes to know better, of the others there are few."""
    tiers: Table
    """Each change of an account's tier, with the tier that it had `before`."""
    waits: Table
    """A row for each payment that ever waited, under its digest: what it is, until when it may wait, and the position of its final outcome
    (NULL while it waits). `decision`: the position of the last `Decide` about it that settled; `first_decision`: of the one before, where two
    people had to agree."""
    flows: Table
    """What each bank sent and received in each quarter of an hour, by asset (0: none) and reason (0: settled). `lowest_minor` is the lowest
    that received less sent came to since the quarter began; `timed` counts the payments that had to settle by a time, and did."""
    holdings: Table
    """What all accounts of a bank together held of an asset after each quarter of an hour in which that changed."""


def tables_of(generation: int) -> Tables:
    """Describes the tables of a generation; they need not exist."""
    metadata = MetaData()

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
    accounts, banks, assets, keys = _names(metadata, generation)
    payments, entries = _moves(metadata, generation)
    stretches, flows, holdings = _sums(metadata, generation)
    changes, tiers = _decisions(metadata, generation)
    waits = _waits(metadata, generation)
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
        waits,
        flows,
        holdings,
    )


def _names(metadata: MetaData, generation: int) -> tuple[Table, ...]:
    """What the other tables have numbers for, and who may spend."""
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


def _moves(metadata: MetaData, generation: int) -> tuple[Table, Table]:
    """What happened. An index with a condition costs a payment nothing that does not fulfil it."""
    payments = Table(
        f"payments_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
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
    )
    columns = payments.c
    Index(f"payments_id_{generation}", columns.id_end)
    Index(f"payments_digest_{generation}", columns.digest_end)
    for name, keys, where in (
        ("reason", (columns.reason, columns.position), columns.reason != 0),
        ("payer", (columns.payer, columns.position), columns.reason != 0),
        ("payee", (columns.payee, columns.position), columns.reason != 0),
        ("findings", (columns.position,), columns.findings.is_not(None)),
        ("request", (columns.request,), columns.request.is_not(None)),
        ("issues", (columns.asset, columns.position), columns.kind == NUMBER_OF[Issue]),
    ):
        Index(f"payments_{name}_{generation}", *keys, sqlite_where=where, postgresql_where=where)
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


def _decisions(metadata: MetaData, generation: int) -> tuple[Table, Table]:
    """What people have decided while the network ran."""
    changes = Table(
        f"changes_{generation}",
        metadata,
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("only_tiers", SmallInteger, nullable=False),
        Column("body", LargeBinary, nullable=False),
    )
    rules = changes.c.only_tiers == 0
    Index(
        f"changes_rules_{generation}",
        changes.c.position,
        sqlite_where=rules,
        postgresql_where=rules,
    )
    tiers = Table(
        f"tiers_{generation}",
        metadata,
        Column("account", Integer, primary_key=True, autoincrement=False),
        Column("position", Number, primary_key=True, autoincrement=False),
        Column("before", SmallInteger, nullable=False),
        sqlite_with_rowid=False,
    )
    return changes, tiers


def _waits(metadata: MetaData, generation: int) -> Table:
    """Payments that wait, or did."""
    waits = Table(
        f"waits_{generation}",
        metadata,
        Column("digest", LargeBinary, primary_key=True),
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
        sqlite_with_rowid=False,
    )
    still = waits.c.ended.is_(None)
    Index(f"waits_open_{generation}", waits.c.position, sqlite_where=still, postgresql_where=still)
    Index(f"waits_payer_{generation}", waits.c.payer, waits.c.position)
    return waits


def _sums(metadata: MetaData, generation: int) -> tuple[Table, Table, Table]:
    """What is added up while writing, so that nobody has to read years for it."""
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
        Column("out_minor", Exact, nullable=False),
        Column("in_minor", Exact, nullable=False),
        Column("lowest_minor", Exact, nullable=False),
        Column("timed", Number, nullable=False),
        Column("timed_minor", Exact, nullable=False),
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


def id_end(id_: bytes) -> int:
    """The last 8 bytes of an id or a digest as the signed number that its index holds. The first ones are zeros in every id made from a UETR."""
    return int.from_bytes(id_[-8:], "big", signed=True)


def id_ends(ids: Sequence[bytes]) -> tuple[int, ...]:
    """`id_end` of each. All have 32 bytes."""
    return unpack(f">{4 * len(ids)}q", b"".join(ids))[3::4]
