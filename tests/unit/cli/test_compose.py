"""Tests that a node explains why it refuses to start, such as a wrong key, a missing peer or an
invalid file.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import structs

from tallystick.common.errors import OperationalError
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Membership, RetiredValidator
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.network.transport.tls import create_tls_identity
from tallystick.network.wire.membership import MemberEntry
from tallystick.node.composition import compose_node
from tallystick.node.config import NodeConfig, load_config
from tallystick.node.preflight import check_not_removed, load_genesis
from tallystick.node.runtime.checkpoint_key import write_checkpoint_key
from tallystick.node.runtime.vote_signer import write_vote_key
from tallystick.node.storage.leveldb import LevelStore

NOW_MS = 1_700_000_000_000


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("network")
    create_network(NetworkPlan(folder, members=2, banks=2), NOW_MS)
    return folder


def load_node_config(network: Path) -> NodeConfig:
    return load_config(network / "nodes" / "bank-a" / "node.toml")


def with_other_vote_key(config: NodeConfig, folder: Path) -> NodeConfig:
    write_vote_key(folder / "vote.key")
    return replace(config, vote_key=folder / "vote.key")


def with_other_checkpoint_key(config: NodeConfig, folder: Path) -> NodeConfig:
    write_checkpoint_key(folder / "checkpoint.key")
    return replace(config, checkpoint_key=folder / "checkpoint.key")


def with_other_tls_key(config: NodeConfig, folder: Path) -> NodeConfig:
    create_tls_identity("other", folder / "tls.key", folder / "tls.crt")
    return replace(config, tls_key=folder / "tls.key", tls_certificate=folder / "tls.crt")


def with_broken_genesis(config: NodeConfig, folder: Path) -> NodeConfig:
    path = folder / "genesis.json"
    path.write_bytes(config.genesis.read_bytes()[:-20])
    return replace(config, genesis=path)


def with_broken_jwks(config: NodeConfig, folder: Path) -> NodeConfig:
    path = folder / "jwks.json"
    path.write_text('{"keys":[{"kty":"oct","k":"AAAA","kid":"s"}]}')
    return replace(config, jwks=path)


def with_other_pin(config: NodeConfig, folder: Path) -> NodeConfig:
    del folder
    return replace(config, peers=(replace(config.peers[0], tls_key_hash="ab" * 32),))


def with_other_peer(config: NodeConfig, folder: Path) -> NodeConfig:
    """Return a configuration whose peer has a matching certificate and pin, but for the wrong
    identity.
    """
    pin = create_tls_identity("peer", folder / "peer.key", folder / "peer.crt").hex()
    peer = replace(config.peers[0], tls_key_hash=pin, certificate=folder / "peer.crt")
    return replace(config, peers=(peer,))


@pytest.mark.parametrize(
    ("spoil", "sentence"),
    [
        (with_other_vote_key, "is not the key that genesis lists for node 0"),
        (with_other_checkpoint_key, "checkpoint.key is not the key that genesis lists for node 0"),
        (
            lambda config, _: replace(config, checkpoint_key=None),
            "checkpoint_key is missing; this network requires one for each validator",
        ),
        (with_other_tls_key, "does not match the TLS key that genesis lists for bank-a"),
        (with_broken_genesis, "cannot be used"),
        (with_broken_jwks, "is a private key"),
        (
            lambda config, _: replace(config, peers=()),
            "no \\[\\[peers\\]\\] entry for validator bank-b",
        ),
        (lambda config, _: replace(config, id=7), "genesis lists no validator 7"),
    ],
)
def test_invalid_file_gives_clear_startup_error(
    network: Path,
    tmp_path: Path,
    spoil: Callable[[NodeConfig, Path], NodeConfig],
    sentence: str,
) -> None:
    config = spoil(replace(load_node_config(network), data=tmp_path / "data"), tmp_path)
    for _ in range(2):  # the first attempt must not leave anything locked
        with pytest.raises(OperationalError, match=sentence):
            compose_node(config)


@pytest.mark.parametrize("spoil", [with_other_pin, with_other_peer])
async def test_wrong_peer_key_does_not_prevent_startup(
    network: Path, tmp_path: Path, spoil: Callable[[NodeConfig, Path], NodeConfig]
) -> None:
    config = spoil(replace(load_node_config(network), data=tmp_path / "data"), tmp_path)
    node = compose_node(config)
    await node.components[0].stop()
    assert list(node.connections.peer_errors) == ([1] if spoil is with_other_pin else [])


def test_removed_validator_refuses_to_start(network: Path) -> None:
    config = load_node_config(network)
    genesis = load_genesis(config)
    first, second = genesis.members

    def make_ledger_without(removed: MemberEntry) -> Any:
        retired = (RetiredValidator(removed.id, removed.vote_key, removed.tls_key_hash),)
        membership = Membership(1, 1, genesis.governor, (second,), (), retired, ())
        state = SimpleNamespace(record={MEMBERS_KEY: MEMBERSHIP.encode(membership)}.get)
        return SimpleNamespace(state=state)

    with pytest.raises(OperationalError, match=r"bank-a \(0\) was removed from the validator set"):
        check_not_removed(config, make_ledger_without(first))
    check_not_removed(
        config, make_ledger_without(structs.replace(first, id=9, tls_key_hash=bytes(32)))
    )


def test_startup_fails_and_releases_locks_if_database_is_locked_or_guard_is_missing(
    network: Path, tmp_path: Path
) -> None:
    config = replace(load_node_config(network), data=tmp_path / "data")
    open_store = LevelStore(_make_folder(tmp_path / "data"))
    with pytest.raises(OperationalError):
        compose_node(config)
    open_store.close()
    with pytest.raises(OperationalError, match=r"double-sign guard file .* is missing"):
        compose_node(replace(config, guard=tmp_path / "guard"))
    LevelStore(tmp_path / "data").close()


def _make_folder(folder: Path) -> Path:
    folder.mkdir()
    return folder
