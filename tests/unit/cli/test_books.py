"""Tests for `tallystick books init` on an existing network, including errors for swapped input
files.
"""

import json
import shutil

import pytest
from typer.testing import CliRunner

from tallystick.cli.books import books_app


def init(made, folder, **files):
    named = {
        "--network": made / "network.json",
        "--token-file": made / "tokens" / "regulator.jwt",
        "--jwks": made / "tokens" / "jwks.json",
    } | {f"--{name.replace('_', '-')}": path for name, path in files.items()}
    words = [str(each) for pair in named.items() for each in pair]
    return CliRunner().invoke(books_app, ["init", str(folder), *words, "--port", "7999"])


@pytest.fixture
def made(tmp_path):
    from tallystick.cli.bootstrap.network_init import NetworkPlan, found

    found(NetworkPlan(tmp_path / "net", members=1, banks=1), 1_767_600_000_000)
    shutil.rmtree(tmp_path / "net" / "books")
    return tmp_path / "net"


def test_it_makes_a_folder_that_the_books_can_read(made):
    from tallystick.services.books.config import load_config

    said = init(made, made / "books")
    assert said.exit_code == 0, said.output
    config = load_config(made / "books" / "books.toml")
    assert config.api_port == 7999
    assert config.network.resolve() == made / "network.json"
    entry = json.loads(said.output[said.output.index("{") :])["books"][0]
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
def test_a_file_that_is_something_else_is_named(made, option, file, why):
    said = init(made, made / "books", **{option: made / file})
    assert said.exit_code == 1
    assert why in said.output
    assert not (made / "books").exists()
