"""A node's keys: encrypted under its storage key, or with the vote key in a PKCS#11 token."""

from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from servers.softhsm import SoftHsm
from tallystick.cli.bootstrap.commands import network_app
from tallystick.common.errors import InvariantError, OperationalError
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.deploy.validator.spare_node import prepare_spare
from tallystick.network.pkcs11_session import TOKEN_LOCK
from tallystick.network.pkcs11_signing import TokenSigningKey
from tallystick.network.transport.tls import create_client_context
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.node.config import NodeConfig, load_config
from tallystick.node.node_keys import KeyFiles, adopt_storage_key, open_vote_signer
from tallystick.node.preflight import load_checkpoint_signer, load_genesis
from tallystick.node.runtime.checkpoint_key import FileCheckpointSigner
from tallystick.node.runtime.token_vote_signer import VoteKeyUnavailable
from tallystick.node.runtime.vote_signer import FileVoteSigner
from tallystick.node.storage.key_sources import create_key_file
from tallystick.testing import free_base_port
from tests.unit.cli.encrypted_node import (
    configure_new_key,
    edit_config,
    fill_store,
    run_node_command,
)

NOW_MS = 1_700_000_000_000


@pytest.fixture
def node(tmp_path: Path) -> Path:
    create_network(NetworkPlan(tmp_path / "net", members=1, banks=1), NOW_MS)
    return tmp_path / "net" / "nodes" / "bank-a"


@pytest.fixture
def token_node(hsm: SoftHsm, tmp_path: Path) -> NodeConfig:
    uri = hsm.uri("bank", "vote-NAME").replace("NAME", "{name}")
    arguments = ["init", str(tmp_path / "net"), "--members", "2", "--vote-key", uri]
    arguments += ["--base-port", str(free_base_port(4))]
    result = CliRunner().invoke(network_app, arguments)
    assert result.exit_code == 0, result.output
    config = load_config(tmp_path / "net" / "nodes" / "bank-a" / "node.toml")
    return replace(config, vote_key_timeout_ms=10_000)


def run(node: Path, *arguments: str) -> str:
    code, output = run_node_command(*arguments, "--config", str(node / "node.toml"))
    assert code == 0, output
    return output


def assert_keys_open(node: Path) -> None:
    config = load_config(node / "node.toml")
    files, genesis = KeyFiles.from_config(config), load_genesis(config)
    assert open_vote_signer(config, files).public_key == genesis.members[0].vote_key
    checkpoint_signer = load_checkpoint_signer(config, genesis, files)
    assert checkpoint_signer.public_key == genesis.checkpoint_keys[0].key
    create_client_context(files.open_tls_identity(config), ())


def test_new_signing_keys_are_useless_without_the_storage_key(node: Path) -> None:
    assert_keys_open(node)
    with pytest.raises(OperationalError):
        FileVoteSigner(NodeId(0), node / "keys" / "vote.key")
    with pytest.raises(OperationalError):
        FileCheckpointSigner(node / "keys" / "checkpoint.key")
    (node / "keys" / "storage.key").unlink()
    create_key_file(node / "keys" / "storage.key")
    with pytest.raises(OperationalError, match=r"vote\.key is encrypted with the storage key"):
        assert_keys_open(node)


def test_keys_convert_to_and_from_the_released_format(node: Path) -> None:
    assert "vote.key, checkpoint.key" in run(node, "decrypt-keys")
    FileVoteSigner(NodeId(0), node / "keys" / "vote.key")
    FileCheckpointSigner(node / "keys" / "checkpoint.key")
    assert_keys_open(node)
    assert "vote.key, checkpoint.key, tls.key" in run(node, "encrypt-keys", "--tls")
    assert "no further files" in run(node, "encrypt-keys", "--tls")
    assert "BEGIN ENCRYPTED PRIVATE KEY" in (node / "keys" / "tls.key").read_text()
    assert_keys_open(node)


@pytest.mark.parametrize("conversion", [("decrypt-keys",), ("encrypt-keys", "--tls")])
def test_keys_can_be_decrypted_after_old_storage_key_is_deleted(
    node: Path, conversion: tuple[str, ...]
) -> None:
    run(node, *conversion)
    fill_store(node)
    configure_new_key(node)
    run(node, "rekey")
    edit_config(node, 'key = "file:keys/storage.key"', "")
    edit_config(node, "new_key =", "key =")
    (node / "keys" / "storage.key").unlink()
    assert_keys_open(node)
    is_encrypted = "ENCRYPTED" in (node / "keys" / "vote.key").read_text()
    assert is_encrypted == (conversion[0] == "encrypt-keys")


