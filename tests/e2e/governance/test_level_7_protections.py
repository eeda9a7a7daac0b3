"""At protocol level 7, the commands protect a governor's handover and a recovery of root keys."""

import json
import shlex
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path
from types import SimpleNamespace

import pytest
import typer
from typer.testing import CliRunner

from tallystick import LocalSigner, Rejected, Wallet
from tallystick.__main__ import app
from tallystick.cli.bank import recovery
from tallystick.network.proofs import bank_records
from tallystick.network.proofs.governance_records import APPOINTMENT, ROLE
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import TwoAbove
from tests.networks import run_network

GOVERNOR = "--as central-bank"
READING_GOVERNOR = f"{GOVERNOR} --token-file governor.jwt"
TERMINAL = SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True))


def run_cli(command, exit_code=0):
    result = CliRunner().invoke(app, shlex.split(command), env={"COLUMNS": "200"})
    assert result.exit_code == exit_code, (result.output, result.exception)
    return result


@pytest.fixture(scope="module")
def running(tmp_path_factory) -> Iterator:
    with run_network(tmp_path_factory.mktemp("level-7") / "network", members=1, level=7) as network:
        with chdir(network.folder):
            scopes = "--scope submit --scope read:own --scope read:all"
            command = f"network token . --subject governor --participant central-bank {scopes}"
            Path("governor.jwt").write_text(run_cli(command).stdout)
        yield network


@pytest.fixture
def network(running) -> Iterator:
    with chdir(running.folder):
        yield running


def read_role(network, role):
    with network.blocking_wallet("bank-a") as wallet:
        value = wallet.state_record(f"role/{role}").value
    return ROLE.decode(value) if value else None


def get_governor(network):
    role = read_role(network, "governor")
    return role.holder if role else network.account("central-bank")


def open_account(network, bank, signer):
    with network.blocking_wallet(bank) as wallet:
        return wallet.open_account([signer.key], tier=2).opened


def prepare_handover(network, monkeypatch, attacked_role):
    """Write `handover.toml` for an account whose bank replaces its keys just before it gets a role.

    Return the account, its signer, and a list that receives the outcome of the replacement.
    """
    signer, attacks = LocalSigner.generate(), []
    account = open_account(network, "bank-b", signer)
    Path("handover.toml").write_text(f'[[role]]\nrole = "governor"\nholder = "{account.hex()}"\n')
    with network.blocking_wallet("central-bank") as governor:
        successor = {"role": "successor", "holder": "bank-a", "after_days": 45}
        assert governor.apply_change({"role": [successor]})
    sign_and_send = Wallet._sign_and_send

    async def replace_keys_first(wallet, transaction, *args, **kwargs):
        roles = getattr(transaction, "roles", ())
        if any((role.role, role.holder) == (attacked_role, account) for role in roles):
            async with network.wallet("bank-b") as host:
                attacks.append(
                    await host.replace_keys([LocalSigner.generate().key], holder=account)
                )
        return await sign_and_send(wallet, transaction, *args, **kwargs)

    monkeypatch.setattr(Wallet, "_sign_and_send", replace_keys_first)
    return account, signer, attacks


def assert_earlier_successor(network):
    successor = read_role(network, "successor")
    assert (successor.holder, successor.after_ms) == (network.account("bank-a"), 45 * 86_400_000)


@pytest.mark.parametrize("options", [GOVERNOR, READING_GOVERNOR])
def test_host_cannot_replace_keys_just_before_the_handover(network, monkeypatch, options):
    account, signer, attacks = prepare_handover(network, monkeypatch, "governor")
    result = run_cli(f"change handover.toml --yes {options}")
    assert [attack.reason for attack in attacks] == [RejectReason.NOT_PERMITTED]
    assert get_governor(network) == account
    assert_earlier_successor(network)
    is_checked = options == READING_GOVERNOR
    assert (signer.key.hex() in result.stdout) == is_checked
    assert ("were not checked" in result.stderr) != is_checked
    with network.blocking_wallet("bank-b", account, signer) as governor:
        assert governor.apply_change({"role": [{"role": "governor", "holder": "central-bank"}]})


def test_handover_stops_if_keys_were_replaced_before_they_were_locked(network, monkeypatch):
    _, _, attacks = prepare_handover(network, monkeypatch, "successor")
    result = run_cli(f"change handover.toml --yes {READING_GOVERNOR}", 2)
    assert "it was not made the governor" in result.stderr
    assert [bool(attack) for attack in attacks] == [True]
    assert get_governor(network) == network.account("central-bank")
    assert_earlier_successor(network)


def test_governor_that_cannot_read_the_keys_is_asked_once_they_are_locked(network, monkeypatch):
    account, _, attacks = prepare_handover(network, monkeypatch, "successor")

    def refuse(question, **_):
        assert f"account show {account.hex()}" in question
        assert attacks, "the question came before the successor was named"
        return False

    monkeypatch.setattr("tallystick.cli.change.commands.confirm_signing", lambda: None)
    monkeypatch.setattr("tallystick.cli.change.commands.sys", TERMINAL)
    monkeypatch.setattr(typer, "confirm", refuse)
    assert "not made the governor" in run_cli(f"change handover.toml {GOVERNOR}", 2).stderr
    assert get_governor(network) == network.account("central-bank")
    assert_earlier_successor(network)


