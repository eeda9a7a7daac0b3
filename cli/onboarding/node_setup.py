"""Creates a new node's configuration, keys and directories from an invitation.

This module defines the default file layout and the initial configuration. The systemd unit is
created by `cli.systemd`, and the governor admits a validator with the `wallet` commands.
"""

import json
import shutil
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from tallystick.cli.bootstrap.validator_keys import make_member_keys
from tallystick.cli.onboarding.node_descriptors import NO_KEYS, Card, Invitation, is_address
from tallystick.common.atomic_files import write_output
from tallystick.network.handshake import OBSERVER_ID_MIN
from tallystick.network.transport.tls import make_identity
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.text_checks import is_name
from tallystick.node.storage.folder_contents import is_unused, user_entries
from tallystick.node.storage.key_sources import make_key_file

CONFIGURATION: Final = Path("/etc/tallystick")
DATA: Final = Path("/var/lib/tallystick")

_NODE: Final = """\
# Node configuration. See docs/reference/settings.md for all settings and their defaults.
role = {role}
id = {id}
name = {name}
genesis = "genesis.json"
data = {data}
tls_key = {tls_key}
tls_certificate = "tls.crt"
# Address for API clients: an address of this machine, or "::" for all.
api_host = "127.0.0.1"
api_port = {api_port}
"""
_JWKS: Final = """\
# Public keys of the identity provider that issues this node's access tokens.
jwks = "jwks.json"
"""
_VOTING: Final = """\
# This id is not in the genesis document.
joining = true
vote_key = {vote_key}
checkpoint_key = {checkpoint_key}
# Double-sign guard. Never restore an older copy, and never share it between two nodes.
guard = {guard}
peer_host = {peer_host}
peer_port = {peer_port}
"""
_STORAGE: Final = """
[storage]
# Encrypts the data directory. Back it up separately from the data.
key = {key}
"""


@dataclass(frozen=True, slots=True)
class NewNodeSettings:
    """The operator's settings for a new node."""

    id: int
    name: str
    participant: int
    """The bank's id in the genesis document. Not used for an observer."""
    host: str
    """The address at which other nodes reach this one, or empty for an observer."""
    peer_port: int
    api_port: int
    configuration: Path
    """New directory for the configuration and other non-secret files."""
    data: Path
    """New directory for the keys and the ledger."""


@dataclass(frozen=True, slots=True)
class PreparedNode:
    """A newly prepared node, and the descriptor to send to the other banks."""

    config: Path
    card: Card
    card_file: Path
    genesis: Genesis

    @property
    def chain(self) -> int:
        return chain_of(genesis_hash(self.genesis))


def prepare(invitation: Invitation, wanted: NewNodeSettings) -> PreparedNode:
    """Create the new node's files in directories that must be empty or absent. May raise
    `OperationalError` or `OSError`.
    """
    genesis = invitation.founded()
    _check_free(genesis, invitation, wanted)
    for folder in (wanted.configuration, wanted.data):
        if not is_unused(folder):
            raise OperationalError(f"{folder} already exists; specify a new or empty directory")
    with ExitStack() as half_made:
        for folder in (wanted.configuration, wanted.data):
            if folder.exists():  # it may be a mount point
                half_made.callback(_empty, folder)
            else:
                half_made.callback(shutil.rmtree, folder, ignore_errors=True)
        made = _write_node_files(invitation, wanted, genesis)
        half_made.pop_all()
    return made


def _empty(folder: Path) -> None:
    """Delete the files that a failed `prepare` wrote to a previously empty directory."""
    with suppress(OSError):
        for path in user_entries(folder):
            if path.is_dir():
                shutil.rmtree(path, ignore_errors=True)
            else:
                path.unlink()


def _write_node_files(
    invitation: Invitation, wanted: NewNodeSettings, genesis: Genesis
) -> PreparedNode:
    wanted.configuration.mkdir(parents=True, exist_ok=True, mode=0o755)
    wanted.data.parent.mkdir(parents=True, exist_ok=True, mode=0o755)
    joining = _make_keys(wanted)
    keys = wanted.data / "keys"
    certificate = (keys / "tls.crt").read_text()
    write_output(wanted.configuration / "tls.crt", certificate.encode())
    write_output(wanted.configuration / "genesis.json", bytes(invitation.genesis))
    if invitation.jwks != NO_KEYS:
        write_output(wanted.configuration / "jwks.json", bytes(invitation.jwks))
    card = Card(
        id=wanted.id,
        name=wanted.name,
        certificate=certificate,
        host=wanted.host,
        port=wanted.peer_port if wanted.host else 0,
        joining=joining,
    )
    card_file = wanted.configuration / "card.json"
    write_output(card_file, msgspec.json.format(msgspec.json.encode(card)) + b"\n")
    text = _configuration(wanted, invitation.jwks != NO_KEYS)
    for peer in invitation.peers:
        text += peer_table(peer, write_certificate(peer, wanted.configuration))
    config = wanted.configuration / "node.toml"
    write_output(config, text.encode())
    return PreparedNode(config, card, card_file, genesis)


