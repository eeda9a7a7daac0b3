"""Tests for preparing a spare's directory with new keys and the old configuration, and for the
details that other banks need.
"""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.cli.bootstrap.spare_node import prepare_spare
from tallystick.cli.node.commands import node_app
from tallystick.cli.onboarding.add_peer import add_peer
from tallystick.cli.onboarding.node_descriptors import Card
from tallystick.network.transport.tls import make_identity
from tallystick.network.wire import bls
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.keys import check_vote_key
from tallystick.node.composition import compose_node
from tallystick.node.config import NodeConfig, load_config
from tallystick.wallet.cli import membership

NOW_MS = 1_700_000_000_000


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> NodeConfig:
    folder = tmp_path_factory.mktemp("network")
    found(NetworkPlan(folder, members=4), NOW_MS)
    return load_config(folder / "nodes" / "bank-b" / "node.toml")


def test_a_spare_has_keys_of_its_own_and_its_members_settings(old: NodeConfig) -> None:
    folder = old.source.parent.parent / "bank-b-501"
    made = prepare_spare(old, 501, folder, 0, 9_999)
    config = load_config(folder / "node.toml")
    assert (config.id, config.name, config.api_port) == (501, "bank-b", 9_999)
    assert (config.peer_port, config.peers) == (old.peer_port, tuple(config.peers))
    assert [peer.id for peer in config.peers] == [peer.id for peer in old.peers]
    assert check_vote_key(made.keys.vote_key)
    assert made.keys.tls_key_hash.hex() in made.peer
    assert old.vote_key is not None
    assert config.vote_key is not None
    assert config.vote_key.read_bytes() != old.vote_key.read_bytes()
    keys = [each.source.parent / "keys" / "storage.key" for each in (old, config)]
    assert keys[0].read_bytes() != keys[1].read_bytes()
    composed = compose_node(replace(config, api_port=0))
    assert (
        composed.driver.status().waiting_for == "an epoch whose validator set includes member 501"
    )


def test_a_lost_disk_leaves_a_spare_that_says_what_is_still_to_be_put_back(tmp_path: Path) -> None:
    found(NetworkPlan(tmp_path / "network", members=4), NOW_MS)
    old = load_config(tmp_path / "network" / "nodes" / "bank-b" / "node.toml")
    for lost in ("keys", "data"):
        shutil.rmtree(old.source.parent / lost)
    new = old.source.parent.parent / "new"
    words = ["prepare-spare", "--config", str(old.source), "--spare", "501", "--folder", str(new)]
    done = CliRunner().invoke(node_app, [*words, "--json"])
    assert done.exit_code == 0, done.output
    assert json.loads(done.output)["missing"] == []
    assert load_config(new / "node.toml").id == 501
    old.genesis.unlink()
    made = prepare_spare(old, 501, old.source.parent.parent / "newer", 0, 0)
    assert [each.partition(":")[0] for each in made.missing] == ["genesis"]


def test_a_spare_knows_the_banks_that_joined_after_the_founding(tmp_path: Path) -> None:
    """Their certificates are stored in the old node's directory. The command reports any that were
    lost with it.
    """
    found(NetworkPlan(tmp_path / "network", members=4), NOW_MS)
    old = load_config(tmp_path / "network" / "nodes" / "bank-b" / "node.toml")
    make_identity("bank-h", tmp_path / "tls.key", tmp_path / "tls.crt")
    certificate = (tmp_path / "tls.crt").read_text()
    assert add_peer(old, Card(id=7, name="bank-h", certificate=certificate, host="127.0.0.1", port=7_777))  # fmt: skip
    old = load_config(old.source)
    made = prepare_spare(old, 501, old.source.parent.parent / "new", 0, 0)
    assert made.missing == ()
    assert (made.folder / "peers" / "7.crt").read_text() == certificate
    (old.source.parent / "peers" / "7.crt").unlink()
    made = prepare_spare(old, 501, old.source.parent.parent / "newer", 0, 0)
    assert len(made.missing) == 1
    assert "the certificate of peer 7 (bank-h)" in made.missing[0]


