"""A bank that is not the first sets up compliance by hand, with only its own key and token."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from string import Template

import pytest

from localnet.network import ChildProcess, tallystick_command
from tallystick import LocalSigner
from tallystick.services.fraud.monitoring.quantities import Asset
from tallystick.services.fraud.monitoring.starter_rules import render_starter_rules
from tallystick.testing import RunningNetwork
from tests.books.reviewers import REVIEWERS
from tests.e2e.compliance.compliance_guide import (
    GUIDE,
    PASSWORD,
    enter_bank_folder,
    run,
    run_until,
    set_up_screening,
    write_secret,
)
from tests.networks import run_network

WITHOUT_BANK_FILE = {
    "--as payees": "--as bank-b",
    "--as olga-berg": "--token-file anna.jwt",
    "fraud/fraud.toml": "fraud.toml",
}
"""What replaces the guide's options at a bank without a bank.toml."""
PAYMENTS = [
    ("pay $BAKERY 4.20 USD $AS_CUSTOMER", ["settled"]),
    ("pay $SHIPPER 75.00 USD $AS_CUSTOMER", ["rejected: DECLINED."]),
]


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("setup") / "network", members=1) as network:
        network.start_books()
        yield network


def create_guide_variables(net: RunningNetwork) -> dict[str, str]:
    keys = dict(zip(("anna", "ben"), REVIEWERS.values(), strict=True))
    keys["customer"] = LocalSigner.generate()
    write_secret("password", PASSWORD)
    for name, key in keys.items():
        write_secret(f"{name}.json", json.dumps(key.to_keystore(PASSWORD, fast=True)))
    banks = {"CUSTOMER": "bank-b", "BAKERY": "bank-a", "SHIPPER": "bank-a"}
    accounts = {
        name: net.open_account(bank, keys["customer"]).hex() for name, bank in banks.items()
    }
    net.fund(accounts["CUSTOMER"], "100.00")
    scopes = "--scope compliance --scope read:own --scope submit"
    token = run(f"network token {net.folder} --subject anna --participant bank-b {scopes} --json")
    write_secret("anna.jwt", json.loads(token[1])["token"])
    signing = f"-k customer.json --password-file password -a {accounts['CUSTOMER']}"
    return accounts | {"AS_CUSTOMER": f"{signing} -t tokens/bank-b.jwt"}


def list_guide_commands() -> list[tuple[str, list[str]]]:
    page = re.sub("|".join(WITHOUT_BANK_FILE), lambda option: WITHOUT_BANK_FILE[option[0]], GUIDE)
    steps = [
        step.strip().split("\n")
        for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL)
        for step in block.split("$ tallystick ")[1:]
    ]
    return [(command, [line for line in lines if line != "…"]) for command, *lines in steps]


def activate_starter_rules(net: RunningNetwork) -> None:
    bank = next(entry.id for entry in net.file.genesis.participants if entry.name == "bank-b")
    anna, ben = (signer.key.hex() for signer in REVIEWERS.values())
    with Path("fraud.toml").open("a") as settings:
        officers = f'officers = {{ anna = "{anna}", ben = "{ben}" }}'
        settings.write(f"\n[[monitoring]]\nbank = {bank}\n{officers}\n")
    Path("draft.toml").write_text(render_starter_rules(bank, Asset("USD", 2), 10_000_00))
    signing = "--as {0} --keystore {0}.json --password-file password --json".format
    proposal = json.loads(run(f"fraud rules propose draft.toml {signing('anna')}")[1])
    assert run(f"fraud rules activate {proposal['proposed']['version']} {signing('ben')}")[0] == 0


def test_setup_guide_produces_first_compliance_case(net, tmp_path, monkeypatch, request):
    enter_bank_folder(net, "bank-b", tmp_path, monkeypatch)
    variables, payees = create_guide_variables(net), Path("payees.csv")
    payees.write_text(Template(payees.read_text()).substitute(variables))
    (import_payees, added), hits, check = list_guide_commands()
    run_until(f"{import_payees} --dry-run", ["3"])
    run_until(import_payees, added)
    set_up_screening(net, "bank-b")
    activate_starter_rules(net)
    run_until("compliance check", ["does not respond", "No fraud model is approved"])
    assert run("compliance check")[0] == 1

    service = ChildProcess.start("fraud", tallystick_command("fraud", "run"), tmp_path / "log")
    request.addfinalizer(service.stop)
    for template, lines in (check, *PAYMENTS, hits):
        command = Template(template).substitute(variables)
        if command.startswith(("compliance check", "hits list")):
            run_until(command, [*lines, "ok      service"] if "check" in command else lines)
            assert run(command)[0] == 0
        else:
            code, output = run(command)
            assert all(line in output for line in lines), output
            assert code == ("rejected" in output), output


def test_check_reports_an_asset_that_was_added_later(net, tmp_path, monkeypatch):
    enter_bank_folder(net, "bank-c", tmp_path, monkeypatch)
    set_up_screening(net, "bank-c")
    run_until("compliance check", ["ok      ledger"])
    limit = {"asset": "NOK", "tier": 3, "one_payment": "5.00", "in_24_hours": "5.00"}
    asset = {"code": "NOK", "issuer": "central-bank", "supply_cap": "100.00"}
    with net.blocking_wallet("central-bank") as governor:
        assert governor.apply_change({"asset": [asset], "limit": [limit]})
    gap = "Nothing stops a payment with a hit in NOK:"
    run_until("compliance check", [gap])
    assert gap in run("fraud screening status --bank bank-c")[1]
