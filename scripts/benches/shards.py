"""Compare the rows and bytes that a books shard writes with those of full books.

One real ledger with 16 banks is indexed by full books and by four shards of four banks, through the
follower's own writer and block store. Every bank has equally many accounts, each with its own key.
"""

import argparse
import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any, Final
from urllib.parse import urlsplit

import asyncpg  # type: ignore[import-untyped]  # it has no stubs
import msgspec
from coincurve import PrivateKey
from msgspec.structs import replace
from rich.table import Table
from sqlalchemy import Connection, inspect

from benches.crafted_ledger import finalize_block
from benches.runner import BenchParser, Result, run_and_report
from localnet.errors import ScriptError
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRangeResponse
from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.genesis import ParticipantEntry, RuleEntry
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.transactions import Issue, OpenAccount, Transfer
from tallystick.network.wire.transactions.codec import body_id, encode
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.block_ranges import run_from
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.database.blocks.block_ranges import store_ranges
from tallystick.services.database.blocks.certified_block import VerifiedRange, blocks_from_range
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.shard import record_or_check_shard
from tallystick.services.sql.connections import Database, open_database
from vectors.examples import CREATED_MS, ExampleNetwork, example_genesis, sign_digest

BANKS, SHARDS, BLOCK_PAYMENTS = 16, 4, 500
_WITNESS: Final = sign_digest(1, bytes(32))


class HistoryBuilder:
    """A ledger that appends signed transactions and returns them as a node would serve them."""

    def __init__(self) -> None:
        self.rng = Random(1)
        self.keys = dict[bytes, PrivateKey]()
        root_keys = [self.generate_key() for _ in range(BANKS)]
        banks = tuple(
            ParticipantEntry(
                ParticipantId(bank_id),
                f"bank-{bank_id}",
                (key.public_key.format(),),
                1,
                bytes([bank_id]) * 16,
            )
            for bank_id, key in enumerate(root_keys, start=1)
        )
        rules = tuple(RuleEntry(rule, 1, "USD", tier, 10**9) for rule in (1, 4) for tier in (2, 3))
        self.network = ExampleNetwork(replace(example_genesis(), participants=banks, rules=rules))
        self.keys = {
            self.network.account(bank_id): key for bank_id, key in enumerate(root_keys, start=1)
        }
        self.store = MemoryStore()
        self.ledger = Ledger(self.network.genesis, self.store)
        self.now_ms = CREATED_MS

    def generate_key(self) -> PrivateKey:
        return PrivateKey(self.rng.randbytes(32))

    def sign_transaction(self, kind: Any, sender: bytes, **fields: Any) -> CheckedBody:
        id_ = self.rng.randbytes(32)
        key = self.keys[sender]
        fields |= {"chain": self.network.chain, "lane": 0, "account": sender, "id": id_}
        draft = kind(**fields, valid_until_ms=self.now_ms + 50_000, payload_root=bytes(32))
        digest = self.network.digester.digest(draft)
        signature = key.sign_recoverable(digest, hasher=None)[:64]
        witness = replace(_WITNESS, key=key.public_key.format(), signature=signature)
        raw = encode(transaction := replace(draft, witnesses=(witness,)))
        return CheckedBody(raw, transaction, body_id(raw), digest, sender + id_)

    def append(self, bodies: Sequence[CheckedBody]) -> Iterator[VerifiedRange]:
        """Order the transactions in blocks. Votes are random bytes of a signature's size."""
        ledger = self.ledger
        for start in range(0, len(bodies), BLOCK_PAYMENTS):
            self.now_ms, parent = self.now_ms + 100, ledger.link
            layer = ledger.execute(parent, self.now_ms, NodeId(0), bodies[start:][:BLOCK_PAYMENTS])
            votes = tuple(CertVote(NodeId(node), self.rng.randbytes(64)) for node in range(3))
            finalize_block(ledger, layer, votes)
            self.store.write([ledger.rows.drain()])
            data = bytes(
                msgspec.msgpack.decode(run_from(ledger, ledger.height), type=BlockRangeResponse).run
            )
            (block,) = blocks = blocks_from_range(BLOCK_RUN.decode_trusted(data))
            if any(
                OUTCOME.decode_trusted(outcome).status != Status.SETTLED
                for outcome in block.outcomes
            ):
                raise ScriptError("a transaction did not settle")
            yield VerifiedRange(data, blocks, None)


