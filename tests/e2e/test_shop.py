"""Runs the shop of docs/guides/accept-payments.md in a real browser, killing it before each write.

The shop must ship once, refund once, and lose no money.
"""

import os
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from playwright.sync_api import Error, sync_playwright

from tallystick import Outcome
from tallystick.testing import RunningNetwork, free_base_port, running_network
from tests.unit.wallet.documented_programs import BLOCK, ROOT
from tests.verifier.conftest import chromium

__all__ = ["chromium"]


CRASHING_SHOP_SCRIPT = """
import os, runpy, sqlite3

left, connect = int(os.environ["DIES_BEFORE"]), sqlite3.connect


def step(statement):
    global left
    left -= 1
    if not left:
        os._exit(9)


def mortal(*args, **named):
    database = connect(*args, **named)
    database.set_trace_callback(step)
    return database


sqlite3.connect = mortal
runpy.run_path("shop.py", run_name="__main__")
"""
READ_PAGE_SCRIPT = (
    "h1 => [h1.innerText, location.href, document.querySelector('a')?.getAttribute('href')]"
)
"""Reads everything in one call, because the page reloads every two seconds and the shop may be down
by then.
"""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("shop") / "network") as running:
        running.raise_level()
        running.start_books()
        running.fund(running.account("bank-a"), "50.00")
        yield running


@contextmanager
def run_crashing_shop(network: RunningNetwork, home: Path, port: int) -> Iterator[list[int]]:
    """Run the shop, restarting it after each crash so that it survives one more statement. Yield
    the list of exit codes.
    """
    env = os.environ | {
        "NETWORK": str(network.folder),
        "SHOP": str(home),
        "SHOP_PASSWORD": "a long password",
        "PORT": str(port),
        "PYTHONPATH": f"{home}{os.pathsep}{ROOT}",
    }
    exit_codes: list[int] = []
    stopping = threading.Event()
    processes: list[subprocess.Popen[bytes]] = []

    def restart_until_stopped() -> None:
        while not stopping.is_set():
            # The first four statements only create the tables.
            run_env = env | {"DIES_BEFORE": str(5 + len(exit_codes))}
            processes.append(subprocess.Popen([sys.executable, "mortal.py"], cwd=home, env=run_env))
            exit_codes.append(processes[-1].wait())

    supervisor = threading.Thread(target=restart_until_stopped)
    supervisor.start()
    try:
        yield exit_codes
    finally:
        stopping.set()
        while supervisor.is_alive():  # it may be starting another process
            for process in processes[-1:]:
                process.kill()
            supervisor.join(0.1)


def pay(network: RunningNetwork, link: str) -> Outcome:
    with network.blocking_wallet("bank-a") as wallet:
        return wallet.pay_request(link)


@pytest.mark.timeout(900)
def test_order_is_shipped_and_refunded_once_despite_crashes(
    network: RunningNetwork, chromium: str, tmp_path: Path
) -> None:
    page = (ROOT / "docs/guides/accept-payments.md").read_text("utf-8")
    for match in BLOCK.finditer(page):
        (tmp_path / match["name"]).write_text(match["code"], "utf-8")
    (tmp_path / "mortal.py").write_text(CRASHING_SHOP_SCRIPT)
    setup_script = "import asyncio, sys; from pathlib import Path; from open_shop import open_shop; asyncio.run(open_shop(Path(sys.argv[1]), Path('.'), 'a long password'))"
    env = os.environ | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}
    subprocess.run(
        [sys.executable, "-c", setup_script, str(network.folder)], cwd=tmp_path, env=env, check=True
    )
    address = f"http://127.0.0.1:{(port := free_base_port(1))}"

    with run_crashing_shop(network, tmp_path, port) as exit_codes, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
        tab = browser.new_page()
        deadline_s = time.monotonic() + 600

        def click_until(does: str, expected_heading: str, order: str = "") -> tuple[str, str]:
            """Click a button repeatedly until the expected page appears. Return the order's URL and
            payment link.
            """
            while time.monotonic() < deadline_s:
                with suppress(Error):
                    heading, url, link = tab.locator("h1").evaluate(READ_PAGE_SCRIPT, timeout=500)
                    if expected_heading in heading:
                        return url, link
                with suppress(Error):
                    tab.click(f"text={does}", timeout=500)
                with suppress(Error):
                    if order:
                        tab.goto(order, timeout=2_000)
                    elif "/orders/" not in tab.url:
                        tab.set_content(
                            f'<form method="post" action="{address}/buy/tea"><button>Buy tea</button></form>'
                        )
                        tab.click("text=Buy tea", timeout=500)
                        tab.wait_for_url("**/orders/*", timeout=2_000)
            raise AssertionError(
                f"{expected_heading!r} never came; the shop has died {len(exit_codes)} times"
            )

        order, link = click_until("Buy tea", "is open")
        with ThreadPoolExecutor(1) as customer:  # Playwright owns this thread's loop
            assert customer.submit(pay, network, link).result()
        click_until("Pay nothing more", "is paid", order)
        click_until("Return the order", "is refunded", order)
        browser.close()
        assert exit_codes.count(9) > 5
    with network.blocking_wallet("bank-a") as wallet:
        wallet.balance(confirmed=True)  # so that the history must include the refund's block
        entries = wallet.history(limit=10, status="settled", counterparty="bank-b")
    assert [str(entry.moved) for entry in entries] == ["12.50", "-12.50"]
    assert entries[0].refunds == entries[1].place
    with sqlite3.connect(tmp_path / "shop.db") as database:
        assert database.execute("SELECT count(*) FROM parcels").fetchone() == (1,)
