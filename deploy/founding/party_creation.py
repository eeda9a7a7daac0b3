"""Creates a party's folder and its descriptor, for a charter or for a running network."""

from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from tallystick.common.atomic_files import check_writable
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.founding.assembly import read_charter
from tallystick.deploy.founding.charter import Party
from tallystick.deploy.founding.exchange import has_format, write_document
from tallystick.deploy.founding.later_party import (
    RunningNetwork,
    build_joining_party,
    read_running_network,
)
from tallystick.deploy.founding.party_config import configure_party
from tallystick.deploy.founding.party_folder import DescriptorOptions, PartyFolder, create_party
from tallystick.deploy.founding.summary import describe_charter
from tallystick.deploy.onboarding.node_descriptors import (
    NO_JWKS,
    UNREACHABLE_HOSTS,
    check_node_address,
)
from tallystick.deploy.onboarding.node_setup import guard_new_folders, validate_new_node
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.party_descriptor import PartyDescriptor


@dataclass(frozen=True, slots=True)
class DescriptorRequest:
    """The options of `network describe` that the party's settings do not keep."""

    threshold: int = 0
    """0 means a majority of the root keys."""
    identity_provider: str = ""
    bank_id: int = 0
    """This field and the next two are only for a party that joins later."""
    node_id: int | None = None
    via: Path | None = None
    out: Path | None = None


@dataclass(frozen=True, slots=True)
class DescriptorBasis:
    """The charter or running network that a descriptor is made for."""

    party: Party
    digest: bytes
    network: RunningNetwork | None
    summary: list[str]


def describe_party(
    folder: PartyFolder, source: Path, request: DescriptorRequest
) -> tuple[PartyDescriptor, Path, DescriptorBasis]:
    """Create the party's keys, and return its signed descriptor with its file and its basis.

    `source` is a charter, or the invitation or network file of a running network.
    """
    basis = _read_charter_or_network(
        source, folder.name, request.bank_id, request.node_id, request.via
    )
    exchange = source if source.is_dir() else source.parent
    out = request.out or exchange / f"{folder.name}.descriptor.json"
    _check_options(folder, basis, exchange)
    options = DescriptorOptions(
        basis.party, basis.digest, request.threshold, request.identity_provider
    )
    return _create_party_and_descriptor(folder, options, basis.network, out), out, basis


def _read_charter_or_network(
    source: Path, name: str, bank_id: int, node_id: int | None, via: Path | None
) -> DescriptorBasis:
    """Read what a new descriptor refers to: a charter, or a network that is already running."""
    if source.is_dir():
        is_founding = not (source / "network.json").exists()
    else:
        is_founding = has_format(source, "charter")
    if is_founding:
        if bank_id or node_id is not None or via is not None:
            raise OperationalError("the charter assigns ids; omit --bank-id, --node-id and --via")
        charter = read_charter(source, unix_ms())
        return DescriptorBasis(
            charter.get_party(name), charter.digest, None, [*describe_charter(charter)]
        )
    network = read_running_network(source, via)
    digest = genesis_hash(network.genesis)
    value_to_confirm = (
        f"the invitation's fingerprint. It must be: {network.invitation.fingerprint}"
        if network.invitation.peers
        else f"the network's genesis hash. It must be: {digest.hex()}"
    )
    party = build_joining_party(network, name, bank_id, node_id)
    return DescriptorBasis(party, digest, network, [f"Ask a member to read out {value_to_confirm}"])


def _check_options(folder: PartyFolder, basis: DescriptorBasis, exchange: Path) -> None:
    """Raise `OperationalError` if the options of `describe` do not fit the party's roles."""
    party = basis.party
    settings = folder.settings
    if party.has_validator and settings.host in ("", *UNREACHABLE_HOSTS):
        raise OperationalError(
            "a validator requires --host: the address at which other banks' nodes can reach it"
        )
    check_node_address(settings.host, settings.peer_port if settings.host else 0, "--host")
    if len({settings.peer_port, settings.api_port, settings.books_port}) < 3:
        raise OperationalError("--peer-port, --api-port and --books-port must all differ")
    if settings.vote_key_uri and not party.has_validator:
        raise OperationalError(f"{party.name} runs no validator; omit --vote-key")
    if settings.governor_keystore and not party.holds_governor_key:
        raise OperationalError(f"{party.name} holds no key of a joint governor; omit that option")
    if basis.network is None and _is_inside_exchange_folder(folder.path, exchange):
        raise OperationalError(f"{folder.path} is in the exchange folder, which others can read")
    if basis.network is not None and party.node is not None:
        node = folder.build_node_settings(party.node, party.participant, settings.host)
        validate_new_node(basis.network.genesis, basis.network.invitation, node)


def _is_inside_exchange_folder(folder: Path, exchange: Path) -> bool:
    """A charter that was saved to the working directory does not make that directory shared."""
    return folder.is_relative_to(exchange.resolve()) and exchange.resolve() != Path.cwd()


def _create_party_and_descriptor(
    folder: PartyFolder, options: DescriptorOptions, network: RunningNetwork | None, out: Path
) -> PartyDescriptor:
    with guard_new_folders(folder.path):
        if out.exists():
            raise OperationalError(f"{out} already exists; delete it to replace that descriptor")
        check_writable(out)
        descriptor = create_party(folder, options)
        if network is not None:
            invitation = replace(network.invitation, jwks=NO_JWKS)  # the inviter's token keys
            configure_party(folder, invitation, network.hosts, (), unix_ms())
        write_document(out, descriptor)
    return descriptor