def generate_history(options: argparse.Namespace) -> tuple[ExampleNetwork, list[VerifiedRange]]:
    """Open and fund the accounts, then pay between uniformly drawn ones."""
    history = HistoryBuilder()
    ranges = list[VerifiedRange]()
    network = history.network
    rng = history.rng
    serials = range(1, 1 + options.accounts // BANKS)
    banks = {
        network.account(bank, serial): bank for serial in serials for bank in range(1, 1 + BANKS)
    }
    openings = []
    for account, bank in banks.items():
        key = history.keys[account] = history.generate_key()
        fields = {"keys": (key.public_key.format(),), "threshold": 1, "seed": rng.randbytes(16)}
        openings.append(
            history.sign_transaction(OpenAccount, network.account(bank), tier=2, **fields)
        )
    ranges += history.append(openings)
    issuer = network.account(1)
    funds = {"asset": "USD", "amount_minor": 10**6}
    ranges += history.append(
        [
            history.sign_transaction(Issue, issuer, creditor=account_id, **funds)
            for account_id in banks
        ]
    )
    account_ids = list(banks)
    for _ in range(options.payments // BLOCK_PAYMENTS):
        bodies = list[CheckedBody]()
        while len(bodies) < BLOCK_PAYMENTS:
            payer, payee = rng.sample(account_ids, 2)
            if not options.interbank or banks[payer] != banks[payee]:
                money = {"asset": "USD", "amount_minor": rng.randint(1, 9_999)}
                bodies.append(history.sign_transaction(Transfer, payer, creditor=payee, **money))
        ranges += history.append(bodies)
    return network, ranges


def _write_ranges(
    connection: Connection, writer: BlockWriter, ranges: Sequence[VerifiedRange]
) -> None:
    blocks = [block for block_range in ranges for block in block_range.blocks]
    store_ranges(connection, ranges, writer.write(connection, blocks))


def _measure_database_size(connection: Connection) -> dict[str, int]:
    """Return the rows and bytes of all tables with their indexes, and PostgreSQL's log position."""

    def query_int(sql: str) -> int:
        return int(connection.exec_driver_sql(sql).scalar_one())

    table_names = inspect(connection).get_table_names()
    rows = sum(query_int(f"SELECT count(*) FROM {table_name}") for table_name in table_names)  # noqa: S608  # our names
    if connection.dialect.name == "sqlite":
        return {
            "rows": rows,
            "bytes": query_int("PRAGMA page_count") * query_int("PRAGMA page_size"),
        }
    stored_bytes = sum(
        query_int(f"SELECT pg_total_relation_size('{table_name}')") for table_name in table_names
    )
    return {
        "rows": rows,
        "bytes": stored_bytes,
        "log": query_int("SELECT pg_current_wal_insert_lsn() - '0/0'"),
    }


@asynccontextmanager
async def create_database(folder: Path, server: str | None, name: str) -> AsyncIterator[Database]:
    """Yield an empty database, on the PostgreSQL `server` or otherwise in `folder`."""
    async with AsyncExitStack() as stack:
        url = f"sqlite:///{folder / name}"
        if server:
            admin = await asyncpg.connect(server)
            stack.push_async_callback(admin.close)
            await admin.execute(f"CREATE DATABASE {name}")
            stack.push_async_callback(admin.execute, f"DROP DATABASE {name} WITH (FORCE)")
            url = urlsplit(server)._replace(path=f"/{name}").geturl()
        database = open_database(url)
        stack.push_async_callback(database.close)
        yield database


def measure(folder: Path, options: argparse.Namespace) -> Result:
    network, ranges = generate_history(options)

    async def index_history(banks: range) -> Result:
        """Index the history, and return what that added to an empty database."""
        name = f"tallystick_bench_{os.getpid()}_{banks.start}"
        async with create_database(folder, options.postgres, name) as database:
            await database.write(initialize_books, network.genesis)
            await database.write(record_or_check_shard, network.genesis, [*map(str, banks)])
            before = await database.write(_measure_database_size)
            writer, start_s = BlockWriter(), time.process_time()
            for start in range(0, len(ranges), 4):
                await database.write(_write_ranges, writer, ranges[start : start + 4])
            cpu_s = time.process_time() - start_s
            after = await database.write(_measure_database_size)
        return {figure: after[figure] - before[figure] for figure in after} | {"cpu_s": cpu_s}

    size = BANKS // SHARDS
    shards = {f"shard {n + 1}": range(1 + n * size, 1 + (n + 1) * size) for n in range(SHARDS)}
    instances = {"full books": range(0), **shards}
    return {name: asyncio.run(index_history(banks)) for name, banks in instances.items()}


def build_table(result: dict[str, Any]) -> Table:
    full_figures = result["full books"]
    titles = {"rows": "rows", "bytes": "bytes stored", "log": "WAL bytes", "cpu_s": "writer CPU-s"}
    table = Table("instance", *(titles[name] for name in full_figures))
    for instance, figures in result.items():
        cells = (
            f"{round(figures[name], 1):,} ({figures[name] / full_figures[name]:.3f})"
            for name in full_figures
        )
        table.add_row(instance, *cells)
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("shards", __doc__)
    parser.add_number("--payments", 50_000, "number of transfers", BLOCK_PAYMENTS)
    parser.add_number("--accounts", 800, "number of customer accounts", BANKS)
    parser.add_flag("--interbank", "never pay within one bank")
    parser.add_argument("--postgres", metavar="URL", help="create temporary databases there")
    return run_and_report(measure, build_table, parser.parse_args(words), with_machine=False)
