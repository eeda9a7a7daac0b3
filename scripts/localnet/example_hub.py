"""Runs the code of `examples/hub.py` in this process, with its own database."""

import sqlite3
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Final

from lxml import etree

from localnet.hub_messages import RETURN, Customer, Order, render_return, render_transfer
from localnet.hub_money import BookEntry, HubBooks
from tallystick.hub import HubMessage

SOURCE: Final = Path(__file__).resolve().parents[2] / "examples/hub.py"

_TUNING: Final = """
    PRAGMA synchronous = OFF;
    CREATE INDEX entries_by_iban ON entries (iban);
    CREATE INDEX outgoing_by_reference ON outgoing (reference);
    CREATE INDEX outgoing_by_due ON outgoing (due) WHERE status IS NULL;
"""


class ExampleHub:
    """One bank's hub. The example decides every booking. Threads can share it."""

    def __init__(self, database: Path) -> None:
        self._code = ModuleType("example_hub")
        exec(compile(SOURCE.read_text(), SOURCE, "exec"), vars(self._code))  # noqa: S102  # our file
        vars(self._code).update(transaction=self._transaction)
        self._lock = threading.Lock()
        self._db = sqlite3.connect(database, check_same_thread=False)
        self._db.executescript(self._code.SCHEMA + _TUNING)

    def close(self) -> None:
        with self._lock:
            self._db.close()

    def open_accounts(self, customers: Iterable[Customer]) -> None:
        rows = [(customer.iban,) for customer in customers]
        with self._transaction() as db:
            db.executemany("INSERT OR IGNORE INTO accounts (iban, cents) VALUES (?, 0)", rows)

    def enqueue(self, debtor: Customer, xml: str) -> None:
        """Debit a payment, which `send_messages` then sends."""
        with self._transaction() as db:
            self._code.enqueue(db, HubMessage(xml), debtor.iban)

    def debit(self, order: Order) -> None:
        """Debit a payment or return that the caller sends, for example as part of a file."""
        today = datetime.now(UTC).date()
        is_return = order.message_type == RETURN
        xml = render_return(order, today, "FOCR") if is_return else render_transfer(order, today)
        with self._transaction() as db:
            self._code.enqueue(db, HubMessage(xml), order.debtor.iban)
            db.execute("UPDATE outgoing SET due = NULL WHERE reference = ?", [order.uetr])

    def send_messages(self, send: Callable[[HubMessage], list[HubMessage]]) -> None:
        self._code.send_messages(SimpleNamespace(send=send))

    def receive(self, id_: str, content: bytes) -> None:
        """Book an outbox message or, without an id, responses. The caller answers recalls."""
        for message in parse_messages(content, id_):
            with self._transaction() as db:
                if not id_:
                    self._code.handle_status(db, message)
                elif message.type != "camt.056":
                    self._code.handle_message(db, message)

    def read_books(self) -> HubBooks:
        with self._transaction() as db:
            entries = [BookEntry(*row) for row in db.execute("SELECT * FROM entries")]
            pending = db.execute("SELECT xml FROM outgoing WHERE status IS NULL").fetchall()
        return HubBooks(entries, sum(int(HubMessage(xml).amount * 100) for (xml,) in pending))

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self._lock, self._db:
            yield self._db


def parse_messages(content: bytes, id_: str = "") -> list[HubMessage]:
    documents = etree.fromstring(content).iter("{*}Document")
    kind = id_.partition("/")[0]
    return [HubMessage(etree.tostring(document).decode(), id_, kind) for document in documents]