def write_certificate(peer: Card, configuration: Path) -> str:
    """Save a peer's certificate under the configuration directory, and return its relative path."""
    name = f"peers/{peer.id}.crt"
    (configuration / "peers").mkdir(exist_ok=True, mode=0o755)
    write_output(configuration / name, peer.certificate.encode())
    (configuration / name).chmod(0o644)
    return name


def peer_table(peer: Card, certificate: str) -> str:
    """Return the peer's `[[peers]]` table for node.toml."""
    text = (
        f"\n[[peers]]\nid = {peer.id}\nname = {toml(peer.name)}\n"
        f"tls_key_hash = {toml(peer.key_hash)}\ncertificate = {toml(certificate)}\n"
    )
    if peer.host:
        return text + f"host = {toml(peer.host)}\nport = {peer.port}\n"
    return text + 'role = "observer"           # connects to this node\n'


def toml(text: str) -> str:
    """Return `text` as a quoted TOML string."""
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")


def _check_free(genesis: Genesis, invitation: Invitation, wanted: NewNodeSettings) -> None:
    """Raise `OperationalError` if the id is in use, the name or bank is invalid, or a peer's key
    contradicts the genesis document.
    """
    taken = {card.id for card in invitation.peers}
    taken |= {int(each.id) for each in genesis.members} | {int(each.id) for each in genesis.spares}
    if wanted.id in taken:
        raise OperationalError(f"id {wanted.id} is already in use; {_free(taken, wanted.id)} is available")  # fmt: skip
    if ":" in wanted.name or not is_name(wanted.name):
        raise OperationalError(
            f"{wanted.name!r} is not a valid node name; use printable characters and no colon"
        )
    if wanted.id < OBSERVER_ID_MIN and wanted.participant not in {
        each.id for each in genesis.participants
    }:
        raise OperationalError(f"the genesis document lists no participant {wanted.participant}")
    for card in invitation.peers:
        listed = next((each for each in genesis.members if each.id == card.id), None)
        if listed is not None and listed.tls_key_hash.hex() != card.key_hash:
            raise OperationalError(
                f"the invitation's key for {card.name} differs from its genesis document: the "
                "invitation has been modified"
            )


def _free(taken: set[int], like: int) -> int:
    """Return the lowest unused node id in the same range (validator or observer) as the given
    id.
    """
    return next(each for each in range(OBSERVER_ID_MIN if like >= OBSERVER_ID_MIN else 0, 2**16) if each not in taken)  # fmt: skip


def _make_keys(wanted: NewNodeSettings) -> str:
    """Generate a new node's keys. For a validator, return the `--joining` argument with which the
    network's governor admits it; for an observer, return "".
    """
    keys, joining = wanted.data / "keys", ""
    if wanted.id < OBSERVER_ID_MIN:
        made = make_member_keys(wanted.data, wanted.name)
        joining = f"{wanted.id}:{wanted.name}:{wanted.participant}:{made.text}"
    else:
        keys.mkdir(parents=True, mode=0o700)
        (wanted.data / "data").mkdir(mode=0o700)
        make_identity(wanted.name, keys / "tls.key", keys / "tls.crt")
    make_key_file(keys / "storage.key")
    return joining


def _configuration(wanted: NewNodeSettings, has_jwks: bool) -> str:
    keys, is_member = wanted.data / "keys", wanted.id < OBSERVER_ID_MIN
    text = _NODE.format(
        role=toml("member" if is_member else "observer"),
        id=wanted.id,
        name=toml(wanted.name),
        data=toml(str(wanted.data / "data")),
        tls_key=toml(str(keys / "tls.key")),
        api_port=wanted.api_port,
    )
    text += _JWKS if has_jwks else ""
    if is_member:
        text += _VOTING.format(
            vote_key=toml(str(keys / "vote.key")),
            checkpoint_key=toml(str(keys / "checkpoint.key")),
            guard=toml(str(keys / "guard")),
            peer_host=toml(wanted.host if is_address(wanted.host) else "::"),
            peer_port=wanted.peer_port,
        )
    return text + _STORAGE.format(key=toml(f"file:{keys / 'storage.key'}"))
