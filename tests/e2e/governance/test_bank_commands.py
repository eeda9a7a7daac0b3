"""A governor with keys at two institutions admits, suspends and retires banks with the commands."""

import json
import uuid
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from tallystick import LocalSigner, Rejected, Settled
from tallystick.__main__ import app
from tallystick.network.proofs import bank_records
from tallystick.network.wire.genesis import ParticipantEntry
from tallystick.testing import RunningNetwork
from tests.e2e.gateway.gateway_network import run_gateway_network
from tests.e2e.gateway.stepped_gateway import build_message, run_gateway
from tests.e2e.governance.bank_commands import GOVERNOR, run_cli, run_json, write_descriptor


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("banks") / "network"
    with run_gateway_network(folder) as network:
        network.start_books()
        for asset in ("USD", "EUR"):
            network.fund(network.account("bank-a"), "1000.00", asset)
        network.fund(network.account("bank-b"), "10.00")
        yield network


@pytest.fixture
def network(running: RunningNetwork) -> Iterator[RunningNetwork]:
    """The shared network, in whose directory the commands run."""
    with chdir(running.folder):
        yield running


def verify_receipt(outcome: dict[str, Any]) -> str:
    """Save an outcome's receipt, and return what `receipt verify` prints."""
    run_cli(f"receipt show {outcome['account']} {outcome['id']} {GOVERNOR} --out r.json --force")
    return run_cli("receipt verify r.json").stdout


def test_bank_is_admitted_once_and_can_leave_when_it_holds_no_funds(
    network: RunningNetwork,
) -> None:
    fingerprint = write_descriptor(network, "Elm", 50)
    assert fingerprint in run_cli(f"bank admit Elm.json --dry-run {GOVERNOR}").stdout
    assert "was not confirmed" in run_cli(f"bank admit Elm.json {GOVERNOR}", 2).stderr
    assert "only the governor" in run_cli("bank admit Elm.json --yes --as bank-a", 2).stderr
    admit = f"bank admit Elm.json --fingerprint '{fingerprint.upper()}' {GOVERNOR}"
    outcome = run_json(f"{admit} --id elm")
    assert run_json(f"{admit} --id elm")["settled_before"]
    assert "Elm was already admitted" in run_cli(admit, 2).stderr
    assert "Admit Elm (participant 50)" in verify_receipt(outcome)

    assert "no bank 'Elk'" in run_cli("bank show Elk --as bank-b", 2).stderr
    elm = run_json("bank show elm --as bank-b")
    assert (elm["status"], elm["admitted_height"]) == ("active", outcome["height"])
    assert run_json(f"bank leave Elm --final {GOVERNOR}", 1)["reason"] == "BANK_NOT_LEAVING"
    for command, status in (("leave", "leaving"), ("cancel-leave", "active"), ("leave", "leaving")):
        assert "of Elm (participant 50)" in run_cli(f"bank {command} Elm {GOVERNOR}").stdout
        assert run_json("bank show 50 --as bank-b")["status"] == status
    declined = run_json(f"pay {elm['root_account']} 1.00 USD --as bank-a", 1)
    assert declined["cause"].startswith("The payee's bank is leaving the network. Accounts at Elm")
    run_cli(f"bank leave Elm --final {GOVERNOR}")
    assert "left" in run_cli("bank list --as bank-b").stdout


def test_only_the_operator_gets_the_overview(network: RunningNetwork, tmp_path: Path) -> None:
    assert run_json("bank list --as bank-b").keys() == {"banks"}
    assert "read:all. If you operate" in run_cli("bank list --as bank-b").stderr
    month = run_json("bank list --as regulator")["overview"]["period"][:7]
    assert "read:all" in run_cli(f"bank list --month {month} --as bank-b", 4).stderr
    text = run_cli(f"bank list --month {month} --as regulator").stdout
    assert "not answered in time" in text
    assert "Copy the governor's directory.json" in text
    assert "bank-a EUR fundings 1 1,000.00" in " ".join(text.split())

    past = run_cli("bank list --day 2026-01-05 --as regulator").stdout
    assert past.startswith("Status at the end of 2026-01-05\n")
    assert "key recovery" not in past  # a column of the current statuses

    file = tmp_path / "bill.csv"
    run_cli(f"bank list --month {month} --out {file} --decimal comma --as regulator")
    assert f"{month};no;2;bank-a;" in file.read_text()
    assert "--force" in run_cli(f"bank list --out {file} --as regulator", 2).stderr


