"""Counts the work that a block of code causes, for tests that pin a budget.

    with count_work(gateway.database, gateway.vault) as work:
        await process_one_batch()
    assert work.counts == {"reads": 2, "durable commits": 1, ...}, work.describe()

Transactions, statements and encryptions are those of the given database and vault. Thread jobs are
those that the calling thread starts. An `executemany` is one statement.
"""

import os
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from threading import Lock, get_ident

import pytest
from sqlalchemy import event

from tallystick.services.iso.delivery import atomic_folder


class Work:
    """The counts by kind. A kind that never occurred is absent."""

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self._steps: list[str] = []
        self._lock = Lock()

    def add(self, kind: str, detail: str = "", count: int = 1) -> None:
        if count:
            with self._lock:
                self.counts[kind] += count
                self._steps.append(f"{kind}: {detail}")

    def describe(self) -> str:
        """Return the counts, and every step in order."""
        return "\n".join([str(dict(self.counts)), *self._steps])


@contextmanager
def count_work(database, vault=None, folder="") -> Iterator[Work]:
    """Count "reads", "commits" (not durable), "durable commits", "statements", "fsyncs" (of files
    and folders) and "thread jobs". With a vault, also count "key reads", "key commits", "key
    statements", "encryptions" and "decryptions". With a folder, count only the fsyncs below it.
    """
    work = Work()
    with pytest.MonkeyPatch.context() as patch:
        kinds = {"read": "reads", "write": "commits", "write_durably": "durable commits"}
        for method, kind in kinds.items():
            _count_transactions(patch, work, database, method, kind, "statements")
        if vault is not None:
            for method, kind in ("read", "key reads"), ("write", "key commits"):
                _count_transactions(patch, work, vault.keys, method, kind, "key statements")
            for method, kind in ("encrypt_many", "encryptions"), ("decrypt_many", "decryptions"):
                _count_records(patch, work, vault, method, kind)
        fsync, submit, thread = os.fsync, ThreadPoolExecutor.submit, get_ident()

        def count_fsync(handle):
            if not folder or Path(f"/proc/self/fd/{handle}").readlink().is_relative_to(folder):
                work.add("fsyncs")
            return fsync(handle)

        def count_job(executor, job, /, *arguments, **options):
            if get_ident() == thread:
                work.add("thread jobs", _get_name(next(iter(getattr(job, "args", ())), job)))
            return submit(executor, job, *arguments, **options)

        patch.setattr(os, "fsync", count_fsync)
        # Whether one `syncfs` replaces the fsyncs of many files depends on the machine.
        patch.setattr(atomic_folder, "SYNCFS_FILES_MIN", float("inf"))
        patch.setattr(ThreadPoolExecutor, "submit", count_job)
        yield work


def _count_transactions(patch, work: Work, owner, method: str, kind: str, statements: str) -> None:
    run_transaction = getattr(owner, method)

    def count_statement(_connection, _cursor, statement, *_):
        work.add(statements, " ".join(statement.split())[:160])

    def count_transaction(function, *arguments, **options):
        @wraps(function)
        def run(connection, *arguments, **options):
            event.listen(connection, "before_cursor_execute", count_statement)
            try:
                return function(connection, *arguments, **options)
            finally:
                event.remove(connection, "before_cursor_execute", count_statement)

        work.add(kind, _get_name(function))
        return run_transaction(run, *arguments, **options)

    patch.setattr(owner, method, count_transaction)


def _count_records(patch, work: Work, vault, method: str, kind: str) -> None:
    process = getattr(vault, method)

    def count_records(records):
        records = list(records)
        work.add(kind, count=len(records))
        return process(records)

    patch.setattr(vault, method, count_records)


def _get_name(function) -> str:
    return getattr(function, "__qualname__", type(function).__name__)
