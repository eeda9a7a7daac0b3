"""Prepares a node that replaces a member's node under a spare id: new keys, a new guard, its own folder.

Of the old node only its configuration is needed: its disk may be lost, rolled back, or in a stranger's hands.
Decided here: what is written, and what the other banks must be told. Not here: the activation, which the bank's root
account signs (`wallet`).
"""

import json
import re
import shutil
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.network.transport.links import pin_fault
from tallystick.network.wire import bounds
from tallystick.network.wire.faults import OperationalError
from tallystick.network.wire.genesis import genesis_from_json
from tallystick.node.cli.founding.member_keys import MemberKeys, make_member_keys
from tallystick.node.config import ConfigError, NodeConfig, load_config
from tallystick.node.preflight import peers_of
from tallystick.node.storage.folder_contents import is_unused
from tallystick.node.storage.key_sources import make_key_file

_OWN_PLACES: Final[Mapping[str, int | str]] = {
    "tls_key": "keys/tls.key",
    "tls_certificate": "keys/tls.crt",
    "vote_key": "keys/vote.key",
    "checkpoint_key": "keys/checkpoint.key",
    "guard": "keys/guard",
    "data": "data",
}
"""Settings for which the new node has files of its own, wherever the old one kept them: if it used the old keys or
data, it would not be another node."""

_VALUE: Final = r"""("[^"\n]*"|'[^'\n]*'|\w+)"""


@dataclass(frozen=True, slots=True)
class Prepared:
    """The new node's folder, and what the activation and the other banks need."""

    folder: Path
    keys: MemberKeys
    peer: str
    """The `[[peers]]` table that every other node adds; each sets its own path to the certificate."""
    missing: tuple[str, ...] = ()
    """One sentence for each file that the new node's configuration names and that is not there yet, for instance
    because it was lost with the old disk."""


def _approved(old: NodeConfig, spare: int) -> None:
    """Raise `OperationalError` if genesis approves this spare id for another bank: nobody would ever accept it.
    Later approvals are not known here."""
    if not old.genesis.is_file():
        return  # lost, too; it is reported as missing
    genesis = genesis_from_json(old.genesis.read_bytes())
    bank = next((each.participant for each in genesis.members if each.id == old.id), None)
    for each in genesis.spares:
        if each.id == spare and bank is not None and each.participant != bank:
            ours = [entry.id for entry in genesis.spares if entry.participant == bank]
            raise OperationalError(f"{spare} is approved for another bank; for this one: {ours}")


def prepare_spare(old: NodeConfig, spare: int, folder: Path, peer_port: int, api_port: int) -> Prepared:  # fmt: skip
    """Make `folder`, which must be empty or absent, beside the old node's, and return what to do next. Port 0 means the
    old node's."""
    if not is_unused(folder):
        raise OperationalError(f"{folder} is there already; name a new or empty folder")
    if old.role != "member" or not 0 <= spare <= bounds.MEMBER_ID_MAX or spare == old.id:
        raise OperationalError(f"{spare} cannot take the place of {old.role} {old.id}")
    if folder.resolve().parent != old.source.resolve().parent.parent:
        raise OperationalError(f"{folder} must lie beside {old.source.parent}: paths are relative")
    _approved(old, spare)
    peer_port, api_port = peer_port or old.peer_port, api_port or old.api_port
    numbers = {"id": spare, "peer_port": peer_port, "api_port": api_port}
    text = _changed(old.source.read_text("utf-8-sig"), {**_OWN_PLACES, **numbers})
    keys = make_member_keys(folder, old.name)
    for source in old.storage.sources:
        kind, _, path = source.partition(":")
        if kind == "file":
            # A new key: a stranger may have the old one, too.
            place = Path("keys", Path(path).name) if Path(path).is_absolute() else Path(path)
            text = text.replace(source, f"file:{place}")
            if not (folder / place).exists():
                (folder / place).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                make_key_file(folder / place)
    (folder / "node.toml").write_text(text, "utf-8")
    _take_along(old, folder)
    peer = (
        f'[[peers]]\nid = {spare}\nname = "{old.name}"\ntls_key_hash = "{keys.tls_key_hash.hex()}"\n'
        f'certificate = "{folder / "keys" / "tls.crt"}"\nhost = "{old.peer_host}"\nport = {peer_port}\n'
    )
    return Prepared(folder, keys, peer, _missing(folder / "node.toml"))


def _changed(text: str, settings: Mapping[str, int | str]) -> str:
    """Return the old node's configuration with new values for these settings, where it has them, and everything else
    unchanged."""
    top, table, rest = text.partition("\n[")
    before = tomllib.loads(text)
    wanted = {name: value for name, value in settings.items() if name in before or name == "id"}
    for name, value in wanted.items():
        line = f"{name} = {json.dumps(value)}"
        top = re.sub(rf"(?m)^[ \t]*{name}[ \t]*=[ \t]*{_VALUE}", line, top, count=1)
    changed = top + table + rest
    if tomllib.loads(changed) != before | wanted:
        raise OperationalError(
            f"the old configuration cannot be changed: write {', '.join(wanted)} above its first table, a line each"
        )
    return changed


def _take_along(old: NodeConfig, folder: Path) -> None:
    """Copy what the configuration names within the old node's folder and others may read, such as certificates from `node add-peer`."""
    home = old.source.parent
    for source in _public_files(old):
        if not source.is_relative_to(home) or ".." in source.relative_to(home).parts:
            continue  # the new node finds it where it is
        target = folder / source.relative_to(home)
        if source.is_file() and not target.exists():
            target.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
            shutil.copy(source, target)


def _public_files(settings: NodeConfig) -> Iterator[Path]:
    """Yield every file that the node reads and that is no secret of its own."""
    yield from (peer.certificate for peer in settings.peers)
    named = settings.genesis, settings.jwks, settings.issuers, settings.principals
    yield from (path for path in named if path is not None)


def _missing(path: Path) -> tuple[str, ...]:
    """Return a sentence for each file that the node at `path` lacks. It would start without a peer's certificate, and never reach that peer."""
    try:
        settings = load_config(path, files=False)
    except ConfigError as error:
        return tuple(error.errors)
    unknown = [why for peer in peers_of(settings) if (why := pin_fault(peer)) is not None]
    return (*settings.validate(), *unknown)
