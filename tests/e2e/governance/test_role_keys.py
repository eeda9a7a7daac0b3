"""`tallystick change` hands the governor role to named keys."""

import json
from contextlib import chdir
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick import LocalSigner, Wallet
from tallystick.__main__ import app
from tests.networks import run_network


def run_change(account, key, *options):
    role = f'role = "governor"\nholder = "{account.hex()}"\n'
    role += f'keys = ["{key.hex()}"]\n' if key else ""
    Path("handover.toml").write_text(f"[[role]]\n{role}")
    arguments = ["change", "handover.toml", "--yes", "--as", "central-bank", *options]
    return CliRunner().invoke(app, arguments, env={"COLUMNS": "200"})


def test_handover_names_its_keys_and_the_cause_of_each_failure(tmp_path, monkeypatch):
    key, other_key = LocalSigner.generate().key, LocalSigner.generate().key
    with run_network(tmp_path / "network", members=1) as network, chdir(network.folder):
        with network.blocking_wallet("bank-b") as host:
            account = host.open_account([key], tier=2).opened

        wrong = run_change(account, other_key)
        rejection = wrong.stdout.partition("rejected: ")[2]
        assert wrong.exit_code == 1, wrong.output
        assert rejection.startswith(f"STALE. Account {account.hex()} has other keys")
        assert "becomes governor" not in rejection
        document = json.loads(run_change(account, other_key, "--json").stdout)
        assert (document["reason"], "has other keys" in document["cause"]) == ("STALE", True)

        apply_change = Wallet.apply_change

        async def modify_role_first(wallet, plan, **options):
            role = {"role": "governor", "holder": "central-bank"}
            assert await apply_change(wallet, {"role": [role]})
            return await apply_change(wallet, plan, **options)

        with monkeypatch.context() as patch:
            patch.setattr(Wallet, "apply_change", modify_role_first)
            overtaken = run_change(account, key).stdout
        assert "STALE. A value that this change replaces was modified" in overtaken
        assert "The following was not applied:" in overtaken

        handover = run_change(account, key)
        assert handover.exit_code == 0, handover.output
        assert f"with a threshold of 1: {key.hex()}" in handover.stdout

        refusal = run_change(account, key).stderr
        assert f"needs the role governor, which account {account.hex()} holds" in refusal
        assert "record show role/governor" in refusal


@pytest.mark.parametrize("names_keys", [True, False])
def test_host_cannot_take_the_role_by_replacing_keys_just_before_the_handover(
    tmp_path, monkeypatch, names_keys
):
    key, replacements = LocalSigner.generate().key, []
    with run_network(tmp_path / "network", members=1) as network, chdir(network.folder):
        with network.blocking_wallet("bank-b") as host:
            account = host.open_account([key], tier=2).opened
        apply_change = Wallet.apply_change

        async def replace_keys_first(wallet, plan, **options):
            async with network.wallet("bank-b") as host:
                new_keys = [LocalSigner.generate().key]
                replacements.append(await host.replace_keys(new_keys, holder=account))
            return await apply_change(wallet, plan, **options)

        monkeypatch.setattr(Wallet, "apply_change", replace_keys_first)
        handover = run_change(account, key if names_keys else None)
        assert [bool(replacement) for replacement in replacements] == [True], handover.output
        assert (handover.exit_code, "rejected: " in handover.stdout) == (1, True), handover.output
        with network.blocking_wallet("bank-a") as wallet:
            assert not wallet.state_record("role/governor").value
