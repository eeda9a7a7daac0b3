"""The `tallystick node invite`, `prepare`, `add-peer` and `host-bank` commands."""

from pathlib import Path
from shlex import quote
from typing import Annotated

import msgspec
import typer

from tallystick.cli.operator_support.options import Config, Json, VoteKey, load_node_settings
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError, format_error
from tallystick.deploy.onboarding.node_descriptors import (
    NO_JWKS,
    Card,
    Invitation,
    check_node_address,
    check_node_descriptor,
    compute_node_fingerprint,
    encode_json_file,
    read_invitation,
    read_peer,
)
from tallystick.network.handshake import OBSERVER_ID_MIN
from tallystick.network.transport.tls import extract_certificates, spki_hash
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.node.config import NodeConfig
from tallystick.server.auth.jwks import load_jwks
from tallystick.server.config import decode_text
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.descriptor_file import read_bank_descriptor, read_descriptor
from tallystick.wallet.transport.network_file import load_genesis

UNREACHABLE_HOSTS = ("0.0.0.0", "::", "localhost")  # noqa: S104  # refused, not listened on


def invite(
    config: Config,
    out: Annotated[Path, typer.Option("--out", help="Invitation file to write.")],
    host: Annotated[
        str,
        typer.Option(
            help="Address at which the new node can reach this one (default: advertised_host, or else peer_host)."
        ),
    ] = "",
    as_json: Json = False,
) -> None:
    """Write an invitation for a new node, with the genesis document, the identity provider's public
    keys and all peers. It contains no secrets.
    """
    settings = load_node_settings(config)
    host = host or settings.advertised_host or settings.peer_host
    if settings.role == "member" and host in UNREACHABLE_HOSTS:
        fail(
            f"{settings.name} listens on {host}; use --host to give the address at which other "
            "nodes can reach it"
        )
    try:
        nodes = _list_nodes(settings, host)
        founders = load_genesis(settings.genesis).members
        founding_keys = {int(member.id): member.tls_key_hash for member in founders}
        descriptors = []
        for node_id, name, certificate, node_host, port in nodes:
            is_validator, key_hash = node_id < OBSERVER_ID_MIN, spki_hash(certificate.encode())
            descriptor = Card(
                id=node_id,
                name=name,
                certificate=certificate,
                host=node_host if is_validator else "",
                port=port if is_validator else 0,
                reuses_id=founding_keys.get(node_id, key_hash) != key_hash,
            )
            check_node_descriptor(descriptor, f"{settings.source}: {name}")
            descriptors.append(descriptor)
        jwks = NO_JWKS
        if settings.jwks is not None:
            jwks = msgspec.Raw(settings.jwks.read_bytes())
            load_jwks(bytes(jwks))  # rejects private keys
        genesis = msgspec.Raw(settings.genesis.read_bytes())
        invitation = Invitation(
            genesis=genesis, peers=tuple(descriptors), jwks=jwks, confidential=settings.confidential
        )
        invitation.parse_genesis()  # raises if it is invalid
        write_output(out, encode_json_file(invitation))
    except (OSError, ValueError, OperationalError, BadFile) as error:
        fail(format_error(error))
    invitation_fingerprint = invitation.fingerprint
    document = {"file": str(out), "peers": len(descriptors), "fingerprint": invitation_fingerprint}
    message = f"Send {out} to the new bank. It lists {len(descriptors)} nodes"
    print_result(
        as_json,
        document,
        message,
        "Read this fingerprint to them by phone; their command must print the same: "
        f"{invitation_fingerprint}",
    )


