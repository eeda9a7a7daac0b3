"""Runs the shop of docs/guides/accept-payments.md in a real browser, killing it before each write.

The shop must ship once, refund once, and lose no money.
"""

import os
import re
import shlex
import socket
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Error

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick import BlockingWallet, Entry
from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.testing import free_base_port
from tests.e2e.browser import browser, chromium
from tests.sandbox.sandbox_process import run_shell
from tests.unit.wallet.documented_programs import BLOCK, ROOT

__all__ = ["browser", "chromium"]  # fixtures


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
CLICK_SCRIPT = """label =>
    [...document.querySelectorAll('button')].find(button => button.innerText == label).click()"""
"""Fails at once on an error page, where Playwright's `click` would wait for the button."""
READ_PAGE_SCRIPT = """() => [
    document.querySelector('h1').innerText,
    location.href,
    document.querySelector('a').getAttribute('href'),
]"""
"""Reads everything in one call, because the page reloads every two seconds and the shop may be down
by then.
"""


@contextmanager
def run_crashing_shop(sandbox: Sandbox, home: Path, port: int) -> Iterator[list[int]]:
    """Run the shop, restarting it after each crash so that it survives one more statement. Yield
    the list of exit codes.
    """
    env = os.environ | {
        "NETWORK": str(sandbox.other.folder),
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


def read_history(sandbox: Sandbox) -> list[Entry]:
    account = sandbox.own.locate_wallet_file("alice", "account").read_text()
    token = sandbox.own.locate_token("alice").read_text()
    with BlockingWallet.connect(sandbox.own.folder, None, account, token) as wallet:
        wallet.balance(confirmed=True)  # so that the history must include the refund's block
        return list(wallet.history(limit=50, status="settled"))


class Customer:
    """Repeats a visit to the shop until it succeeds.

    Each visit has a new tab, so that it cannot inherit an error page or an unfinished navigation.
    No step has a short timeout, which a busy machine could exceed on every attempt: a crash of the
    shop ends a step at once with a network error.
    """

    def __init__(self, browser: Browser, port: int, exit_codes: list[int]) -> None:
        self._browser, self._port, self._exit_codes = browser, port, exit_codes

    def visit_until(self, heading: str, order: str = "", button: str = "") -> tuple[str, str]:
        """Return the order's URL and payment link once its page has the heading."""
        last_result = "no page"

        def find_page() -> tuple[str, str] | None:
            nonlocal last_result
            assert set(self._exit_codes) <= {9}, "the shop failed by itself"
            if not self._is_shop_listening():
                return None
            last_result, url, link = self._visit(order, button)
            return (url, link) if heading in last_result else None

        return wait_until(
            find_page,
            lambda: f"no {heading!r} after {len(self._exit_codes)} crashes: {last_result}",
            5 * TIMEOUT_S,
            ignoring=Error,
            interval_s=0.5,
        )

    def _is_shop_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0

    def _visit(self, order: str, button: str) -> list[str]:
        with closing(self._browser.new_page()) as tab:
            if order:
                tab.goto(order)
            else:
                action = f"http://127.0.0.1:{self._port}/buy/tea"
                tab.set_content(f'<form method="post" action="{action}"><button>Buy tea</button>')
            if button:
                with tab.expect_navigation():
                    tab.evaluate(CLICK_SCRIPT, button)
            return tab.evaluate(READ_PAGE_SCRIPT)


@pytest.mark.timeout(900)
def test_order_is_shipped_and_refunded_once_despite_crashes(
    sandbox: Sandbox, browser: Browser, tmp_path: Path
) -> None:
    page = (ROOT / "docs/guides/accept-payments.md").read_text("utf-8")
    for match in BLOCK.finditer(page):
        (tmp_path / match["name"]).write_text(match["code"], "utf-8")
    (tmp_path / "mortal.py").write_text(CRASHING_SHOP_SCRIPT)
    (tmp_path / "sandbox").symlink_to(sandbox.folder)
    run_shell(re.search(r"(?s)(export NETWORK.*?)python shop.py", page)[1], tmp_path)
    pay_command = re.search(r'(?m)^tallystick pay "\$link".*', page)[0]
    with ThreadPoolExecutor(1) as payer:  # Playwright owns this thread's loop
        earlier_count = len(payer.submit(read_history, sandbox).result())
    port = free_base_port(1)

    with run_crashing_shop(sandbox, tmp_path, port) as exit_codes:
        customer = Customer(browser, port, exit_codes)
        order, link = customer.visit_until("is open", button="Buy tea")
        run_shell(f"link={shlex.quote(link)}; {pay_command}", tmp_path)
        customer.visit_until("is paid", order)
        customer.visit_until("is refunded", order, button="Return the order")
        assert exit_codes.count(9) > 5
    with ThreadPoolExecutor(1) as payer:
        entries = payer.submit(read_history, sandbox).result()[:-earlier_count]
    assert [str(entry.moved) for entry in entries] == ["12.50", "-12.50"]
    assert entries[0].refunds == entries[1].place
    with sqlite3.connect(tmp_path / "shop.db") as database:
        assert database.execute("SELECT count(*) FROM parcels").fetchone() == (1,)
