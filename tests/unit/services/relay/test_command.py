"""Tests the `tallystick relay` command line."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli import relay
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.relay.cloud_events import TYPE
from tests.books.ledgers import town_genesis


def said(*words: str) -> tuple[int, str]:
    result = CliRunner().invoke(relay.relay_app, words)
    return result.exit_code, result.output


def test_the_schema_is_json_under_the_events_type() -> None:
    code, printed = said("schema")
    assert code == 0
    assert json.loads(printed)["title"] == TYPE


def test_a_file_that_is_not_there_and_a_fault_in_one_are_sentences(tmp_path: Path) -> None:
    file = tmp_path / "relay.toml"
    assert said("run", "--config", str(file)) == (
        1,
        f"error: {file}: cannot be read: No such file or directory\n",
    )
    file.write_text('books = "books.toml"\nbroker = "kafka:9092"\n')
    code, printed = said("topics", "--config", str(file))
    assert code == 1
    for part in ("broker: unknown setting", "brokers: is missing"):
        assert part in printed


def test_what_is_not_installed_is_named_with_its_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay, "find_spec", lambda name: None if name == "aiokafka" else object())
    code, printed = said("schema")
    assert code == 1
    assert 'pip install "tallystick[books,events] @ ' in printed


def test_a_bank_that_the_network_does_not_have_is_no_empty_topic(tmp_path: Path) -> None:
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(town_genesis()))
    node = {"name": "node-0", "url": "https://127.0.0.1:1", "tls_key_hash": "00" * 32}
    network = {"name": "town", "genesis": "genesis.json", "endpoints": [node]}
    (tmp_path / "network.json").write_text(json.dumps(network))
    files = ("token", "tls_key", "tls_certificate", "jwks")
    lines = ['network = "network.json"', *(f'{each} = "none"' for each in files)]
    (tmp_path / "books.toml").write_text("\n".join(lines))
    file = tmp_path / "relay.toml"
    file.write_text('books = "books.toml"\nbrokers = ["127.0.0.1:1"]\nparticipant = 9\n')
    words = [sys.executable, "-m", "tallystick", "relay", "run", "--config", str(file)]
    ended = subprocess.run(words, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert (
        "there is no bank 9; the network's banks are 1 (Central Bank), 2 (Alder Bank)"
        in ended.stderr
    )