def test_cosigners_are_told_to_make_the_account_the_successor_first(network, monkeypatch):
    prepare_handover(network, monkeypatch, None)
    run_cli(f"change handover.toml --approvals handover.json {GOVERNOR}")
    shown = run_cli("approval show handover.json").stdout
    assert ("must be the successor first" in shown, "signed_by" in shown) == (True, False)
    document = json.loads(run_cli("approval show handover.json --json").stdout)
    assert document["transaction"]["signed_by"] == []
    assert "must be the successor first" in document["transaction"]["changes"][-1]
    assert_earlier_successor(network)


def test_doctor_reports_a_pending_change_of_endorser(network):
    def diagnose():
        report = json.loads(CliRunner().invoke(app, ["doctor", "--json", "--as", "bank-d"]).stdout)
        finding = next(row for row in report["findings"] if row["about"] == "endorser of bank-d")
        return f"{finding['severity']}: {finding['says']}"

    assert diagnose().startswith("ok: none")
    run_cli("bank recovery appoint-endorser bank-a --as bank-d")
    assert "object in advance" in diagnose()
    run_cli("bank recovery appoint-endorser bank-b --as bank-d")
    change = f"account {network.account('bank-b').hex()} will become the endorser"
    assert diagnose().startswith(f"warning: {change}")
    assert change in run_cli("bank show bank-d --as bank-d").stdout
    run_cli("bank recovery appoint-endorser --remove --as bank-d")
    assert diagnose().startswith("warning: the endorser will be removed")
    run_cli(f"bank suspend bank-d {GOVERNOR}")
    run_cli("bank recovery object --as bank-d")
    assert diagnose().endswith("has objected in advance")


def test_thief_cannot_issue_after_recovered_keys_revoke_the_grants(network, monkeypatch):
    monkeypatch.setattr(bank_records, "RECOVERY_DELAY_MS", 0)  # the node runs in this process
    thief_signer, payee = LocalSigner.generate(), network.account("bank-a")
    thief = open_account(network, "bank-c", thief_signer)
    new_key = network.signer("bank-d").key.hex()
    new_root = "--as bank-d --token-file tokens/bank-c.jwt"
    run_cli(f"bank change-asset EUR --issuer bank-c {GOVERNOR}")
    run_cli("bank recovery appoint-endorser bank-b --as bank-c")
    run_cli("bank recovery object --as bank-c")
    with network.blocking_wallet("bank-c") as stolen_root:
        assert stolen_root.assign_bank_role("issuer", thief)
        with network.blocking_wallet("bank-c", thief, thief_signer) as issuer:
            assert issuer.issue(payee, "1.00", "EUR")
        run_cli(f"bank suspend bank-c {GOVERNOR}")
        run_cli(f"bank recovery propose bank-c --key {new_key} {GOVERNOR}")
        run_cli(f"bank recovery endorse bank-c --key {new_key} --as bank-b")
        for role in ("account-opener", "attester", "limit-author"):
            assert stolen_root.assign_bank_role(role, thief)
        assert stolen_root.set_reviewers([thief], {"USD": "5.00"})
    assert "recovery revoke" in run_cli(f"bank recovery complete bank-c {GOVERNOR}").stderr

    with monkeypatch.context() as patch:
        patch.setattr(recovery, "sys", TERMINAL)
        refusal = run_cli(f"bank reinstate bank-c {READING_GOVERNOR}", 2).stderr
    assert f"issuer: {thief.hex()}" in refusal
    assert "nothing was signed" in refusal

    revoke = f"bank recovery revoke bank-c {new_root}"
    assert "was not confirmed" in run_cli(revoke, 2).stderr
    assert f"reviewer: {thief.hex()}" in run_cli(f"{revoke} --yes --id revoke").stdout
    assert "no roles or reviewers" in run_cli(f"{revoke} --yes --id revoke").stdout
    assert "Warning" not in run_cli(f"bank reinstate bank-c {READING_GOVERNOR}").stderr
    with network.blocking_wallet("bank-c", thief, thief_signer) as issuer:
        issuance = issuer.issue(payee, "1.00", "EUR")
        bank_id = issuer.balance().participant
        appointment = APPOINTMENT.decode(issuer.state_record(f"appointed/{bank_id}").value)
    assert isinstance(issuance, Rejected)
    assert issuance.reason is RejectReason.NOT_ISSUER
    assert (appointment.deciders, appointment.two_above) == ((), (TwoAbove("USD", 500),))

    run_cli(f"bank suspend bank-c {GOVERNOR}")
    assert "cannot read its roles" in run_cli(f"bank reinstate bank-c {GOVERNOR}").stderr
