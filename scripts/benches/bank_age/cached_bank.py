"""Ages a bank on SQLite, one dimension after another, and keeps a copy for the day's later runs.

A copy from an earlier day would have outdated sanctions lists. Nothing runs `ANALYZE`.
"""

import asyncio
import json
import os
import shutil
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TypeVar

from sqlalchemy import insert

from benches.bank_age.banks import Bank, found_network, open_network
from benches.bank_age.past_hits import add_cleared_hits
from benches.bank_age.past_payments import HistoryWriter
from benches.bank_age.population import FORMER_PEER, Size, build_person, write_customers
from benches.runner import Result, log_progress
from localnet.network import COMMAND_TIMEOUT_S
from localnet.process_usage import read_cpu_s
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.deploy.bank.services import BOOKS, FRAUD
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.interbank import CHECKED_POSITION
from tallystick.services.personal_data.identifiers import iban_identifier, name_identifier
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books_reader
from tallystick.services.sql.batches import batched

T = TypeVar("T")

_COSTS_FILE = "ageing.json"


def restore_aged_network(cache: Path, size: Size) -> tuple[Path, Result]:
    """Return the folder of a stopped network with a bank of this size, and what ageing it cost."""
    folder, day = cache / "network", cache / f"{datetime.now(UTC):%F}"

    def build(_: Path) -> None:
        _restore_or_build(day / "founded", folder, found_network)
        with open_network(folder) as (bank, _peer):
            (folder / _COSTS_FILE).write_text(json.dumps(_age_bank(bank, size)))

    _restore_or_build(day / "-".join(map(str, size)), folder, build)
    return folder, json.loads((folder / _COSTS_FILE).read_text())


def _restore_or_build(copy: Path, folder: Path, build: Callable[[Path], None]) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    if copy.exists():
        shutil.copytree(copy, folder)
        return
    log_progress(f"building {copy}")
    build(folder)
    unfinished = copy.with_suffix(".new")
    shutil.rmtree(unfinished, ignore_errors=True)
    shutil.copytree(folder, unfinished).rename(copy)


def _age_bank(bank: Bank, size: Size) -> Result:
    """Fill the stores. Return each step's CPU time and its bytes per item."""

    def import_customers() -> None:
        file = write_customers(
            bank.party.folder / "customers.csv", range(size.customers), bank.account
        )
        bank.run("payees", "import", file, "--as=payees")
        file.unlink()

    def pay() -> None:
        run_on_stores(bank, lambda books: HistoryWriter(bank, books).write(size))
        bank.wait_until_current()

    def score() -> None:
        bank.start([FRAUD])
        bank.wait_until_current()
        log = bank.party.running[FRAUD].log
        problem = "the customers have not been screened"
        wait_until(lambda: "directory screened" in log.read_text(), problem, 4 * COMMAND_TIMEOUT_S)
        bank.stop([FRAUD])
        run_on_stores(bank, _skip_message_search)

    add_counterparties = partial(_add_counterparties, count=size.counterparties)
    steps: dict[str, tuple[int, Callable[[], None]]] = {
        "customers": (size.customers, import_customers),
        "counterparties": (size.counterparties, partial(run_on_stores, bank, add_counterparties)),
        "payments": (size.payments, pay),
        "hits": (
            size.hits,
            partial(run_on_stores, bank, partial(add_cleared_hits, bank, count=size.hits)),
        ),
        "scores": (max(size.payments, 1), score),
    }
    bank.start([BOOKS])
    bank.wait_until_current()
    costs: Result = {}
    for name, (count, step) in steps.items():
        if count:
            before_s, before_bytes = read_cpu_s(os.getpid()), _measure_stores(bank)
            step()
            cpu_s, growth = read_cpu_s(os.getpid()) - before_s, _measure_stores(bank) - before_bytes
            costs[name] = {"cpu_s": round(cpu_s, 1), "bytes_each": growth // count}
            log_progress(f"{count:,} {name}: {costs[name]}")
    return costs


def run_on_stores(bank: Bank, work: Callable[[Books], Awaitable[T]]) -> T:
    """Open the bank's database and its keys in this process."""

    async def run() -> T:
        config = load_config(path := bank.layout.books_config)
        books = open_books_reader(config, path)
        with closing(open_vault(config, path)) as vault:
            try:
                return await work(Books(books.database, books.genesis, vault=vault))
            finally:
                await books.database.close()

    return asyncio.run(run())


async def _skip_message_search(books: Books) -> None:
    """Record that no past payment lacks its message, as a running gateway would have."""
    position = await books.run_query(lambda snapshot: snapshot.last_position)
    statement = insert(CHECKED_POSITION).values(position=position)
    await books.database.write(lambda connection: connection.execute(statement).rowcount)


async def _add_counterparties(books: Books, count: int) -> None:
    for numbers in batched(range(count)):
        people = (build_person(FORMER_PEER, number) for number in numbers)
        marks = [[iban_identifier(person.iban), name_identifier(person.name)] for person in people]
        books.keys.get_or_create_persons(marks)


def _measure_stores(bank: Bank) -> int:
    """Return the bytes in use in the books database and the key database."""
    query = """
        SELECT (page_count - freelist_count) * page_size
        FROM pragma_page_count, pragma_freelist_count, pragma_page_size
    """
    total = 0
    for path in bank.layout.books_config.parent.glob("*.sqlite"):
        with closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as database:
            total += database.execute(query).fetchone()[0]
    return total
