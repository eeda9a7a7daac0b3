"""A bank that is not the first sets up compliance with only its own key and token."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from string import Template

import pytest

from localnet.network import ChildProcess, find_free_ports, tallystick_command
from tallystick import LocalSigner, open_signer
from tallystick.deploy.compliance import bank_setup
from tallystick.services.fraud.config import load_config
from tallystick.services.fraud.model_builder import DatasetSize
from tallystick.testing import RunningNetwork
from tests.e2e.compliance.compliance_guide import GUIDE, OFFICER, enter_bank_folder, run, run_until
from tests.networks import run_network

PASSWORD = "a long password"
WITHOUT_BANK_FILE = {
    "--as payees": "--as bank-b",
    "--as carla-diaz": "--token-file anna.jwt",
    "fraud/fraud.toml": "fraud.toml",
}
"""What replaces the guide's options at a bank that `compliance init` has set up."""
PAYMENTS = [
    ("pay $BAKERY 4.20 USD $AS_CUSTOMER", ["settled"]),
    ("pay $SHIPPER 75.00 USD $AS_CUSTOMER", ["rejected: DECLINED."]),
]


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("setup") / "network", members=1) as network:
        network.start_books()
        yield network


def write_secret(name: str, text: str) -> None:
    Path(name).touch(0o600)
    Path(name).write_text(text)


def create_guide_variables(net: RunningNetwork) -> dict[str, str]:
    keys = {name: LocalSigner.generate() for name in ("anna", "ben", "customer")}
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
    return accounts | {
        "ANNA_KEY": keys["anna"].key.hex(),
        "BEN_KEY": keys["ben"].key.hex(),
        "AS_CUSTOMER": f"{signing} -t tokens/bank-b.jwt",
    }


def list_guide_commands() -> list[tuple[str, list[str]]]:
    page = re.sub("|".join(WITHOUT_BANK_FILE), lambda option: WITHOUT_BANK_FILE[option[0]], GUIDE)
    steps = [
        step.strip().split("\n")
        for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL)
        for step in block.split("$ tallystick ")[1:]
    ]
    return [(command, [line for line in lines if line != "…"]) for command, *lines in steps]


def test_setup_guide_produces_first_compliance_case(net, tmp_path, monkeypatch, request):
    enter_bank_folder(net, "bank-b", tmp_path, monkeypatch)
    monkeypatch.setattr(bank_setup, "MODEL_SIZE", DatasetSize(days=8, people=100, towns=1))
    variables, payees = create_guide_variables(net), Path("payees.csv")
    payees.write_text(Template(payees.read_text()).substitute(variables))
    (import_payees, added), hits, check, (init, init_lines), *approvals = list_guide_commands()
    run_until(f"{import_payees} --dry-run", ["3"])
    run_until(import_payees, added)
    init = f"{Template(init).substitute(variables)} --listen 127.0.0.1:{find_free_ports(1)}"
    code, output = run(init)
    assert code == 0, output
    assert all(line in output for line in init_lines), output
    variables["RULES"], variables["MODEL"] = re.findall(r"(?:activate|approve) (\w+)", output)

    files = {path: path.read_bytes() for path in tmp_path.glob("*.*")}
    assert run(init) == (0, output[output.index("Next:") :])
    assert files == {path: path.read_bytes() for path in tmp_path.glob("*.*")}
    run_until("compliance check", ["does not respond", "No fraud model is approved"])
    assert run("compliance check")[0] == 1

    service = ChildProcess.start("fraud", tallystick_command("fraud", "run"), tmp_path / "log")
    request.addfinalizer(service.stop)
    for template, lines in (*approvals, check, *PAYMENTS, hits):
        command = Template(template).substitute(variables)
        if command.startswith(("compliance check", "hits list")):
            run_until(command, [*lines, "ok      service"] if "check" in command else lines)
            assert run(command)[0] == 0
        else:
            code, output = run(f"{command} --password-file password")
            assert all(line in output for line in lines), output
            assert code == ("rejected" in output), output


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--list eu=example.csv --yes", "at least one compliance officer"),
        ("--list eu=example.csv --officer anna=02ab --yes", "the key of 'anna' must be"),
        (f"{OFFICER} --list example.csv --yes", "expected a name, = and a value"),
        (f"{OFFICER} --list eu=missing.csv --yes", "missing.csv"),
        (f"{OFFICER} --yes", "has no sanctions list"),
        (f"{OFFICER} --list eu=example.csv --embargo UK --yes", "country code: UK"),
        (f"{OFFICER} --list eu=example.csv --threshold USD=lots --yes", "lots"),
        (f"{OFFICER} --list eu=example.csv", "--yes"),
        (f"{OFFICER} --list eu=example.csv --attester-key a.json --yes", "must be a pkcs11: URI"),
        (f"{OFFICER} --list eu=example.csv --attester-key command:./absent --yes", "cannot run"),
    ],
)
def test_invalid_input_changes_nothing(net, tmp_path, monkeypatch, options, message):
    enter_bank_folder(net, "bank-a", tmp_path, monkeypatch)
    files = set(tmp_path.iterdir())
    code, output = run(f"compliance init --as bank-a {options}")
    assert (code, message in output) == (1, True), output
    assert set(tmp_path.iterdir()) == files


def test_rerun_keeps_settings_and_covers_new_assets(net, tmp_path, monkeypatch):
    enter_bank_folder(net, "bank-c", tmp_path, monkeypatch)
    init = "compliance init --as bank-c --no-model --yes"
    first_options = f"{OFFICER} --list eu=example.csv"
    assert run(f"{init} {first_options} --if-missing report")[0] == 0
    assert run(init)[1].startswith("Next:")
    run_until("compliance check", ["could not be screened settles in", "--if-missing hold"])
    assert "differs from --listen" in run(f"{init} --listen 127.0.0.1:1")[1]
    assert "already has the attester" in run(f"{init} {first_options} --config other/f.toml")[1]
    assert run(f"{init} --if-missing hold")[0] == 0
    run_until("compliance check", ["ok      ledger"])

    limit = {"asset": "NOK", "tier": 3, "one_payment": "5.00", "in_24_hours": "5.00"}
    asset = {"code": "NOK", "issuer": "central-bank", "supply_cap": "100.00"}
    with net.blocking_wallet("central-bank") as governor:
        assert governor.apply_change({"asset": [asset], "limit": [limit]})
    gap = "Nothing stops a payment with a hit in NOK:"
    run_until("compliance check", [gap])
    assert gap in run("fraud screening status --bank bank-c")[1]
    assert run(init)[1].count("rules for NOK.") == 1
    run_until("compliance check", ["ok      ledger"])


def test_attester_key_can_be_stored_in_hardware_token(net, hsm, tmp_path, monkeypatch):
    enter_bank_folder(net, "bank-d", tmp_path, monkeypatch)
    uri = hsm.uri("bank", "attester")
    key = json.loads(run(f"keys new '{uri}' --json")[1])["public_key"]
    init = "compliance init --as bank-d --no-model --yes --list eu=example.csv"
    assert "separate key" in run(f"{init} --officer anna={key} --attester-key '{uri}'")[1]
    for _ in range(2):
        code, output = run(f"{init} {OFFICER} --attester-key '{uri}'")
        assert code == 0, output
    config = load_config(Path("fraud.toml"))
    assert open_signer(config.keystore).key.hex() == key
    assert key in run(f"account show {config.account} --as bank-d --json")[1]
    assert not list(tmp_path.glob("attester.*"))
    assert "differs from --attester-key" in run(f"{init} --attester-key command:./other")[1]