def _list_nodes(settings: NodeConfig, host: str) -> list[tuple[int, str, str, str, int]]:
    """Return the id, name, certificate, host and port of this node and of its current peers.

    A validator whose address this node has not approved is left out. It introduces itself.
    """
    from tallystick.node.preflight import load_active_peers

    certificate = _read_certificates(settings.peer_certificate or settings.tls_certificate)
    port = settings.advertised_peer_port or settings.peer_port
    nodes = [(settings.id, settings.name, certificate, host, port)]
    for peer in load_active_peers(settings):
        if peer.certificate_error:
            raise OperationalError(peer.certificate_error)
        if peer.host or not peer.has_descriptor:
            certificate = extract_certificates(peer.certificate_pem.encode()).decode()
            nodes.append((peer.node, peer.name, certificate, peer.host, peer.port))
    return nodes


def prepare(
    invitation: Annotated[
        Path, typer.Argument(help="The file written by `tallystick node invite`.")
    ],
    id_: Annotated[
        int,
        typer.Option(
            "--id",
            min=0,
            max=65_535,
            help="The node's id, agreed with the governor. Observer ids start at 1000.",
        ),
    ],
    name: Annotated[str, typer.Option(help="Display name of the node.")],
    host: Annotated[
        str,
        typer.Option(
            help="Address at which other banks' nodes can reach this one. Not needed for an observer."
        ),
    ] = "",
    participant: Annotated[
        str,
        typer.Option(
            help="Name or number of the node's bank (default: the node's name). For a bank that was "
            "admitted later, give its number."
        ),
    ] = "",
    peer_port: Annotated[int, typer.Option(min=1, max=65_535, help="Port for other nodes.")] = 7600,
    api_port: Annotated[int, typer.Option(min=1, max=65_535, help="Port for API clients.")] = 7601,
    folder: Annotated[
        Path | None,
        typer.Option(
            help="Put all files here instead of in /etc/tallystick/NAME and /var/lib/tallystick/NAME."
        ),
    ] = None,
    vote_key: VoteKey = "",
    as_json: Json = False,
) -> None:
    """Create a new node's keys and configuration from an invitation. The command also writes a node
    descriptor to send to the other banks and the network's governor.
    """
    from tallystick.deploy.onboarding.node_setup import (
        CONFIG_ROOT,
        DATA_ROOT,
        NewNodeSettings,
        prepare_node,
    )

    is_validator = id_ < OBSERVER_ID_MIN
    _check_node_options(is_validator, host, vote_key, name, folder)
    check_node_address(host, peer_port if host else 0, "--host")
    parsed_invitation = read_invitation(invitation)
    bank_id = 0
    if is_validator:
        bank_id = _resolve_participant(parsed_invitation.parse_genesis(), participant or name)
    node_settings = NewNodeSettings(
        id=id_,
        name=name,
        participant=bank_id,
        host=host if is_validator else "",
        peer_port=peer_port,
        api_port=api_port,
        configuration=folder.resolve() if folder else CONFIG_ROOT / name,
        data=folder.resolve() / "node" if folder else DATA_ROOT / name,
        vote_key_uri=vote_key,
    )
    new_node = prepare_node(parsed_invitation, node_settings)
    fingerprint = compute_node_fingerprint(new_node.descriptor)
    document = {
        "config": str(new_node.config),
        "card": str(new_node.descriptor_file),
        "fingerprint": fingerprint,
        "genesis_hash": genesis_hash(new_node.genesis).hex(),
        "invitation": parsed_invitation.fingerprint,
        "joining": new_node.descriptor.joining,
    }
    group = "node" if is_validator else "observer"
    lines = [
        f"{new_node.config} is ready.",
        (
            f"Send {new_node.descriptor_file} to every other bank, and read this fingerprint to them by "
            f"phone: {fingerprint}"
        ),
        (
            "Ask the inviting bank to read out the invitation's fingerprint. It must be: "
            f"{parsed_invitation.fingerprint}"
        ),
        f"Then: tallystick {group} install --config {quote(str(new_node.config))}",
    ]
    print_result(as_json, document, *lines)


def _check_node_options(
    is_validator: bool, host: str, vote_key: str, name: str, folder: Path | None
) -> None:
    """Exit with an error if the options of `prepare` do not fit together."""
    if is_validator and not host:
        fail("a validator requires --host: the address at which other banks' nodes can reach it")
    if vote_key and not is_validator:
        fail("an observer has no vote key; omit --vote-key")
    if folder is None and "/" in name:
        fail(f"{name!r} cannot be used as a directory name; specify --folder")


