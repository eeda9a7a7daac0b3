"""Tests the local confidential network of `network init --operators` and `running_network`."""

import asyncio
import base64
import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli.bootstrap.commands import network_app
from tallystick.cli.edge.commands import edge_app
from tallystick.deploy.alerts.config_folder import MonitoringOptions, write_monitoring_config
from tallystick.deploy.doctor.confidentiality import diagnose_bank_access, diagnose_node_access
from tallystick.deploy.doctor.findings import Verdict
from tallystick.deploy.systemd.service_requirements import build_books_service
from tallystick.node.config import load_config
from tallystick.services.runtime.books_config import load_config as load_books_config
from tallystick.testing import RunningNetwork
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import NotSent
from tallystick.wallet.history.payees import AddedPayees
from tallystick.wallet.transport.network_file import NetworkFile
from tests.networks import run_network


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("confidential") / "network"
    with run_network(folder, operators=2) as running:
        yield running


def test_init_gives_validators_to_operators_and_a_feed_to_each_bank(tmp_path: Path) -> None:
    arguments = ["init", str(tmp_path), "--operators", "2", "--participants", "3", "--json"]
    result = CliRunner().invoke(network_app, arguments)
    assert result.exit_code == 0, result.output
    file = NetworkFile.load(tmp_path)
    owners = [(member.name, member.participant) for member in file.genesis.members]
    assert owners == [("operator-a", 5), ("operator-b", 6)]
    assert [load_config(path).confidential for path in tmp_path.glob("*/*/node.toml")] == [True] * 3
    assert [shard.banks for shard in file.book_shards] == [(1,), (2,), (3,), (4,)]
    assert len({entry.url for entry in (*file.endpoints, *file.books_instances)}) == 7
    books = load_books_config(tmp_path / "bank-books" / "bank-b" / "books.toml")
    assert (books.source, books.banks) == ("feed", ("3",))
    assert books.token.name == "bank-b-books.jwt"
    supervisors = {
        path.stem for path in tmp_path.glob("tokens/*.jwt") if "read:all" in scopes(path)
    }
    assert supervisors == {"regulator", "books"}


def scopes(token_file: Path) -> list[str]:
    claims = token_file.read_text().split(".")[1]
    return json.loads(base64.urlsafe_b64decode(claims + "=="))["scope"].split()


def test_init_refuses_validator_count_that_conflicts_with_operators_option(tmp_path: Path) -> None:
    arguments = ["init", str(tmp_path), "--operators", "2", "--members", "7"]
    result = CliRunner().invoke(network_app, arguments)
    assert result.exit_code == 1
    assert "omit --members" in result.output


def test_upgrade_to_latest_level_replaces_every_public_seed(network: RunningNetwork) -> None:
    for participant in network.file.genesis.participants:
        with network.blocking_wallet(participant.name) as wallet:
            assert not wallet.has_public_seed(wallet.account)


def test_bank_can_pay_without_running_a_validator(network: RunningNetwork) -> None:
    network.fund(network.account("bank-b"), "20.00")
    with network.blocking_wallet("bank-b") as bank:
        assert bank.pay(network.account("bank-c"), "12.50", "USD")


def test_tiers_and_public_limits_cannot_be_set_in_one_change(network: RunningNetwork) -> None:
    tiers = {"account": [{"account": "bank-d", "tier": 2}]}
    limits = {"limit": [{"asset": "USD", "tier": 0, "one_payment": "5.00"}]}
    rule = {"asset": "USD", "tier": 0, "measure": "amount sent", "per": "payment"}
    rules = {"rule": [rule | {"threshold": "5.00", "action": "hold"}]}
    with network.blocking_wallet("central-bank") as governor:
        for public_part in (limits, rules):
            with pytest.raises(NotSent, match="separate file"):
                governor.plan_change(tiers | public_part)
        assert governor.apply_change(tiers)


def test_one_change_cannot_set_tiers_at_two_banks(network: RunningNetwork) -> None:
    tiers = {"account": [{"account": bank, "tier": 1} for bank in ("bank-c", "bank-d")]}
    with (
        network.blocking_wallet("central-bank") as governor,
        pytest.raises(NotSent, match="each bank's accounts"),
    ):
        governor.plan_change(tiers)


def list_errors(network: RunningNetwork, token_file: Path) -> dict[str, str]:
    findings = diagnose_bank_access(network.folder, token_file)
    assert findings
    return {
        finding.subject: finding.message for finding in findings if finding.severity != Verdict.OK
    }


