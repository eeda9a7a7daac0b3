"""Tests for `tallystick books init` on an existing network, including errors for swapped input
files.
"""

import json
import shutil

import pytest

from tests.unit.cli.books_commands import run_books_init


@pytest.fixture
def network_folder(tmp_path):
    from tallystick.deploy.local_network.network_init import NetworkPlan, create_network

    create_network(NetworkPlan(tmp_path / "net", members=1, banks=1), 1_767_600_000_000)
    shutil.rmtree(tmp_path / "net" / "books")
    return tmp_path / "net"


def test_init_creates_loadable_config(network_folder):
    from tallystick.services.runtime.books_config import load_config

    result = run_books_init(network_folder, network_folder / "books")
    assert result.exit_code == 0, result.output
    config = load_config(network_folder / "books" / "books.toml")
    assert config.api_port == 7999
    assert config.network.resolve() == network_folder / "network.json"
    entry = json.loads(result.output[result.output.index("{") :])["books"][0]
    assert entry["url"] == "https://127.0.0.1:7999"


@pytest.mark.parametrize(
    ("option", "file", "why"),
    [
        ("network", "genesis.json", "not a valid network file"),
        ("token_file", "tokens/issuer.key", "cannot be verified"),
        ("jwks", "tokens/regulator.jwt", "public keys"),
        ("jwks", "tokens/none.json", "no such file"),
    ],
)
def test_init_refuses_wrong_input_file(network_folder, option, file, why):
    result = run_books_init(
        network_folder, network_folder / "books", **{option: network_folder / file}
    )
    assert result.exit_code == 1
    assert why in result.output
    assert not (network_folder / "books").exists()
