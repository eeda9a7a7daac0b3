"""The production network runs for 13 months on the routine of "Run a bank" alone.

The clock jumps from one visit of the operators to the next, and no process is restarted. Each visit
is at 00:30 in Berlin, when UTC still has the previous date. TALLYSTICK_TEST_FORM selects the form.
"""

import json
import os
import re
import shlex
import shutil
import time
from datetime import datetime, timedelta
from itertools import permutations
from pathlib import Path
from string import Template
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo

import pytest

from localnet.consortium import Consortium, Party, run_concurrently
from localnet.hub_messages import Order, render_transfer
from localnet.network import BOOKS
from localnet.payment_hub import PaymentHub, Status
from localnet.production import ProductionNetwork
from localnet.production_bank import LISTED, ProductionBank
from localnet.waiting import TIMEOUT_S
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.server.process.credential_expiry import certificate_expiry, token_expiry
from tests.operations.operated_network import send_payment
from tests.operations.shifted_clock import (
    advance_clock,
    is_clock_shiftable,
    rerun_with_shiftable_clock,
    wait_for_current_block,
)
from tests.operations.site_steps import start_services, stop_services

pytestmark = pytest.mark.allow_lag

GUIDE = Path(__file__).resolve().parents[2] / "docs/operations/run-a-bank.md"
ZONE = ZoneInfo("Europe/Berlin")
VISIT_COUNT, INTERVAL = 7, timedelta(days=57)
VISITS_PER_HALF_YEAR = 3


def list_routine(party: Party, frequency: str) -> list[list[str]]:
    """Return the arguments of the manual's commands. All banks share the backup folders."""
    variables = {"NAME": party.folder, "BACKUPS": "../backups", "KEY_BACKUPS": "../key-backups"}
    commands = re.findall(rf"(?m)^\| {frequency} \|.*?`tallystick (.+?)`", GUIDE.read_text("utf-8"))
    return [shlex.split(Template(command).substitute(variables)) for command in commands]


def download_list(bank: ProductionBank) -> None:
    today = datetime.now(ZONE).date()
    rows = f"NK-0,Company,{LISTED},,{today}\nNK-1,Company,Zandovar {today:%B} Freight,,{today}\n"
    (bank.folder / "own.csv").write_text(f"id,schema,name,aliases,last_seen\n{rows}")


def fetch_backup_age_s(bank: ProductionBank) -> float:
    url, certificate = bank.party.get_endpoint(BOOKS)
    address, token = urlsplit(url), bank.party.token("prometheus")
    client = HttpsClient(
        address.hostname, address.port, pinned_tls_context(certificate), TIMEOUT_S, token
    )
    metrics = client.request("GET", "/metrics")[1].decode()
    return float(re.search(r"(?m)^tallystick_books_backup_age_seconds (.+)", metrics)[1])


def run_daily_routine(bank: ProductionBank) -> list[dict]:
    """Return the warnings of `bank check`, which must find no error."""
    setup, backup, check = list_routine(bank.party, "Daily")
    download_list(bank)
    assert any(line.startswith("Import the list own") for line in bank.query(*setup)["plan"])
    bank.sign_screening_changes()  # each download renames an entry
    bank.run(*setup)
    age_s = fetch_backup_age_s(bank)
    bank.run(*backup)
    assert fetch_backup_age_s(bank) < age_s
    findings = json.loads(bank.check(*check[2:], "--json"))["findings"]
    return [finding for finding in findings if finding["severity"] != "ok"]


def exchange_payments(production: ProductionNetwork) -> list[Order]:
    orders = []
    for payer, payee in permutations(production.banks):
        payer.hub.business_date = datetime.now(ZONE).date()
        orders.append(order := send_payment(payer, payee))
        assert payer.hub.wait_for_status(order) == Status("ACSC")
        payee.hub.wait_for_incoming(order)
    return orders


