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

from benches.runner import show
from localnet.network import ScriptError
from tallystick.network.proofs.block_range import BLOCK_RUN, GivenRun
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
from tallystick.services.books.block_store.block_ranges import store_ranges
from tallystick.services.books.certified_block import VerifiedRange, blocks_of
from tallystick.services.books.database import Database, open_database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.shard import adopt_shard
from vectors.examples import CREATED_MS, Network, example_genesis, witness_of

BANKS, SHARDS, BLOCK_PAYMENTS = 16, 4, 500
_WITNESS: Final = witness_of(1, bytes(32))


class History:
    """A ledger that appends signed transactions and returns them as a node would serve them."""

    def __init__(self) -> None:
        self.draw, self.keys = Random(1), dict[bytes, PrivateKey]()
        roots = [self.new_key() for _ in range(BANKS)]
        banks = tuple(
            ParticipantEntry(
                ParticipantId(n), f"bank-{n}", (key.public_key.format(),), 1, bytes([n]) * 16
            )
            for n, key in enumerate(roots, start=1)
        )
        rules = tuple(RuleEntry(rule, 1, "USD", tier, 10**9) for rule in (1, 4) for tier in (2, 3))
        self.network = Network(replace(example_genesis(), participants=banks, rules=rules))
        self.keys = {self.network.account(n): key for n, key in enumerate(roots, start=1)}
        self.store = MemoryStore()
        self.ledger, self.now_ms = Ledger(self.network.genesis, self.store), CREATED_MS

    def new_key(self) -> PrivateKey:
        return PrivateKey(self.draw.randbytes(32))

    def signed(self, kind: Any, sender: bytes, **fields: Any) -> CheckedBody:
        id_, key = self.draw.randbytes(32), self.keys[sender]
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
        for first in range(0, len(bodies), BLOCK_PAYMENTS):
            self.now_ms, parent = self.now_ms + 100, ledger.link
            layer = ledger.execute(parent, self.now_ms, NodeId(0), bodies[first:][:BLOCK_PAYMENTS])
            votes = tuple(CertVote(NodeId(node), self.draw.randbytes(64)) for node in range(3))
            place = Epoch(0), View(0), Height(layer.header.height), layer.link, parent
            ledger.apply(layer.link, Certificate(int(Phase.COMMIT), *place, votes))
            self.store.write([ledger.rows.drain()])
            data = bytes(msgspec.msgpack.decode(run_from(ledger, ledger.height), type=GivenRun).run)
            (block,) = blocks = blocks_of(BLOCK_RUN.decode_own(data))
            if any(OUTCOME.decode_own(each).status != Status.SETTLED for each in block.outcomes):
                raise ScriptError("a transaction did not settle")
            yield VerifiedRange(data, blocks, None)


def generate(options: argparse.Namespace) -> tuple[Network, list[VerifiedRange]]:
    """Open and fund the accounts, then pay between uniformly drawn ones."""
    made, runs = History(), list[VerifiedRange]()
    network, draw, serials = made.network, made.draw, range(1, 1 + options.accounts // BANKS)
    banks = {
        network.account(bank, serial): bank for serial in serials for bank in range(1, 1 + BANKS)
    }
    opened = []
    for account, bank in banks.items():
        key = made.keys[account] = made.new_key()
        own = {"keys": (key.public_key.format(),), "threshold": 1, "seed": draw.randbytes(16)}
        opened.append(made.signed(OpenAccount, network.account(bank), tier=2, **own))
    runs += made.append(opened)
    issuer, funds = network.account(1), {"asset": "USD", "amount_minor": 10**6}
    runs += made.append([made.signed(Issue, issuer, creditor=each, **funds) for each in banks])
    names = list(banks)
    for _ in range(options.payments // BLOCK_PAYMENTS):
        bodies = list[CheckedBody]()
        while len(bodies) < BLOCK_PAYMENTS:
            payer, payee = draw.sample(names, 2)
            if not options.interbank or banks[payer] != banks[payee]:
                paid = {"creditor": payee, "asset": "USD", "amount_minor": draw.randint(1, 9_999)}
                bodies.append(made.signed(Transfer, payer, **paid))
        runs += made.append(bodies)
    return network, runs


def _write(connection: Connection, writer: BlockWriter, runs: Sequence[VerifiedRange]) -> None:
    store_ranges(
        connection, runs, writer.write(connection, [b for run in runs for b in run.blocks])
    )


def _size(connection: Connection) -> dict[str, int]:
    """Return the rows and bytes of all tables with their indexes, and PostgreSQL's log position."""

    def number(sql: str) -> int:
        return int(connection.exec_driver_sql(sql).scalar_one())

    names = inspect(connection).get_table_names()
    rows = sum(number(f"SELECT count(*) FROM {each}") for each in names)  # noqa: S608  # our names
    if connection.dialect.name == "sqlite":
        return {"rows": rows, "bytes": number("PRAGMA page_count") * number("PRAGMA page_size")}
    stored = sum(number(f"SELECT pg_total_relation_size('{each}')") for each in names)
    return {
        "rows": rows,
        "bytes": stored,
        "log": number("SELECT pg_current_wal_insert_lsn() - '0/0'"),
    }


async def _index(
    database: Database, network: Network, banks: Sequence[int], runs: Sequence[VerifiedRange]
) -> dict[str, float]:
    """Index the history, and return what that added to an empty database."""
    try:
        await database.write(initialize_books, network.genesis)
        await database.write(adopt_shard, network.genesis, [*map(str, banks)])
        before, writer, began_s = await database.write(_size), BlockWriter(), time.process_time()
        for first in range(0, len(runs), 4):
            await database.write(_write, writer, runs[first : first + 4])
        cpu_s, after = time.process_time() - began_s, await database.write(_size)
    finally:
        await database.close()
    return {name: after[name] - before[name] for name in after} | {"cpu_s": cpu_s}


async def _instance(
    folder: Path, server: str, network: Network, banks: Sequence[int], runs: Sequence[VerifiedRange]
) -> dict[str, float]:
    name = f"tallystick_bench_{os.getpid()}_{min(banks, default=0)}"
    if not server:
        return await _index(open_database(f"sqlite:///{folder / name}"), network, banks, runs)
    admin, url = await asyncpg.connect(server), urlsplit(server)._replace(path=f"/{name}").geturl()
    await admin.execute(f"CREATE DATABASE {name}")
    try:
        return await _index(open_database(url), network, banks, runs)
    finally:
        await admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
        await admin.close()


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    network, runs = generate(options)
    width = BANKS // SHARDS
    groups = {f"shard {n + 1}": range(n * width + 1, (n + 1) * width + 1) for n in range(SHARDS)}
    return {
        name: asyncio.run(_instance(folder, options.postgres, network, banks, runs))
        for name, banks in ({"full books": range(0)} | groups).items()
    }


def table(result: dict[str, Any]) -> Table:
    full = result["full books"]
    titles = {"rows": "rows", "bytes": "bytes stored", "log": "WAL bytes", "cpu_s": "writer CPU-s"}
    shown = Table("instance", *(titles[name] for name in full))
    for instance, own in result.items():
        cells = (f"{round(own[name], 1):,} ({own[name] / full[name]:.3f})" for name in full)
        shown.add_row(instance, *cells)
    return shown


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
    return show(measure, table, options)
