"""Ages a bank one step after another, and records its progress after each batch.

Only the payments and their indexing need the validator. Nothing runs `ANALYZE` except autovacuum.
"""

import asyncio
import gc
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import nullcontext
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path
from typing import Self

import msgspec

from benches.bank_age import past_people
from benches.bank_age.banks import Bank, follow_ledger, load_signer, run_validator
from benches.bank_age.past_hits import add_cleared_hits
from benches.bank_age.past_payments import HistoryWriter
from benches.bank_age.past_scores import score_payments
from benches.bank_age.population import Size
from benches.bank_age.stores import measure_stored_bytes, run_on_stores, run_postgres
from benches.runner import Result, log_progress
from localnet.process_usage import read_cpu_s
from tallystick.common.atomic_files import write_output
from tallystick.deploy.sandbox.founding import OFFICERS
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import load_config as load_fraud

BATCH = 2_000
"""The keys of a batch's people must fit into the vault's cache."""
GC_ALLOCATIONS = 200_000
"""By default, the garbage collector would walk a batch's objects many times."""
_AGE_FILE = "age.json"

_Step = Callable[[Bank, Books, range, Size], AsyncIterator[int]]
"""Adds the items with these numbers, and yields the bank's total after each batch."""


class Age(msgspec.Struct):
    """How far a bank has been aged."""

    totals: dict[str, int] = {}
    """The number of items that each step has added."""
    costs: Result = {}
    """The CPU time and the bytes per item in each step's latest run."""
    day: date | None = None
    """The date of the latest past payments."""

    @classmethod
    def load(cls, network: Path) -> Self:
        file = network / _AGE_FILE
        return msgspec.json.decode(file.read_bytes(), type=cls) if file.exists() else cls()

    def save(self, network: Path) -> None:
        write_output(network / _AGE_FILE, msgspec.json.encode(self))

    @property
    def counts(self) -> list[int]:
        return [self.totals.get(name, 0) for name in STEPS]

    def can_grow_to(self, size: Size) -> bool:
        return all(total <= _get_target(size, name) for name, total in self.totals.items())

    def list_remaining(self, size: Size) -> dict[str, range]:
        """Return the numbers of the items that each step has yet to add."""
        ranges = {name: range(self.totals.get(name, 0), _get_target(size, name)) for name in STEPS}
        return {name: numbers for name, numbers in ranges.items() if numbers}


def age_bank(bank: Bank, size: Size) -> None:
    """Grow a stopped bank to a size."""
    gc.set_threshold(GC_ALLOCATIONS)
    age, config = Age.load(bank.network), bank.layout.books_config

    async def run_step(name: str, numbers: range, books: Books) -> None:
        async for total in STEPS[name](bank, books, numbers, size):
            age.totals[name] = total
            if name == "payments":
                age.day = datetime.now(UTC).date()
            age.save(bank.network)
            books.keys.clear_cache()

    for name, numbers in age.list_remaining(size).items():
        before_s = read_cpu_s(os.getpid())
        validator = run_validator(bank) if name in ("payments", "indexing") else nullcontext()
        with run_postgres(bank.network, is_ageing=True), validator:
            before_bytes = measure_stored_bytes(config)
            run_on_stores(config, partial(run_step, name, numbers))
            added_bytes = measure_stored_bytes(config) - before_bytes
        cpu_ms = 1_000 * (read_cpu_s(os.getpid()) - before_s)
        age.costs[name] = {
            "cpu_ms": round(cpu_ms / len(numbers), 2),
            "bytes_each": added_bytes // len(numbers),
        }
        age.save(bank.network)
        log_progress(f"{name}, {len(numbers):,} more: {age.costs[name]}")


def _get_target(size: Size, step: str) -> int:
    return int(size._asdict().get(step, size.payments))


def _iter_batches(numbers: range) -> Iterator[range]:
    return (numbers[start : start + BATCH] for start in range(0, len(numbers), BATCH))


async def _add_customers(bank: Bank, books: Books, numbers: range, _: Size) -> AsyncIterator[int]:
    account = bytes.fromhex(bank.account)
    for batch in _iter_batches(numbers):
        await past_people.add_customers(books, bank.number, account, batch)
        yield batch.stop


async def _add_counterparties(
    _bank: Bank, books: Books, numbers: range, _size: Size
) -> AsyncIterator[int]:
    for batch in _iter_batches(numbers):
        past_people.add_counterparties(books.keys, batch)
        yield batch.stop


async def _add_hits(bank: Bank, books: Books, numbers: range, _: Size) -> AsyncIterator[int]:
    officers = {name: load_signer(bank.locate_keystore(name)) for name in OFFICERS}
    for batch in _iter_batches(numbers):
        await add_cleared_hits(books, bank.number, officers, batch)
        yield batch.stop


async def _add_payments(bank: Bank, books: Books, numbers: range, size: Size) -> AsyncIterator[int]:
    writer = HistoryWriter(bank, books)
    for batch in _iter_batches(numbers):
        await writer.write(size, batch)
        yield batch.stop


async def _index_payments(
    bank: Bank, _books: Books, numbers: range, _size: Size
) -> AsyncIterator[int]:
    await asyncio.to_thread(follow_ledger, bank.party)
    yield numbers.stop


async def _score_payments(bank: Bank, books: Books, numbers: range, _: Size) -> AsyncIterator[int]:
    await score_payments(books, load_fraud(bank.layout.fraud_config))
    yield numbers.stop


STEPS: dict[str, _Step] = {
    "customers": _add_customers,
    "counterparties": _add_counterparties,
    "hits": _add_hits,
    "payments": _add_payments,
    "indexing": _index_payments,
    "scoring": _score_payments,
}
"""In the order in which they run."""