def test_storage_key_can_be_changed_before_the_first_start(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STORAGE_KEY", "11" * 32)
    edit_config(node, "file:keys/storage.key", "env:STORAGE_KEY")
    assert_keys_open(node)
    config = load_config(node / "node.toml")
    adopt_storage_key(config, KeyFiles.from_config(config))
    (node / "keys" / "storage.key").unlink()
    assert_keys_open(node)


def test_damaged_key_file_is_named_and_nothing_is_rewritten(node: Path) -> None:
    vote_key, checkpoint_key = node / "keys" / "vote.key", node / "keys" / "checkpoint.key"
    checkpoint_key.write_bytes(checkpoint_key.read_bytes()[:-9])
    before = vote_key.read_bytes()
    code, output = run_node_command("decrypt-keys", "--config", str(node / "node.toml"))
    assert (code, vote_key.read_bytes()) == (1, before)
    assert "checkpoint.key is damaged" in output


def test_spare_node_has_encrypted_keys(node: Path) -> None:
    spare = prepare_spare(load_config(node / "node.toml"), 500, node.with_name("spare"), 0, 0)
    config = load_config(spare.folder / "node.toml")
    assert "ENCRYPTED" in config.vote_key.read_text()
    assert open_vote_signer(config, KeyFiles.from_config(config)).public_key == spare.keys.vote_key


def test_pkcs11_vote_key_signs_until_disabled(token_node: NodeConfig) -> None:
    signer = open_vote_signer(token_node, KeyFiles())
    assert not (token_node.source.parent / "keys" / "vote.key").exists()
    assert verify_vote(load_genesis(token_node).members[0].vote_key, b"vote", signer.sign(b"vote"))
    signer.seal()
    with pytest.raises(InvariantError):
        signer.sign(b"vote")


async def test_idle_node_reports_removed_hardware_token(
    token_node: NodeConfig, hsm: SoftHsm
) -> None:
    signer = open_vote_signer(token_node, KeyFiles())
    hsm.remove_token("bank")
    await signer.probe()
    assert signer.list_problems() == ("the vote key cannot sign; see the log",)
    with pytest.raises(VoteKeyUnavailable, match="the token is not present"):
        signer.sign(b"vote")
    hsm.insert_token("bank")
    await signer.probe()
    assert signer.list_problems() == ()


def test_hung_or_wrong_pkcs11_token_cannot_sign_votes(
    token_node: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    signer = open_vote_signer(replace(token_node, vote_key_timeout_ms=10), KeyFiles())
    with TOKEN_LOCK, pytest.raises(VoteKeyUnavailable, match="did not respond"):
        signer.sign(b"vote")
    monkeypatch.setattr(TokenSigningKey, "sign", lambda *_: bytes(64))
    with pytest.raises(VoteKeyUnavailable, match="not valid for its public key"):
        signer.sign(b"vote")


def test_vote_key_of_another_validator_is_refused(token_node: NodeConfig) -> None:
    edit_config(token_node.source.parent, "vote-bank-a", "vote-bank-b")
    code, output = run_node_command("check", "--config", str(token_node.source))
    assert code == 1
    assert "vote-bank-b is not the key that genesis lists for node 0" in output


def test_spare_of_pkcs11_validator_requires_pkcs11_key(
    token_node: NodeConfig, hsm: SoftHsm
) -> None:
    folder = token_node.source.parent.with_name("spare")
    with pytest.raises(OperationalError, match="pass --vote-key"):
        prepare_spare(token_node, 500, folder, 0, 0)
    with pytest.raises(OperationalError, match="already exists"):
        prepare_spare(token_node, 500, folder, 0, 0, hsm.uri("bank", "vote-bank-a"))
    spare = prepare_spare(token_node, 500, folder, 0, 0, hsm.uri("bank", "spare"))
    signer = open_vote_signer(load_config(folder / "node.toml"), KeyFiles())
    assert signer.public_key == spare.keys.vote_key
