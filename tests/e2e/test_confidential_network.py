"""Tests the local confidential network of `network init --operators` and `running_network`."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli.operator_commands import network_app
from tallystick.node.config import load_config
from tallystick.services.books.config import load_config as load_books_config
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.transport.network_file import NetworkFile

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("confidential") / "network"
    with running_network(folder, operators=2, latest_level=True) as running:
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


def test_init_refuses_another_number_of_validators(tmp_path: Path) -> None:
    arguments = ["init", str(tmp_path), "--operators", "2", "--members", "7"]
    result = CliRunner().invoke(network_app, arguments)
    assert result.exit_code == 1
    assert "omit --members" in result.output


def test_latest_level_replaces_every_public_seed(network: RunningNetwork) -> None:
    for participant in network.file.genesis.participants:
        with network.blocking_wallet(participant.name) as wallet:
            assert not wallet.has_public_seed(wallet.account)


def test_bank_pays_without_a_validator(network: RunningNetwork) -> None:
    network.fund(network.account("bank-b"), "20.00")
    with network.blocking_wallet("bank-b") as bank:
        assert bank.pay(network.account("bank-c"), "12.50", "USD")