@pytest.mark.parametrize(
    ("name", "bank", "altered", "options", "cause"),
    [
        ("Fir", 51, {"participant": 52}, "--yes", "altered after it was signed"),
        ("Fir", 51, {}, "--fingerprint 0000", "has the fingerprint"),
        ("Fir", 2, {}, "--yes", "participant id 2 belongs to bank-a"),
        ("BANK-A", 51, {}, "--approvals a.json", "differs only in case"),
    ],
)
def test_bad_descriptor_is_refused_with_its_cause(
    network: RunningNetwork, name: str, bank: int, altered: dict[str, Any], options: str, cause: str
) -> None:
    write_descriptor(network, name, bank, **altered)
    assert cause in run_cli(f"bank admit {name}.json {options} {GOVERNOR}", 2).stderr


async def test_payment_from_suspended_bank_reports_suspension(network: RunningNetwork) -> None:
    payee = network.account("bank-b")
    async with network.wallet("central-bank") as governor, network.wallet("bank-a") as bank:
        suspension = await governor.suspend_bank("Bank-A", id="suspend")
        repeated = await governor.suspend_bank("bank-a", id="suspend")
        assert isinstance(suspension, Settled)
        assert isinstance(repeated, Settled)
        assert repeated.receipt.outcome == suspension.receipt.outcome
        declined = await bank.pay(payee, "1.00", "USD")
        assert isinstance(declined, Rejected)
        assert "The payer's bank is suspended" in str(await bank.explain_decline(declined))
        async with run_gateway(network.folder / "hubs" / "bank-a") as gateway:
            assert await gateway.answers(build_message(str(uuid.uuid4()))) == ["RJCT AG10"]
            assert "is suspended: bank-a" in gateway.responses[-1]
        assert await governor.reinstate_bank("bank-a")
        assert await bank.pay(payee, "1.00", "USD")


def test_bank_can_detect_and_object_to_key_recovery(network: RunningNetwork) -> None:
    def diagnose() -> Any:
        report = json.loads(CliRunner().invoke(app, ["doctor", "--json", "--as", "bank-b"]).stdout)
        return next(row for row in report["findings"] if "recovery" in row["about"])

    key = LocalSigner.generate().key.hex()
    assert diagnose()["severity"] == "ok"
    assert "no recovery" in run_cli(f"bank recovery complete bank-b {GOVERNOR}", 2).stderr
    run_cli("bank recovery appoint-endorser bank-a --as bank-b")
    run_cli(f"bank recovery propose bank-b --key {key} {GOVERNOR}")
    assert diagnose()["severity"] == "error"
    notice = run_cli("bank recovery show --as bank-b").stdout
    assert key in notice
    assert "tallystick bank recovery object" in notice
    assert (
        run_json(f"bank recovery complete bank-b {GOVERNOR}", 1)["reason"] == "RECOVERY_TOO_EARLY"
    )
    run_cli("bank recovery object --as bank-b")
    assert diagnose()["severity"] == "warning"

    endorse = f"bank recovery endorse bank-b --key {key} --as bank-a"
    assert run_json(endorse, 1)["reason"] == "BANK_NOT_SUSPENDED"
    assert "was not confirmed" in run_cli(f"bank suspend bank-b {GOVERNOR}", 2).stderr
    run_cli(f"bank suspend bank-b --yes {GOVERNOR}")
    declined = run_cli(f"pay {network.account('bank-a').hex()} 1.00 USD --as bank-b", 1)
    assert "The payer's bank is suspended" in declined.stderr
    Path("pay.csv").write_text(
        f"id,creditor,amount,asset\nA-1,{network.account('bank-a').hex()},2,USD"
    )
    assert (
        "bank is suspended" in run_cli("pay --file pay.csv --batch may --yes --as bank-b", 1).stderr
    )
    run_cli(endorse)
    assert run_json("bank show bank-b --as bank-a")["proposal"]["is_endorsed"]
    run_cli(f"bank recovery withdraw bank-b {GOVERNOR}")
    run_cli("bank recovery withdraw-objection --as bank-b")
    run_cli(f"bank reinstate bank-b {GOVERNOR}")
    assert diagnose()["severity"] == "ok"


