"""Compares the CPU time of a customer's page with that of an account's page, on SQLite.

    python -m tests.books.customer_volumes 1000000

The payments are inserted with SQL, over 100 days. One hub customer makes a tenth of them, one
ledger account another tenth, and 10,000 hub customers the rest.
"""

import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from tallystick.common.time_units import DAY_MS
from tests.books.customer_day import NORA, run_customer_day
from tests.books.hub_customers import ERIKA, HubBank, make_order, serve_hub_bank
from tests.books.ledgers import ALDER
from tests.books.page_client import PageClient

BLOCKS = 100
STATEMENTS = """
CREATE TEMP TABLE bulk AS WITH RECURSIVE numbers(n) AS
    (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n + 1 < :count)
SELECT n, to_bytes(n, 32) AS id, :height + n / :per_block AS height,
    ((:height + n / :per_block) << 20) + n % :per_block AS position,
    iif(n % 10 = 1, :checking, :settlement) AS payer FROM numbers;
INSERT INTO payments_1
    (position, leg, kind, payer, payee, asset, amount_minor, status, reason, cause, id, id_end, digest_end)
SELECT position, 0, 3, payer, :birch, :usd, 1, 1, 0, 0, id, n, n FROM bulk;
INSERT INTO entries_1 SELECT payer, :usd, position, 0, :birch, -1, 1, n, n, 0 FROM bulk;
INSERT INTO customer_payments (id, payer, bank, asset, amount_minor, time_ms, person, counterparty)
SELECT id, :payer, :bank, 'USD', 1, time_ms - :per_block + n % :per_block,
    iif(n % 10 = 0, :erika, to_bytes(n % 11111, 16)), to_bytes(n % 997, 16)
FROM bulk JOIN blocks_1 USING (height) WHERE payer = :settlement
"""


def insert_payments(bank: HubBank, count: int) -> None:
    run, height = bank.harness.run, len(bank.ledger.blocks) + 1
    for _ in range(BLOCKS):
        bank.ledger.now_ms += DAY_MS
        bank.ledger.seal()
    run(run_customer_day(bank))
    run(bank.pay(*(make_order(ERIKA, 1) for _ in range(25))))  # a page of real messages
    with closing(sqlite3.connect(bank.folder / "books.sqlite")) as database, database:
        database.create_function("to_bytes", 2, int.to_bytes)
        database.execute("PRAGMA cache_size = -300000")
        numbers = dict(database.execute("SELECT account, number FROM accounts_1"))
        values = {
            name: numbers[getattr(bank, name).account]
            for name in ("checking", "settlement", "birch")
        }
        values |= {"count": count, "per_block": count // BLOCKS, "height": height, "bank": ALDER}
        values["usd"] = dict(database.execute("SELECT code, number FROM assets_1"))["USD"]
        values |= {
            "payer": bank.settlement.account,
            "erika": bank.vault.search_persons(ERIKA[1])[0],
        }
        for statement in STATEMENTS.split(";"):
            database.execute(statement, values)


def measure_pages(bank: HubBank) -> None:
    bank.harness.clock.ms = bank.ledger.now_ms
    officer = PageClient(bank.harness).sign_in(bank.harness.token("read:own compliance", ALDER))
    paths = {
        "settlement account": f"/accounts/{bank.settlement.account.hex()}",
        "busy ledger account": f"/accounts/{bank.checking.account.hex()}",
        "its customer": f"/customers/{bank.checking.account.hex()}",
        "busy hub customer": f"/customers/{bank.vault.search_persons(ERIKA[1])[0].hex()}",
        "new hub customer": f"/customers/{bank.vault.search_persons(NORA[1])[0].hex()}",
        "search by IBAN": f"/customers?q={ERIKA[1]}",
    }
    times = {name: [] for name in paths}
    for _ in range(11):
        for name, path in paths.items():
            started_s = time.process_time()
            assert officer.open(path).status == 200, path
            times[name].append(time.process_time() - started_s)
    for name, samples in times.items():
        print(f"{name}: {median(samples) * 1000:.0f} ms")


if __name__ == "__main__":
    with TemporaryDirectory() as folder, serve_hub_bank(Path(folder)) as hub_bank:
        insert_payments(hub_bank, int(sys.argv[1]))
        measure_pages(hub_bank)
