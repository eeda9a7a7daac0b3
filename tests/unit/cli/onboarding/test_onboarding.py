"""Tests for onboarding a new bank's node by exchanging an invitation and a node descriptor."""

import json
import tomllib
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli import node_app
from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.cli.onboarding.node_descriptors import Card
from tallystick.node.config import load_config

NOW_MS = 1_700_000_000_000


@pytest.fixture
def network(tmp_path: Path) -> Path:
    """Return a network with two validators and a third bank that has no validator yet."""
    found(NetworkPlan(tmp_path / "net", members=2, banks=3), NOW_MS)
    return tmp_path / "net"


def run(*words: object) -> Result:
    return CliRunner().invoke(node_app, list(map(str, words)))


def config_of(network: Path, name: str = "bank-a") -> Path:
    return network / "nodes" / name / "node.toml"


def invited(network: Path) -> Path:
    file = network.parent / "invitation.json"
    done = run("invite", "--config", config_of(network), "--out", file)
    assert done.exit_code == 0, done.output
    return file


def prepared(network: Path, *more: object, name: str = "bank-c", id_: int = 7) -> Result:
    words = ("--id", id_, "--name", name, "--folder", network.parent / name, "--json")
    return run("prepare", invited(network), *words, *more)


def test_a_new_member_knows_everybody_and_everybody_knows_it(network: Path) -> None:
    made = prepared(network, "--host", "192.0.2.7")
    assert made.exit_code == 0, made.output
    newcomer = load_config(Path(json.loads(made.stdout)["config"]))
    assert {peer.name for peer in newcomer.peers} == {"bank-a", "bank-b", "regulator"}
    assert newcomer.joining
    for name in ("bank-a", "bank-b"):
        done = run("add-peer", json.loads(made.stdout)["card"], "--config", config_of(network, name))  # fmt: skip
        assert done.exit_code == 0, done.output
        known = load_config(config_of(network, name)).peers[-1]
        assert (known.id, known.host, known.port) == (7, "192.0.2.7", 7600)
        assert run("check", "--config", config_of(network, name)).output.count("peer 7") == 0


def test_both_sides_hear_the_same_words_to_compare(network: Path) -> None:
    made = json.loads(prepared(network, "--host", "192.0.2.7").stdout)
    added = run("add-peer", made["card"], "--config", config_of(network))
    assert made["fingerprint"] in added.output


def test_whoever_changes_an_invitation_on_its_way_changes_what_is_read_to_the_newcomer(
    network: Path,
) -> None:
    """Substituted token keys would give an attacker access to the new node's API."""
    file = network.parent / "invitation.json"
    said = json.loads(run("invite", "--config", config_of(network), "--out", file, "--json").stdout)
    document = json.loads(file.read_text())
    heard = []
    for name, kid in (("as-it-was", None), ("changed", "a stranger's")):
        if kid is not None:
            document["jwks"]["keys"][0]["kid"] = kid
        file.write_text(json.dumps(document))  # email may change the whitespace
        words = ("--id", 7, "--name", "bank-c", "--host", "192.0.2.7", "--folder", network / name)
        heard.append(json.loads(run("prepare", file, *words, "--json").stdout)["invitation"])
    assert heard[0] == said["fingerprint"] != heard[1]


def test_no_secret_leaves_the_machine(network: Path) -> None:
    card = Path(json.loads(prepared(network, "--host", "192.0.2.7").stdout)["card"])
    sent = card.read_text() + invited(network).read_text()
    keys = [path for path in network.parent.rglob("*.key") if path.is_file()]
    assert keys
    assert "PRIVATE" not in sent
    assert not any(line in sent for path in keys for line in path.read_text().splitlines() if len(line) > 40)  # fmt: skip


def test_a_private_key_in_the_certificate_s_own_file_stays_at_home(network: Path) -> None:
    """HAProxy and other tools expect the key and certificate in one file, and nodes accept such
    files too.
    """
    node = load_config(config_of(network))
    alone = node.tls_certificate.read_text()
    node.tls_certificate.write_text(node.tls_key.read_text() + alone)
    sent = json.loads(invited(network).read_text())
    assert sent["peers"][0]["certificate"] == alone


def test_a_private_token_key_is_no_part_of_an_invitation(network: Path) -> None:
    jwks = load_config(config_of(network)).jwks
    assert jwks is not None
    document = json.loads(jwks.read_text())
    document["keys"][0]["d"] = "AAAA"
    jwks.write_text(json.dumps(document))
    done = run("invite", "--config", config_of(network), "--out", network / "invitation.json")
    assert done.exit_code == 1
    assert "is a private key" in done.output
    assert not (network / "invitation.json").exists()


