"""Checks an operator's choices for a new node against its invitation, and creates the node."""

from dataclasses import dataclass
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.deploy.onboarding.node_descriptors import (
    Invitation,
    check_node_address,
    read_invitation,
)
from tallystick.deploy.onboarding.node_setup import (
    CONFIG_ROOT,
    DATA_ROOT,
    NewNodeSettings,
    PreparedNode,
    prepare_node,
)
from tallystick.network.handshake import OBSERVER_ID_MIN
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis


@dataclass(frozen=True, slots=True)
class NodeRequest:
    """The options of `node prepare`."""

    id: int
    name: str
    host: str
    participant: str
    """The bank's name or number. Empty means the bank that has the node's name."""
    peer_port: int
    api_port: int
    folder: Path | None
    """None means the system's folders for configuration and data."""
    vote_key_uri: str

    @property
    def is_validator(self) -> bool:
        return self.id < OBSERVER_ID_MIN


def accept_invitation(file: Path, request: NodeRequest) -> tuple[PreparedNode, Invitation]:
    """Create the node's keys, configuration and descriptor, and return it with the invitation."""
    _check_request(request)
    invitation = read_invitation(file)
    name, folder = request.name, request.folder
    bank_id = 0
    if request.is_validator:
        bank_id = _resolve_participant(invitation.parse_genesis(), request.participant or name)
    settings = NewNodeSettings(
        id=request.id,
        name=name,
        participant=bank_id,
        host=request.host if request.is_validator else "",
        peer_port=request.peer_port,
        api_port=request.api_port,
        configuration=folder.resolve() if folder else CONFIG_ROOT / name,
        data=folder.resolve() / "node" if folder else DATA_ROOT / name,
        vote_key_uri=request.vote_key_uri,
    )
    return prepare_node(invitation, settings), invitation


def _check_request(request: NodeRequest) -> None:
    if request.is_validator and not request.host:
        raise OperationalError(
            "a validator requires --host: the address at which other banks' nodes can reach it"
        )
    if request.vote_key_uri and not request.is_validator:
        raise OperationalError("an observer has no vote key; omit --vote-key")
    if request.folder is None and "/" in request.name:
        raise OperationalError(
            f"{request.name!r} cannot be used as a directory name; specify --folder"
        )
    check_node_address(request.host, request.peer_port if request.host else 0, "--host")


def _resolve_participant(genesis: Genesis, name_or_id: str) -> int:
    """Return a founder's id, or the given number, which may be that of an admitted bank."""
    banks = Banks.of(genesis)
    if (bank := banks.find(name_or_id)) is not None:
        return bank.id
    if name_or_id.isascii() and name_or_id.isdecimal() and 0 < int(name_or_id) < 2**32:
        return int(name_or_id)
    raise OperationalError(
        f"genesis lists no participant {name_or_id!r}; use --participant with the number of an "
        f"admitted bank, or with one of: {banks.describe()}"
    )
