"""Tests that `tallystick network alarms` either writes valid Prometheus and Alertmanager files or
explains the problem.
"""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from tallystick.cli.alert_commands import write_alarms
from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.network.transport.tls import make_identity

NOW_MS = 1_700_000_000_000
AWKWARD = "Zürich 'A' \"B\" {{ $labels }} #1: x"
"""A name that needs escaping. Any printable text is a valid network name."""


@pytest.fixture
def network(tmp_path: Path) -> Path:
    found(NetworkPlan(tmp_path / "network", members=2, banks=2, name=AWKWARD), NOW_MS)
    return tmp_path / "network"


def run(*words: object) -> tuple[int, str]:
    command = typer.Typer()
    command.command()(write_alarms)
    done = CliRunner().invoke(command, [*map(str, words)])
    return done.exit_code, done.output


@pytest.mark.skipif(shutil.which("promtool") is None, reason="prometheus is not installed")
def test_both_servers_take_the_files(network: Path) -> None:
    code, said = run(
        network,
        "--webhook",
        "http://127.0.0.1:9099/a?b=c",
        "--relay",
        "[::1]:7689",
        "--fraud",
        "127.0.0.1:7690",
        "--web3",
        "127.0.0.1:8545",
    )
    assert code == 0, said
    alarms = network / "alarms"
    for command in (
        ["promtool", "check", "config", alarms / "prometheus.yml"],
        ["amtool", "check-config", alarms / "alertmanager.yml"],
    ):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def test_everybody_is_watched_unless_some_are_named(network: Path) -> None:
    _, said = run(network, "--json")
    assert json.loads(said)["watched"] == ["bank-a", "bank-b", "regulator", "books"]
    _, said = run(network, "--json", "--only", "bank-b", "--only", "books")
    assert json.loads(said)["watched"] == ["bank-b", "books"]
    code, said = run(network, "--only", "bank-x")
    assert code == 1
    assert "has no server named bank-x; it lists bank-a, bank-b, books, regulator" in said


@pytest.mark.parametrize("kind", ["web3", "hub"])
def test_a_server_beside_the_books_is_believed_by_their_certificate(
    network: Path, kind: str
) -> None:
    _, said = run(network, "--json", f"--{kind}", "127.0.0.1:8545")
    assert json.loads(said)["watched"][-1] == kind
    jobs = (network / "alarms" / "prometheus.yml").read_text().split("job_name")
    assert "certificates/books.crt" in jobs[-1]
    assert "127.0.0.1:8545" in jobs[-1]
    code, said = run(network, "--only", "bank-a", f"--{kind}", "127.0.0.1:8545")
    assert code == 1
    assert "no books service is being monitored" in said


def test_who_is_called_stays_as_people_have_written_it(network: Path) -> None:
    run(network)
    receivers, rules = network / "alarms" / "alertmanager.yml", network / "alarms" / "rules.yml"
    receivers.write_text("ours")
    rules.write_text("old")
    run(network)
    assert receivers.read_text() == "ours"
    assert "NodeDown" in rules.read_text()


def test_the_token_is_for_its_owner_alone(network: Path) -> None:
    run(network)
    token = network / "alarms" / "token"
    assert token.stat().st_mode & 0o777 == 0o600
    assert token.read_text() == (network / "tokens" / "prometheus.jwt").read_text().strip()


def test_a_network_of_an_earlier_release_has_the_regulators_token_for_it(network: Path) -> None:
    (network / "tokens" / "prometheus.jwt").unlink()
    run(network)
    token = (network / "alarms" / "token").read_text()
    assert token == (network / "tokens" / "regulator.jwt").read_text().strip()


def test_without_a_token_metrics_are_asked_for_openly(network: Path) -> None:
    shutil.rmtree(network / "tokens")
    run(network)
    assert not (network / "alarms" / "token").exists()
    assert "authorization" not in (network / "alarms" / "prometheus.yml").read_text()


def test_each_fraud_service_is_watched_under_a_name_of_its_own(network: Path) -> None:
    code, said = run(network, "--fraud", "127.0.0.1:7690", "--fraud", "127.0.0.1:7691")
    assert code == 0, said
    assert "fraud, fraud-2" in said
    assert "127.0.0.1:7691" in (network / "alarms" / "prometheus.yml").read_text()


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["--alertmanager", "9093"], "'9093' is not HOST:PORT"),
        (["--relay", "http://x:1"], "'http://x:1' is not HOST:PORT"),
        (["--fraud", "7690"], "'7690' is not HOST:PORT"),
        (["--webhook", "ops@bank.example"], "'ops@bank.example' is not a URL that starts"),
        (["--token-file", "{network}/network.json"], "does not contain a valid token"),
        (["--token-file", "{network}/nothing"], "No such file"),
    ],
)
def test_a_slip_is_a_sentence(network: Path, words: list[str], sentence: str) -> None:
    code, said = run(network, *(word.format(network=network) for word in words))
    assert code == 1
    assert sentence in said
    assert not (network / "alarms").exists()


def test_a_certificate_of_somebody_else_is_not_believed(network: Path) -> None:
    path = network / "nodes" / "bank-a" / "keys" / "tls.crt"
    make_identity("other", network / "other.key", path)
    code, said = run(network)
    assert code == 1
    assert "does not match the key pinned for bank-a" in said


def test_a_folder_that_is_no_network_is_named(tmp_path: Path) -> None:
    code, said = run(tmp_path)
    assert code == 1
    assert str(tmp_path / "network.json") in said