def test_an_observer_needs_no_address_and_gets_no_vote(network: Path) -> None:
    made = prepared(network, name="auditor", id_=1001)
    assert made.exit_code == 0, made.output
    config = load_config(Path(json.loads(made.stdout)["config"]))
    assert (config.role, config.vote_key, config.peer_port) == ("observer", None, 0)
    assert json.loads(made.stdout)["joining"] == ""


def test_what_the_operator_wrote_into_his_configuration_stays(network: Path) -> None:
    card = json.loads(prepared(network, "--host", "192.0.2.7").stdout)["card"]
    config = config_of(network)
    config.write_text(before := config.read_text() + "# ours: call Anna first\n")
    assert run("add-peer", card, "--config", config).exit_code == 0
    assert config.read_text().startswith(before.rstrip("\n"))
    once = config.read_bytes()
    again = run("add-peer", card, "--config", config)
    assert "already" in again.output
    assert config.read_bytes() == once


def test_peers_in_another_form_are_left_alone(network: Path) -> None:
    """TOML allows an inline `peers = [{…}]` array, which cannot be extended with a [[peers]]
    table.
    """
    card = json.loads(prepared(network, "--host", "192.0.2.7").stdout)["card"]
    config = config_of(network)
    top, _, _ = config.read_text().partition("[storage]")
    config.write_text(top + "peers = []\n")
    done = run("add-peer", card, "--config", config)
    assert done.exit_code == 1
    assert "[[peers]]" in done.output
    assert config.read_text() == top + "peers = []\n"


def test_another_key_under_a_known_id_is_for_people(network: Path) -> None:
    first = json.loads(prepared(network, "--host", "192.0.2.7").stdout)["card"]
    second = json.loads(prepared(network, "--host", "192.0.2.7", "--participant", "bank-c", name="other").stdout)["card"]  # fmt: skip
    assert run("add-peer", first, "--config", config_of(network)).exit_code == 0
    done = run("add-peer", second, "--config", config_of(network))
    assert done.exit_code == 1
    assert "a different key" in done.output


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ({"id_": 0}, "already in use"),
        ({"id_": 501}, "already in use"),
        ({"name": "nobody"}, "lists no participant"),
        ({"name": "bank:c"}, "--participant"),
    ],
)
def test_what_cannot_join_is_told_and_leaves_nothing(
    network: Path, words: dict[str, object], why: str
) -> None:
    done = prepared(network, "--host", "192.0.2.7", **words)  # type: ignore[arg-type]
    assert done.exit_code == 1
    assert why in done.output
    assert {path.name for path in network.parent.iterdir()} == {"net", "invitation.json"}


@pytest.mark.parametrize("host", ["bank c", "a/b", "x" * 300, "-x", "a\nb = 1"])
def test_an_address_that_is_none_reaches_no_configuration(network: Path, host: str) -> None:
    done = prepared(network, f"--host={host}")
    assert done.exit_code == 1
    assert "not a valid node address" in done.output


def test_names_stay_text_in_toml(network: Path) -> None:
    odd = 'bank "c" \\ # [x]'
    done = prepared(network, "--host", "192.0.2.7", "--participant", "bank-c", name=odd)
    assert done.exit_code == 0, done.output
    config = Path(json.loads(done.stdout)["config"])
    assert tomllib.loads(config.read_text())["name"] == odd


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"id": 1, "name": "x", "certificate": "none"}'])
def test_a_file_that_is_no_card_is_named(network: Path, text: str) -> None:
    (network / "card.json").write_text(text)
    done = run("add-peer", network / "card.json", "--config", config_of(network))
    assert done.exit_code == 1
    assert "card" in done.output


def test_an_invitation_whose_keys_were_changed_on_the_way_is_refused(network: Path) -> None:
    stranger = json.loads(prepared(network, "--host", "192.0.2.7").stdout)["card"]
    file = invited(network)
    document = json.loads(file.read_text())
    document["peers"][0]["certificate"] = json.loads(Path(stranger).read_text())["certificate"]
    file.write_text(json.dumps(document))
    done = run("prepare", file, "--id", 8, "--name", "bank-c", "--host", "192.0.2.8", "--folder", network / "new")  # fmt: skip
    assert done.exit_code == 1
    assert "the invitation has been modified" in done.output


def test_a_node_that_listens_everywhere_must_say_where_it_is_reached(network: Path) -> None:
    config = config_of(network)
    config.write_text(config.read_text().replace('peer_host = "127.0.0.1"', 'peer_host = "::"'))
    done = run("invite", "--config", config, "--out", network / "invitation.json")
    assert done.exit_code == 1
    assert "--host" in done.output


def test_a_card_says_its_role_by_its_id() -> None:
    assert Card(id=1000, name="x", certificate="").role == "observer"
    assert Card(id=999, name="x", certificate="").role == "member"