def test_doctor_warns_a_bank_that_hosts_a_network_role(network: RunningNetwork) -> None:
    with network.blocking_wallet("central-bank") as governor:
        assert governor.apply_change({"role": [{"role": "freeze-authority", "holder": "bank-c"}]})
    network.fund(network.account("bank-c"), "1.00")
    errors = list_errors(network, network.folder / "tokens" / "bank-c.jwt")
    assert errors["confidentiality"].endswith("roles freeze-authority")


def test_doctor_reports_each_server_that_exposes_confidential_data(
    network: RunningNetwork, tmp_path: Path
) -> None:
    network.start_observer()
    network.start_books("regulator")
    token_file = network.folder / "tokens" / "bank-b.jwt"
    assert list_errors(network, token_file) == {}

    options = "--subject", "old", "--participant", "bank-b", "--scope", "read:all"
    issued = CliRunner().invoke(network_app, ["token", str(network.folder), *options])
    (tmp_path / "old.jwt").write_text(issued.stdout)
    errors = list_errors(network, tmp_path / "old.jwt")
    assert "read:all" in errors["confidentiality of operator-a"]
    assert "full books accept" in errors["confidentiality of books"]

    config = network.folder / "nodes" / "operator-b" / "node.toml"
    original = config.read_text()
    for text in (original.replace("confidential = true", ""), original):
        network.stop_node("operator-b")
        config.write_text(text)
        network.start_node("operator-b")
        network.fund(network.account("bank-a"), "1.00")
        errors = list_errors(network, token_file)
        assert list(errors) == ([] if text == original else ["confidentiality of operator-b"])
        assert all("state paths" in message for message in errors.values())


def test_doctor_reports_bank_identity_provider_with_read_all_scope(
    network: RunningNetwork, tmp_path: Path
) -> None:
    issuers = tmp_path / "issuers.toml"
    table = (network.folder / "tokens" / "supervisors.toml").read_text()
    config = replace(load_config(network.folder / "nodes/operator-a/node.toml"), issuers=issuers)
    for participant, verdict in (('"any"', Verdict.OK), ("3", Verdict.ERROR)):
        issuers.write_text(table.replace('"any"', participant))
        assert max(finding.severity for finding in diagnose_node_access(config)) == verdict


def test_generated_configs_use_the_banks_own_books_service(
    network: RunningNetwork, tmp_path: Path
) -> None:
    addresses = {
        shard.name: shard.url.removeprefix("https://") for shard in network.file.book_shards
    }
    folder, keys = str(network.folder), network.folder / "books" / "keys"
    site = "--certificate", keys / "tls.crt", "--key", keys / "tls.key"
    for proxy, options in (("haproxy", ("--web3", "127.0.0.1:7695")), ("nginx", site)):
        out = tmp_path / proxy
        arguments = proxy, "--network", folder, "--bank", "bank-b", "--out", out, *options
        result = CliRunner().invoke(edge_app, list(map(str, arguments)))
        assert result.exit_code == 0, result.output
        assert [name for name, url in addresses.items() if url in out.read_text()] == [
            "bank-b-books"
        ]
    options = MonitoringOptions(only=("bank-b-books",), hubs=("127.0.0.1:7700",))
    books, gateway = write_monitoring_config(network.folder, tmp_path / "alerts", options)
    assert (books.address, gateway.certificate) == (addresses["bank-b-books"], books.certificate)
    configs = network.books_configs.values()
    services = [build_books_service(load_books_config(path), path, "") for path in configs]
    assert len({service.unit for service in services}) == len(services) == 6
    assert network.folder / "tokens" / "bank-d-books.jwt" in services[-2].private


def test_feed_books_accept_only_the_real_settlement_account_of_another_bank(
    network: RunningNetwork,
) -> None:
    settlement, customer = (
        network.open_account("bank-a", network.signer("bank-a")) for _ in range(2)
    )
    with network.blocking_wallet("bank-a") as root:
        assert root.assign_bank_role("settlement-account", settlement)
    network.start_books("bank-b")

    async def list_bank(account: bytes) -> AddedPayees:
        entry = {"name": "Example Savings", "bic": "BANKDEFF", "account": account.hex()}
        async with Wallet(network.folder, token=network.token("bank-b")) as wallet:
            await wallet.balance(network.account("bank-b"))
            await wallet.books.history(network.account("bank-b"), 1, False, {})  # has caught up
            return await wallet.books.payees.add([entry])

    (error,) = asyncio.run(list_bank(customer)).wrong
    assert f"use {settlement.hex()} for bank-a" in error.sentence
    assert asyncio.run(list_bank(settlement)).added == 1