def list_expiring_credentials(folder: Path) -> list[Path]:
    """Return every party's tokens and certificates that would not last until the next visit."""
    expiries = {path: token_expiry(path.read_bytes()) for path in folder.glob("*/tokens/*.jwt")}
    for path in (*folder.glob("*/node/*.crt"), *folder.glob("*/books/keys/*.crt")):
        expiries[path] = certificate_expiry(path.read_bytes())
    assert {path.suffix for path in expiries} == {".jwt", ".crt"}
    return [path for path in expiries if expiries[path] < time.time() + INTERVAL.total_seconds()]


def restore_last_backup(bank: ProductionBank) -> None:
    """Run the services from a new folder. The validator keeps running in the old one."""
    backup = json.loads((bank.folder / "run/last-backup.json").read_text())
    stop_services(bank)
    restored = bank.folder.with_name(f"{bank.name}-restored")
    bank.party.folder = shutil.copytree(Path(backup["keys"], "folder"), restored)
    bank.hub = PaymentHub(bank.bic, bank.iso_config.with_name("messages"))
    bank.run("books", "restore", backup["books"], "--config=books/books.toml", "--yes")
    download_list(bank)
    assert "Every earlier token is now refused" in bank.run("bank", "setup", "--yes")
    start_services(bank, 0)


def run_year(production: ProductionNetwork) -> None:
    banks, folder = production.banks, production.consortium.folder
    parties = production.consortium.parties
    others = [parties[name] for name in parties.keys() - {bank.name for bank in banks}]
    start = datetime.now(ZONE).replace(hour=0, minute=30)
    warnings = []
    for visit in range(VISIT_COUNT + 1):
        advance_clock(start + timedelta(days=1) + visit * INTERVAL)
        for party in (production.central_bank, *(bank.party for bank in banks)):
            wait_for_current_block(party)
        if visit and visit % VISITS_PER_HALF_YEAR == 0:
            run_concurrently(
                others, lambda party: party.run(*list_routine(party, "Twice a year")[0])
            )
        run_concurrently(banks, lambda bank: warnings.extend(run_daily_routine(bank)))
        assert list_expiring_credentials(folder) == []
        orders = exchange_payments(production)

    # Only the copies that were handed out have expired, and each bank was warned of that.
    expiry_warnings = [warning for warning in warnings if warning["subject"] == "expiry"]
    assert len(expiry_warnings) == len(banks)
    for warning in expiry_warnings:
        assert re.match("Old copies .*anna-meier.*hub.*prometheus", warning["message"])
    assert all(warning["remedy"] for warning in warnings)
    assert not {"time zone", "four eyes"} & {warning["subject"] for warning in warnings}
    for series in ("backups", "key-backups"):
        assert len(list((folder / series).iterdir())) == 7 * len(banks)
    production.fund(production.bank_a, "1.00")
    wait_for_current_block(production.bank_a.party)

    balances = [bank.fetch_balance_minor() for bank in banks]
    run_concurrently(banks, restore_last_backup)
    for bank, order in zip(banks, orders, strict=True):  # sent after the backup
        bank.hub.submit(render_transfer(order, datetime.now(ZONE).date()))
        assert bank.hub.wait_for_status(order) == Status("ACSC")
    assert [bank.fetch_balance_minor() for bank in banks] == balances
    exchange_payments(production)


@pytest.mark.timeout(2_400)
def test_banks_run_for_a_year_on_the_manuals_routine(request, tmp_path) -> None:
    if not is_clock_shiftable():
        rerun_with_shiftable_clock(request, tmp_path)
        return
    production = ProductionNetwork(
        Consortium(tmp_path),
        os.environ.get("TALLYSTICK_TEST_FORM") == "confidential",
        may_install="TALLYSTICK_SERVICES" in os.environ,
    )
    try:
        production.found()
        production.start_banks({"time_zone": ZONE.key})
        run_year(production)
    finally:
        production.stop()
