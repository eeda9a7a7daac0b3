"""Adds a peer to a node's configuration without changing the rest of the file."""

import tomllib
from pathlib import Path

from tallystick.cli.onboarding.node_descriptors import Card
from tallystick.cli.onboarding.node_setup import render_peer_table, write_certificate
from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import NodeConfig
from tallystick.server.config import decode_text


def add_peer(settings: NodeConfig, new_peer: Card) -> bool:
    """Save the peer's certificate and append its `[[peers]]` table to node.toml. Return False if
    the peer is already listed with the same key and address. On `OperationalError` or `OSError`,
    node.toml is unchanged.
    """
    if new_peer.id == settings.id:
        raise OperationalError(
            f"id {new_peer.id} belongs to {settings.name} itself and cannot be added as a peer"
        )
    for peer in settings.peers:
        if peer.id != new_peer.id:
            continue
        has_same_key = peer.tls_key_hash.removeprefix("0x").lower() == new_peer.key_hash
        if has_same_key and (peer.host, peer.port) == (new_peer.host, new_peer.port):
            return False
        raise OperationalError(
            f"{settings.source} already has peer {new_peer.id} ({peer.name}) with a different "
            f"{'address' if has_same_key else 'key'}; if the new one is correct, edit the peer's "
            "[[peers]] entry manually"
        )
    path = Path(settings.source)
    old_text = decode_text(path.read_bytes())
    certificate = write_certificate(new_peer, path.parent)
    new_text = old_text.rstrip("\n") + "\n" + render_peer_table(new_peer, certificate)
    _check_only_peer_added(old_text, new_text, path)
    write_output(path, new_text.encode())
    return True


def _check_only_peer_added(old_text: str, new_text: str, path: Path) -> None:
    """Raise `OperationalError` unless the new TOML equals the old one plus one peer."""
    try:
        old, new = tomllib.loads(old_text), tomllib.loads(new_text)
    except tomllib.TOMLDecodeError:
        old, new = {}, {"peers": []}
    peers = old.pop("peers", [])
    if new.pop("peers")[:-1] != peers or new != old or not old:
        raise OperationalError(
            f"cannot append a peer to {path}; list its peers as [[peers]] tables"
        )
