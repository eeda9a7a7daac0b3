"""Compare the rows and bytes that a books shard writes with those of full books.

One real ledger with 16 banks is indexed by full books and by four shards of four banks, through the
follower's own writer and block store. Every bank has equally many accounts, each with its own key.
"""

import argparse
import asyncio
import os
import time
from collections.abc import Iterator, Sequence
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

from benches.runner import run_and_report
from localnet.network import ScriptError
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRangeResponse
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.genesis import ParticipantEntry, RuleEntry
from tallystick.network.wire.ids import Epoch, Height, NodeId, ParticipantId, View
from tallystick.network.wire.transactions import Issue, OpenAccount, Transfer
from tallystick.network.wire.transactions.codec import body_id, encode
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.block_ranges import run_from
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.services.books.database.shard import record_or_check_shard
from tallystick.services.books.index.block_store.block_ranges import store_ranges
from tallystick.services.books.index.certified_block import VerifiedRange, blocks_from_range
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.index.projection.table_generations import initialize_books
from tallystick.services.db.connections import Database, open_database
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
            position = Epoch(0), View(0), Height(layer.header.height), layer.link, parent
            ledger.apply(layer.link, Certificate(int(Phase.COMMIT), *position, votes))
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
                payment_fields = {
                    "creditor": payee,
                    "asset": "USD",
                    "amount_minor": rng.randint(1, 9_999),
                }
                bodies.append(history.sign_transaction(Transfer, payer, **payment_fields))
        ranges += history.append(bodies)
    return network, ranges


def _write_ranges(
    connection: Connection, writer: BlockWriter, ranges: Sequence[VerifiedRange]
) -> None:
    store_ranges(
        connection,
        ranges,
        writer.write(connection, [block for block_range in ranges for block in block_range.blocks]),
    )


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


async def _index_history(
    database: Database,
    network: ExampleNetwork,
    banks: Sequence[int],
    ranges: Sequence[VerifiedRange],
) -> dict[str, float]:
    """Index the history, and return what that added to an empty database."""
    try:
        await database.write(initialize_books, network.genesis)
        await database.write(record_or_check_shard, network.genesis, [*map(str, banks)])
        before = await database.write(_measure_database_size)
        writer = BlockWriter()
        start_s = time.process_time()
        for start in range(0, len(ranges), 4):
            await database.write(_write_ranges, writer, ranges[start : start + 4])
        cpu_s = time.process_time() - start_s
        after = await database.write(_measure_database_size)
    finally:
        await database.close()
    return {name: after[name] - before[name] for name in after} | {"cpu_s": cpu_s}


async def _measure_instance(
    folder: Path,
    server: str,
    network: ExampleNetwork,
    banks: Sequence[int],
    ranges: Sequence[VerifiedRange],
) -> dict[str, float]:
    name = f"tallystick_bench_{os.getpid()}_{min(banks, default=0)}"
    if not server:
        return await _index_history(
            open_database(f"sqlite:///{folder / name}"), network, banks, ranges
        )
    admin = await asyncpg.connect(server)
    url = urlsplit(server)._replace(path=f"/{name}").geturl()
    await admin.execute(f"CREATE DATABASE {name}")
    try:
        return await _index_history(open_database(url), network, banks, ranges)
    finally:
        await admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
        await admin.close()


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    network, ranges = generate_history(options)
    banks_per_shard = BANKS // SHARDS
    groups = {
        f"shard {n + 1}": range(n * banks_per_shard + 1, (n + 1) * banks_per_shard + 1)
        for n in range(SHARDS)
    }
    return {
        name: asyncio.run(_measure_instance(folder, options.postgres, network, banks, ranges))
        for name, banks in ({"full books": range(0)} | groups).items()
    }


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
    parser = argparse.ArgumentParser(prog="bench shards", description=__doc__.splitlines()[0])
    parser.add_argument("--payments", type=int, default=50_000, help="number of transfers")
    parser.add_argument("--accounts", type=int, default=800, help="number of customer accounts")
    parser.add_argument("--interbank", action="store_true", help="never pay within one bank")
    parser.add_argument(
        "--postgres", default="", metavar="URL", help="create temporary databases on this server"
    )
    parser.add_argument("--json", type=Path, help="also write the results to this file")
    options = parser.parse_args(words)
    if options.payments < BLOCK_PAYMENTS or options.accounts < BANKS:
        parser.error(
            f"--payments must be at least {BLOCK_PAYMENTS}, and --accounts at least {BANKS}"
        )
    return run_and_report(measure, build_table, options)