def test_recovered_keys_control_the_bank(
    network: RunningNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bank_records, "RECOVERY_DELAY_MS", 0)  # the node runs in this process
    lost_key, new_key = LocalSigner.generate().key, LocalSigner.generate().key
    with network.blocking_wallet("central-bank") as governor:
        assert governor.admit_bank(ParticipantEntry(70, "Ash", (lost_key,), 1, b"s" * 16))
        assert governor.propose_root_key_recovery("Ash", [new_key])
        completion = governor.complete_root_key_recovery("Ash", id="recover")
        repeated = governor.complete_root_key_recovery("Ash", id="recover")
        standing = governor.bank_standing("Ash")
    assert isinstance(completion, Settled)
    assert isinstance(repeated, Settled)
    assert repeated.receipt.outcome == completion.receipt.outcome
    assert standing.proposal is None
    account = run_json(
        f"account show {standing.root_account.hex()} --token-file tokens/regulator.jwt"
    )
    assert account["keys"] == [new_key.hex()]


def test_recovered_bank_contains_a_thief_before_reinstatement(network, monkeypatch) -> None:
    monkeypatch.setattr(bank_records, "RECOVERY_DELAY_MS", 0)
    account = network.open_account("bank-c", LocalSigner.generate()).hex()
    commands = (
        f"controls stop-debits {account} --as bank-c",
        f"account replace-keys --holder {account} --key {LocalSigner.generate().key.hex()} --as bank-c",
    )
    with network.blocking_wallet("central-bank") as governor:
        assert governor.suspend_bank("bank-c")
        assert {run_json(command, 1)["reason"] for command in commands} == {"BANK_SUSPENDED"}
        assert governor.propose_root_key_recovery("bank-c", [network.signer("bank-c").key])
        assert governor.complete_root_key_recovery("bank-c")
        assert {run_json(command)["outcome"] for command in commands} == {"settled"}
        assert run_json(f"controls lift {account} --as bank-c", 1)["reason"] == "BANK_SUSPENDED"
        assert governor.reinstate_bank("bank-c")


def test_multisig_governor_changes_an_asset_through_an_approval_file(
    network: RunningNetwork,
) -> None:
    cosigners = ("central-bank", "bank-b")
    change = f"bank change-asset EUR --issuer bank-b --supply-cap 5000.00 {GOVERNOR}"
    too_low = run_json(f"bank change-asset EUR --supply-cap 1.00 {GOVERNOR}", 1)
    assert too_low["reason"] == "CAP_BELOW_SUPPLY"
    assert "no bank 'oak'" in run_cli(f"bank change-asset EUR --issuer oak {GOVERNOR}", 2).stderr

    def sign_jointly(command: str, file: str) -> tuple[str, Any]:
        run_cli(f"{command} --approvals {file}")
        texts = [run_cli(f"approval sign {file} --as {name}").stdout for name in cosigners]
        return texts[-1], run_json(f"approval send {file} {GOVERNOR}")

    with network.blocking_wallet("central-bank") as governor:
        own_key = network.signer("central-bank").key
        assert governor.replace_keys([network.signer(name).key for name in cosigners], 2)
    try:
        assert "--approvals" in run_cli(change, 4).stderr
        description, outcome = sign_jointly(change, "asset.json")
        write_descriptor(network, "Oak", 60)
        admission, _ = sign_jointly(f"bank admit Oak.json {GOVERNOR}", "oak-admission.json")
    finally:
        sign_jointly(f"account replace-keys --key {own_key.hex()} {GOVERNOR}", "keys.json")
    assert "Make bank-b (participant 3) the only issuer of EUR" in description
    assert "Admit Oak (participant 60)" in admission
    assert "Root keys (1 of 1 must sign)" in admission
    assert "with a supply cap of 5,000.00 EUR" in verify_receipt(outcome)
    history = "record changes --asset EUR --as bank-a"
    assert "EUR: issuer" in run_cli(history).stdout
    assert "supply cap of EUR" in run_cli(history).stdout