def test_a_spare_has_places_of_its_own_however_the_old_configuration_is_written(
    tmp_path: Path,
) -> None:
    found(NetworkPlan(tmp_path / "network", members=4), NOW_MS)
    source = tmp_path / "network" / "nodes" / "bank-b" / "node.toml"
    text = source.read_text()
    away = str(source.parent)
    for old, new in (
        ("id = 1\n", "id=1\n"),
        ("api_port = ", "  api_port  =  "),
        ('"data"', f"'{away}/data'"),
        ('"keys/vote.key"', f'"{away}/keys/vote.key"'),
        ("file:keys/storage.key", f"file:{away}/keys/storage.key"),
    ):
        assert old in text
        text = text.replace(old, new, 1)
    source.write_text("\ufeff" + text, "utf-8")
    before = load_config(source)
    folder = source.parent.parent / "new"
    made = prepare_spare(before, 501, folder, 7_001, 7_002)
    after = load_config(folder / "node.toml")
    assert made.missing == ()
    assert (after.id, after.peer_port, after.api_port) == (501, 7_001, 7_002)
    assert after.data == folder / "data"
    assert after.vote_key == folder / "keys" / "vote.key"
    assert after.storage.key == "file:keys/storage.key"
    assert [peer.id for peer in after.peers] == [peer.id for peer in before.peers]


@pytest.mark.parametrize(
    ("spare", "where", "sentence"),
    [
        (502, "bank-b", "already exists"),
        (1_000, "new", "cannot replace"),
        (1, "new", "cannot replace"),
        (502, "deeper/new", "must be in the same parent directory"),
        (502, "new", r"approved for another bank; this bank's spare ids are \[501\]"),
    ],
)
def test_a_spare_that_cannot_be_is_refused(
    old: NodeConfig, spare: int, where: str, sentence: str
) -> None:
    folder = old.source.parent.parent / where
    with pytest.raises(OperationalError, match=sentence):
        prepare_spare(old, spare, folder, 0, 0)


def test_the_commands_say_what_they_need(old: NodeConfig) -> None:
    folder = old.source.parent.parent / "bank-b-600"
    shown = CliRunner().invoke(node_app, ["prepare-spare", "--config", str(old.source), "--spare", "600", "--folder", str(folder)])  # fmt: skip
    assert shown.exit_code == 0, shown.output
    assert (
        "tallystick members activate-spare --as bank-b --member 1 --spare 600 --vote-key "
        in shown.output.replace("\n", " ")
    )
    assert (folder / "keys" / "guard").is_file()
    wrong = CliRunner().invoke(membership.app, ["change", "--joining", "7:bank", "--as", "x", "--network", str(Path("none"))])  # fmt: skip
    assert wrong.exit_code == 2


def test_a_new_bank_makes_its_keys_and_learns_what_the_governor_needs(tmp_path: Path) -> None:
    words = ["make-keys", "--folder", str(tmp_path / "bank-h"), "--name", "bank-h"]
    done = CliRunner().invoke(node_app, [*words, "--json"])
    assert done.exit_code == 0, done.output
    vote_key, tls_key_hash, key, possession = json.loads(done.output)["joining"].split(":")
    assert check_vote_key(bytes.fromhex(vote_key))
    assert len(tls_key_hash) == 64
    assert bls.verify_possession(bytes.fromhex(key), bytes.fromhex(possession))
    made = {path.name for path in (tmp_path / "bank-h" / "keys").iterdir()}
    assert made == {"vote.key", "guard", "checkpoint.key", "tls.key", "tls.crt", "storage.key"}
    again = CliRunner().invoke(node_app, words)
    assert again.exit_code == 1  # existing keys are never overwritten
    assert "exists" in again.output


@pytest.mark.parametrize("text", ["ab", "zz" * 32, "ab" * 31])
def test_a_hash_on_the_command_line_has_64_digits(text: str) -> None:
    import typer

    with pytest.raises(typer.BadParameter, match="64 hex digits"):
        membership._hash(text)
