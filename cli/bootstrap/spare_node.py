"""Prepares a replacement node for a validator, with new keys, its own directory and a fresh
double-signing protection file. It uses a spare id: a validator id approved in advance for the bank.

Only the old node's configuration is needed, because its disk may be lost, rolled back or
compromised. The bank's root account signs the activation separately (`wallet`).
"""

import json
import re
import shutil
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.cli.bootstrap.validator_keys import MemberKeys, make_member_keys
from tallystick.network.transport.peer_connections import pin_fault
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import genesis_from_json
from tallystick.node.config import NodeConfig, load_config
from tallystick.node.preflight import peers_of
from tallystick.node.storage.folder_contents import is_unused
from tallystick.node.storage.key_sources import make_key_file
from tallystick.server.config import ConfigError

_OWN_PLACES: Final[Mapping[str, int | str]] = {
    "tls_key": "keys/tls.key",
    "tls_certificate": "keys/tls.crt",
    "vote_key": "keys/vote.key",
    "checkpoint_key": "keys/checkpoint.key",
    "guard": "keys/guard",
    "data": "data",
}
"""Settings that always point to the new node's own files. It must not reuse the old node's keys or
data.
"""

_VALUE: Final = r"""("[^"\n]*"|'[^'\n]*'|\w+)"""


@dataclass(frozen=True, slots=True)
class PreparedSpare:
    """A prepared replacement node, with the details needed to activate it and to configure its
    peers.
    """

    folder: Path
    keys: MemberKeys
    peer: str
    """The `[[peers]]` table that every other node must add, adjusting the certificate path."""
    missing: tuple[str, ...] = ()
    """One message for each file that the new configuration refers to but that is missing, for
    example because it was lost with the old disk.
    """


def _approved(old: NodeConfig, spare: int) -> None:
    """Raise `OperationalError` if the genesis document reserves the replacement node's validator id
    for another bank.

    Such a node could never be activated. Approvals made after genesis are not checked.
    """
    if not old.genesis.is_file():
        return  # also lost; reported later as missing
    genesis = genesis_from_json(old.genesis.read_bytes())
    bank = next((each.participant for each in genesis.members if each.id == old.id), None)
    for each in genesis.spares:
        if each.id == spare and bank is not None and each.participant != bank:
            ours = [entry.id for entry in genesis.spares if entry.participant == bank]
            raise OperationalError(
                f"cannot prepare the replacement validator: spare id {spare} (a validator id "
                "reserved for replacements) is approved for another bank; this bank's spare "
                f"ids are {ours}"
            )


def prepare_spare(old: NodeConfig, spare: int, folder: Path, peer_port: int, api_port: int) -> PreparedSpare:  # fmt: skip
    """Create the replacement node in `folder`, an empty or absent sibling of the old node's
    directory. A port of 0 reuses the old node's port.
    """
    if not is_unused(folder):
        raise OperationalError(f"{folder} already exists; specify a new or empty directory")
    if old.role != "member" or not 0 <= spare <= bounds.MEMBER_ID_MAX or spare == old.id:
        raise OperationalError(
            f"spare id {spare} cannot replace {old.role} {old.id}: only a validator can be "
            "replaced, and its replacement needs a different, valid node id"
        )
    if folder.resolve().parent != old.source.resolve().parent.parent:
        raise OperationalError(
            f"{folder} must be in the same parent directory as {old.source.parent}, because the "
            "configuration uses relative paths"
        )
    _approved(old, spare)
    peer_port, api_port = peer_port or old.peer_port, api_port or old.api_port
    numbers = {"id": spare, "peer_port": peer_port, "api_port": api_port}
    text = _changed(old.source.read_text("utf-8-sig"), {**_OWN_PLACES, **numbers})
    keys = make_member_keys(folder, old.name)
    for source in old.storage.sources:
        kind, _, path = source.partition(":")
        if kind == "file":
            # Generate a new storage key: the old one may be compromised too.
            place = Path("keys", Path(path).name) if Path(path).is_absolute() else Path(path)
            text = text.replace(source, f"file:{place}")
            if not (folder / place).exists():
                (folder / place).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                make_key_file(folder / place)
    (folder / "node.toml").write_text(text, "utf-8")
    _copy_public_files(old, folder)
    peer = (
        f'[[peers]]\nid = {spare}\nname = "{old.name}"\ntls_key_hash = "{keys.tls_key_hash.hex()}"\n'
        f'certificate = "{folder / "keys" / "tls.crt"}"\nhost = "{old.peer_host}"\nport = {peer_port}\n'
    )
    return PreparedSpare(folder, keys, peer, _missing(folder / "node.toml"))


def _changed(text: str, settings: Mapping[str, int | str]) -> str:
    """Return the text of the old node's configuration with the given settings updated and
    everything else unchanged.

    Settings that the old configuration lacks are not added.
    """
    top, table, rest = text.partition("\n[")
    before = tomllib.loads(text)
    wanted = {name: value for name, value in settings.items() if name in before or name == "id"}
    for name, value in wanted.items():
        line = f"{name} = {json.dumps(value)}"
        top = re.sub(rf"(?m)^[ \t]*{name}[ \t]*=[ \t]*{_VALUE}", line, top, count=1)
    changed = top + table + rest
    if tomllib.loads(changed) != before | wanted:
        raise OperationalError(
            "cannot update the old configuration for the replacement node: put each of "
            f"{', '.join(wanted)} on its own line above the first table in the TOML file"
        )
    return changed


def _copy_public_files(old: NodeConfig, folder: Path) -> None:
    """Copy the public files that the configuration refers to inside the old node's directory, such
    as certificates from `node add-peer`.
    """
    home = old.source.parent
    for source in _public_files(old):
        if not source.is_relative_to(home) or ".." in source.relative_to(home).parts:
            continue  # the same path works for the new node
        target = folder / source.relative_to(home)
        if source.is_file() and not target.exists():
            target.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
            shutil.copy(source, target)


def _public_files(settings: NodeConfig) -> Iterator[Path]:
    """Yield every non-secret file that the node reads."""
    yield from (peer.certificate for peer in settings.peers)
    named = settings.genesis, settings.jwks, settings.issuers, settings.principals
    yield from (path for path in named if path is not None)


def _missing(path: Path) -> tuple[str, ...]:
    """Return an error message for each missing file that a node's configuration refers to.

    This includes peer certificates. Without one, the node starts but never reaches that peer.
    """
    try:
        settings = load_config(path, files=False)
    except ConfigError as error:
        return tuple(error.errors)
    unknown = [why for peer in peers_of(settings) if (why := pin_fault(peer)) is not None]
    return (*settings.validate(), *unknown)
