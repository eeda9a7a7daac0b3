"""Prepares and runs a local network in the foreground, for `network up` and `network init`."""

import shlex
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from itertools import product
from pathlib import Path
from typing import Final

from tallystick.cli.bootstrap.network_init import ASSETS, SETUP_MARKER
from tallystick.cli.bootstrap.network_runner import NetworkRunner, limit_logging_to_errors
from tallystick.network.wire.errors import OperationalError

OPENING_BALANCE: Final = "1000000.00"
"""What each bank of a new network gets in each asset."""

_BOOKS_MODULES: Final = ("alembic", "jinja2", "sqlalchemy")


@contextmanager
def run_validators(folder: Path) -> Iterator[NetworkRunner]:
    """Run the validators of the network in `folder` for the duration of a `with` block."""
    limit_logging_to_errors()
    runner = NetworkRunner(folder)
    try:
        runner.start()
        yield runner
    finally:
        runner.close()


def finish_setup(runner: NetworkRunner) -> None:
    """Upgrade a new network, give its root accounts secret seeds, and fund its banks.

    Does nothing unless the folder has `SETUP_MARKER`. Each step can be repeated safely, so an
    interrupted set-up continues at the next start.
    """
    marker = runner.folder / SETUP_MARKER
    if not marker.exists():
        return
    runner.raise_to_latest_level()
    issuer_name, *banks = (participant.name for participant in runner.file.genesis.participants)
    for name in issuer_name, *banks:
        with runner.blocking_wallet(name) as wallet:
            _require_success(wallet.replace_seed())
    with runner.blocking_wallet(issuer_name) as issuer:
        for bank, asset in product(banks, ASSETS):
            key = f"opening {asset} {bank}"
            _require_success(issuer.issue(runner.account(bank), OPENING_BALANCE, asset, id=key))
    marker.unlink()


def _require_success(outcome: object) -> None:
    if not outcome:
        raise OperationalError(f"a transaction that sets up the network did not settle: {outcome}")


def start_books_if_installed(runner: NetworkRunner) -> str | None:
    """Start the books service and return its address, or None if its extra is not installed."""
    if not all(map(find_spec, _BOOKS_MODULES)):
        return None
    runner.start_books()
    return runner.file.books[0].url


def build_first_payment_command(runner: NetworkRunner) -> str:
    """Return a command that pays from the first bank to the second, or to the central bank."""
    issuer, payer, *others = (participant.name for participant in runner.file.genesis.participants)
    payee = runner.account(others[0] if others else issuer).hex()
    options = "--id", "invoice-77", "--as", payer, "--network", str(runner.folder)
    return shlex.join(("tallystick", "pay", payee, "12.50", ASSETS[0], *options))


def catch_stop_signals() -> threading.Event:
    """Return an event that Ctrl-C, SIGTERM or a closed terminal sets from now on."""
    stop_requested = threading.Event()
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda *_: stop_requested.set())
    return stop_requested
