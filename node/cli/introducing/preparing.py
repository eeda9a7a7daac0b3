"""Makes a new node's configuration, keys and folders from an invitation.

Decided here: where things lie on a server, and what the configuration says first. Not here: what the unit of the service allows (`installing`), how the
governor lets a member in (`wallet`).
"""

import json
import shutil
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from tallystick.network.durable import write_output
from tallystick.network.session import OBSERVER_ID_MIN
from tallystick.network.transport.tls import make_identity
from tallystick.network.wire.faults import OperationalError
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.text import is_name
from tallystick.node.cli.founding.member_keys import make_member_keys
from tallystick.node.cli.introducing.cards import NO_KEYS, Card, Invitation, is_address
from tallystick.node.storage.folder_contents import is_unused, user_entries
from tallystick.node.storage.key_sources import make_key_file

CONFIGURATION: Final = Path("/etc/tallystick")
DATA: Final = Path("/var/lib/tallystick")

_NODE: Final = """\
# One node. docs/operating.md names every setting and its default.
role = {role}
id = {id}
name = {name}
genesis = "genesis.json"
data = {data}
tls_key = {tls_key}
tls_certificate = "tls.crt"
# Where clients reach it: an address of this machine, or "::" for all.
api_host = "127.0.0.1"
api_port = {api_port}
"""
_JWKS: Final = """\
# Public keys of whoever issues tokens for this node.
jwks = "jwks.json"
"""
_VOTING: Final = """\
# Genesis does not know this id.
joining = true
vote_key = {vote_key}
checkpoint_key = {checkpoint_key}
# Never copy the guard back to an older state, never run two nodes with it.
guard = {guard}
peer_host = {peer_host}
peer_port = {peer_port}
"""
_STORAGE: Final = """
[storage]
# Opens the data folder. Keep a copy elsewhere, never beside a copy of the data.
key = {key}
"""


@dataclass(frozen=True, slots=True)
class Wanted:
    """What the operator has chosen for the new node."""

    id: int
    name: str
    participant: int
    """The bank's number in genesis; an observer needs none."""
    host: str
    """Where other nodes reach it; empty for an observer."""
    peer_port: int
    api_port: int
    configuration: Path
    """New folder for what may be read."""
    data: Path
    """New folder for its keys and its ledger."""


@dataclass(frozen=True, slots=True)
class Made:
    """The new node, and the file that the others get."""

    config: Path
    card: Card
    card_file: Path
    genesis: Genesis

    @property
    def chain(self) -> int:
        return chain_of(genesis_hash(self.genesis))


def prepare(invitation: Invitation, wanted: Wanted) -> Made:
    """Write everything and return it. Nothing may be there yet. Raises `OperationalError` and `OSError`."""
    genesis = invitation.founded()
    _check_free(genesis, invitation, wanted)
    for folder in (wanted.configuration, wanted.data):
        if not is_unused(folder):
            raise OperationalError(f"{folder} is there already; name a new or empty folder")
    with ExitStack() as half_made:
        for folder in (wanted.configuration, wanted.data):
            if folder.exists():  # it may be a mount point
                half_made.callback(_empty, folder)
            else:
                half_made.callback(shutil.rmtree, folder, ignore_errors=True)
        made = _written(invitation, wanted, genesis)
        half_made.pop_all()
    return made


def _empty(folder: Path) -> None:
    """Delete what a failed `prepare` has written into a folder that was empty before."""
    with suppress(OSError):
        for path in user_entries(folder):
            if path.is_dir():
                shutil.rmtree(path, ignore_errors=True)
            else:
                path.unlink()


def _written(invitation: Invitation, wanted: Wanted, genesis: Genesis) -> Made:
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
    return Made(config, card, card_file, genesis)


def write_certificate(peer: Card, configuration: Path) -> str:
    """Write a peer's certificate beside a node's configuration, and return its path relative to that."""
    name = f"peers/{peer.id}.crt"
    (configuration / "peers").mkdir(exist_ok=True, mode=0o755)
    write_output(configuration / name, peer.certificate.encode())
    (configuration / name).chmod(0o644)
    return name


def peer_table(peer: Card, certificate: str) -> str:
    """The `[[peers]]` table for a node.toml."""
    text = (
        f"\n[[peers]]\nid = {peer.id}\nname = {toml(peer.name)}\n"
        f"tls_key_hash = {toml(peer.key_hash)}\ncertificate = {toml(certificate)}\n"
    )
    if peer.host:
        return text + f"host = {toml(peer.host)}\nport = {peer.port}\n"
    return text + 'role = "observer"           # it dials us\n'


def toml(text: str) -> str:
    """A string in quotes, as TOML reads it."""
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")


def _check_free(genesis: Genesis, invitation: Invitation, wanted: Wanted) -> None:
    """Raise `OperationalError` if the id is somebody's, or the bank is none of this network's."""
    taken = {card.id for card in invitation.peers}
    taken |= {int(each.id) for each in genesis.members} | {int(each.id) for each in genesis.spares}
    if wanted.id in taken:
        raise OperationalError(f"the id {wanted.id} is taken; free is {_free(taken, wanted.id)}, for example")  # fmt: skip
    if ":" in wanted.name or not is_name(wanted.name):
        raise OperationalError(
            f"{wanted.name!r} cannot be a node's name: it takes letters that show, and no colon"
        )
    if wanted.id < OBSERVER_ID_MIN and wanted.participant not in {
        each.id for each in genesis.participants
    }:
        raise OperationalError(f"genesis lists no participant {wanted.participant}")
    for card in invitation.peers:
        listed = next((each for each in genesis.members if each.id == card.id), None)
        if listed is not None and listed.tls_key_hash.hex() != card.key_hash:
            raise OperationalError(
                f"the invitation gives {card.name} another key than its genesis document: somebody has changed it"
            )


def _free(taken: set[int], like: int) -> int:
    """The lowest free id of the same role."""
    return next(each for each in range(OBSERVER_ID_MIN if like >= OBSERVER_ID_MIN else 0, 2**16) if each not in taken)  # fmt: skip


def _make_keys(wanted: Wanted) -> str:
    """Make the keys; returns what the governor needs, empty for an observer."""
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


def _configuration(wanted: Wanted, has_jwks: bool) -> str:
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