def add_peer(
    card: Annotated[
        Path, typer.Argument(help="The other party's descriptor, or its node's card.json.")
    ],
    config: Config,
    as_json: Json = False,
) -> None:
    """Add another bank's node as a peer. A running node applies the change immediately."""
    from tallystick.deploy.onboarding.add_peer import add_peer as add_peer_to_config
    from tallystick.deploy.onboarding.add_peer import reload_node

    settings = load_node_settings(config)
    try:
        peer, fingerprint = read_peer(card, settings.genesis)
        is_new = add_peer_to_config(settings, peer)
    except (OSError, ValueError, OperationalError, BadFile) as error:
        fail(format_error(error))
    if is_new:
        message = (
            f"Added {peer.name} ({peer.id}) as a peer of {settings.name}. Ask that bank to read "
            f"out its fingerprint. It must be: {fingerprint}"
        )
    else:
        message = f"{peer.name} ({peer.id}) is already a peer of {settings.name}"
    document = {"peer": peer.id, "added": is_new, "fingerprint": fingerprint}
    print_result(as_json, document, message)
    reload_node(settings)


def host_bank(
    descriptor: Annotated[Path, typer.Argument(help="The bank's descriptor.")],
    bank_id: Annotated[
        int, typer.Option(help="The bank's number, as confirmed by the governor or `bank list`.")
    ],
    config: Config,
    as_json: Json = False,
    fallback: Annotated[
        bool,
        typer.Option(
            "--fallback", help="The bank uses this validator while its usual one is down."
        ),
    ] = False,
    withdraw: Annotated[
        bool, typer.Option("--withdraw", help="Stop accepting the bank's tokens.")
    ] = False,
) -> None:
    """Let another bank use this validator. The node accepts access tokens issued by the hosted
    bank, but only for that bank's own accounts.
    """
    from tallystick.deploy.onboarding.token_issuers import add_hosted_bank, remove_hosted_bank

    settings = load_node_settings(config)
    if settings.role != "member":
        fail(f"{settings.name} is an observer, and only a validator accepts transactions")
    try:
        genesis = load_genesis(settings.genesis)
        bank = read_descriptor(descriptor)
        if bank.entry not in genesis.participants:  # otherwise the founder's root keys signed it
            bank = read_bank_descriptor(descriptor, genesis)
            if (founder := Banks.of(genesis).get(bank.participant)) is not None:
                fail(f"{descriptor} claims the number of {founder.name}")
        if bank.participant != bank_id:
            fail(f"{descriptor} is for bank number {bank.participant}, not {bank_id}")
        if withdraw:
            document = {"bank": bank_id, "removed": remove_hosted_bank(settings, bank_id)}
            print_result(as_json, document, f"{settings.name} no longer hosts {bank.name}.")
            return
        is_new = add_hosted_bank(settings, bank, fallback)
    except (OSError, ValueError, OperationalError, BadFile) as error:
        fail(format_error(error))
    if settings.issuers:
        next_step = "A running node applies the change by itself."
    else:
        next_step = "To apply the change, restart the node."
    print_result(
        as_json,
        {"bank": bank_id, "added": is_new, "fingerprint": bank.fingerprint},
        f"{settings.name} accepts the tokens of {bank.name} ({bank_id}). Ask that bank to read out "
        f"its fingerprint. It must be: {bank.fingerprint}",
        f"Read the network's genesis hash to that bank: {genesis_hash(genesis).hex()}",
        next_step,
    )


def _read_certificates(path: Path) -> str:
    """Return only the certificates in a PEM file, which may also contain the private key."""
    try:
        return extract_certificates(decode_text(path.read_bytes()).encode()).decode()
    except ValueError:
        raise OperationalError(f"{path} does not contain a PEM certificate") from None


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
