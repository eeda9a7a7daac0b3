"""Commands and services do not import the slow or large modules that their job does not need."""

import json
import subprocess
import sys
import tomllib

import pytest

from recorded_costs import ROOT
from tallystick.cli.command_table import WALLET_PACKAGES

LIST_MODULES = """
import atexit, importlib, json, sys
atexit.register(lambda: print(json.dumps(list(sys.modules))))
for name in sys.argv.pop().split():
    importlib.import_module(f"tallystick.{name}")
from tallystick.__main__ import main
main()
"""
ON_DEMAND = "lightgbm scipy alembic sqlalchemy.orm"
"""Needed only for a trained model, a migration, or PostgreSQL."""
NODE = "node.composition node.core.replica node.api.dependencies contracts.state_machine"
SETUP = "deploy.bank.setup_run"
GATEWAY = "services.iso.worker services.iso.ledger_access"


@pytest.mark.parametrize(
    ("line", "imported_later", "unwanted"),
    [
        (
            "pay",
            "",
            "structlog rich pygments sqlalchemy wallet.core.payment_file wallet.core.holiday_file",
        ),
        (
            "bank setup",
            "",
            f"{ON_DEMAND} {NODE} {GATEWAY} deploy.upgrade.plan numpy limits eth_keyfile",
        ),
        (
            "bank run",
            "deploy.bank.foreground",
            f"{ON_DEMAND} {GATEWAY} {SETUP} numpy sqlalchemy aiohttp contracts wallet.client",
        ),
        (
            "books follow",
            "services.books.app.processes services.books.sync.block_follower",
            f"{ON_DEMAND} {NODE} {GATEWAY} numpy limits jinja2",
        ),
        ("fraud run", "services.fraud.service", f"{ON_DEMAND} {NODE} {GATEWAY} jinja2"),
        ("iso run", "services.iso.service", f"{ON_DEMAND} {NODE} numpy jinja2"),
    ],
    ids=["pay", "bank setup", "bank run", "books follow", "fraud run", "iso run"],
)
def test_command_does_not_import_what_it_does_not_need(line, imported_later, unwanted):
    command = [sys.executable, "-c", LIST_MODULES, *line.split(), "--help", imported_later]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    modules = {name.removeprefix("tallystick.") for name in json.loads(output.splitlines()[-1])}
    assert not modules.intersection(unwanted.split())


def test_import_linter_keeps_structlog_out_of_the_wallet_packages():
    """Their processes do not configure it, so it would log to standard output."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    (contract,) = (
        contract
        for contract in settings["tool"]["importlinter"]["contracts"]
        if "structlog" in contract.get("forbidden_modules", ())
    )
    assert {f"tallystick.cli.{name}" for name in WALLET_PACKAGES} <= set(contract["source_modules"])
