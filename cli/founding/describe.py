"""The command `tallystick network describe`, for founders and for parties that join later."""

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from msgspec.structs import replace

from tallystick.cli.founding.options import Folder, ask_password, exit_on_error
from tallystick.cli.operator_support.options import Json, VoteKey
from tallystick.cli.operator_support.output import print_result
from tallystick.common.atomic_files import check_writable
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.founding.exchange import has_format, write_document
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.party_descriptor import PartyDescriptor

if TYPE_CHECKING:
    from tallystick.deploy.founding.charter import Party
    from tallystick.deploy.founding.later_party import RunningNetwork
    from tallystick.deploy.founding.party_folder import DescriptorOptions, PartyFolder

Source = Annotated[
    Path,
    typer.Argument(help="The charter. To join a running network, its invitation or network file."),
]
Host = Annotated[
    str, typer.Option(help="Address at which others reach your node. Required for a validator.")
]
Keystores = Annotated[
    list[str] | None,
    typer.Option(
        "--keystore",
        metavar="KEY",
        help="An existing root key: a keystore, a pkcs11: URI or command:. May be repeated. By "
        "default, a keystore is generated.",
    ),
]
Threshold = Annotated[
    int, typer.Option(min=0, help="Root keys that must sign a transaction (0: a majority).")
]
GovernorKeystore = Annotated[
    str, typer.Option(metavar="KEY", help="Like --keystore, for a shared governor account.")
]
NewPasswordFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="File with the password or PIN of your account keys. Without it, a generated keystore "
        "gets a random password, which is stored next to it.",
    ),
]
IdentityProvider = Annotated[
    str, typer.Option(metavar="URL", help="OpenID Connect provider of your applications and staff.")
]
BankId = Annotated[
    int,
    typer.Option(min=0, max=2**32 - 1, help="If joining later: your bank id, from the governor."),
]
JoiningNodeId = Annotated[
    int | None,
    typer.Option(min=0, max=65_535, help="If joining later: your node id (observers: from 1000)."),
]
Via = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE", help="If joining later without a validator: your host's network.json."
    ),
]
Out = Annotated[Path | None, typer.Option(help="Descriptor to write (default: next to SOURCE).")]


@dataclass(frozen=True, slots=True)
class _DescriptorContext:
    """The charter or running network that a descriptor is made for."""

    party: "Party"
    digest: bytes
    network: "RunningNetwork | None"
    summary: list[str]


def describe(
    source: Source,
    name: Annotated[str, typer.Option("--as", metavar="NAME", help="Your institution's name.")],
    folder: Folder,
    host: Host = "",
    peer_port: Annotated[int, typer.Option(min=1, max=65_535, help="Port for other nodes.")] = 7600,
    api_port: Annotated[int, typer.Option(min=1, max=65_535, help="Port for API clients.")] = 7601,
    books_port: Annotated[int, typer.Option(min=1, max=65_535, help="Books service port.")] = 7602,
    keystores: Keystores = None,
    threshold: Threshold = 0,
    governor_keystore: GovernorKeystore = "",
    password_file: NewPasswordFile = None,
    vote_key: VoteKey = "",
    identity_provider: IdentityProvider = "",
    bank_id: BankId = 0,
    node_id: JoiningNodeId = None,
    via: Via = None,
    out: Out = None,
    as_json: Json = False,
) -> None:
    """Create your institution's keys in a new folder, and write its signed descriptor.

    The descriptor contains no secrets. For a new network, send the descriptor to the other
    founders. To join a running network, send the descriptor to its governor and node operators.
    """
    from tallystick.deploy.founding.party_folder import (
        DescriptorOptions,
        PartyFolder,
        PartySettings,
    )

    settings = PartySettings(
        version=1,
        host=host,
        peer_port=peer_port,
        api_port=api_port,
        books_port=books_port,
        keystores=tuple(keystores or ()),
        governor_keystore=governor_keystore,
        working_directory=str(Path.cwd()),
        vote_key_uri=vote_key,
    )
    party = PartyFolder(folder.resolve(), name, settings, password_file, ask_password)
    with exit_on_error():
        basis = _read_charter_or_network(source, name, bank_id, node_id, via)
        exchange = source if source.is_dir() else source.parent
        out = out or exchange / f"{name}.descriptor.json"
        _check_options(party, basis, exchange)
        options = DescriptorOptions(basis.party, basis.digest, threshold, identity_provider)
        descriptor = _create_party_and_descriptor(party, options, basis.network, out)
    document = {"file": str(out), "folder": str(party.path), "fingerprint": descriptor.fingerprint}
    recipients = "every party" if basis.network is None else "the governor and every member"
    print_result(
        as_json,
        document,
        *basis.summary,
        f"Your keys are in {party.path}. Keep that folder private.",
        f"Send {out} to {recipients}. Its fingerprint is: {descriptor.fingerprint}",
    )


def _read_charter_or_network(
    source: Path, name: str, bank_id: int, node_id: int | None, via: Path | None
) -> _DescriptorContext:
    """Read what a new descriptor refers to: a charter, or a network that is already running."""
    from tallystick.deploy.founding.assembly import read_charter
    from tallystick.deploy.founding.later_party import build_joining_party, read_running_network
    from tallystick.deploy.founding.summary import describe_charter

    if source.is_dir():
        is_founding = not (source / "network.json").exists()
    else:
        is_founding = has_format(source, "charter")
    if is_founding:
        if bank_id or node_id is not None or via is not None:
            raise OperationalError("the charter assigns ids; omit --bank-id, --node-id and --via")
        charter = read_charter(source, unix_ms())
        return _DescriptorContext(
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
    return _DescriptorContext(
        party, digest, network, [f"Ask a member to read out {value_to_confirm}"]
    )


def _check_options(folder: "PartyFolder", basis: _DescriptorContext, exchange: Path) -> None:
    """Raise `OperationalError` if the options of `describe` do not fit the party's roles."""
    from tallystick.cli.onboarding.commands import UNREACHABLE_HOSTS
    from tallystick.deploy.onboarding.node_descriptors import check_node_address
    from tallystick.deploy.onboarding.node_setup import validate_new_node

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
    folder: "PartyFolder", options: "DescriptorOptions", network: "RunningNetwork | None", out: Path
) -> PartyDescriptor:

    from tallystick.deploy.founding.party_config import configure_party
    from tallystick.deploy.founding.party_folder import create_party
    from tallystick.deploy.onboarding.node_descriptors import NO_JWKS
    from tallystick.deploy.onboarding.node_setup import guard_new_folders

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
