"""The `tallystick node invite`, `prepare`, `add-peer` and `host-bank` commands."""

from pathlib import Path
from shlex import quote
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Config, Json, VoteKey, load_node_settings
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.common.errors import OperationalError, format_error
from tallystick.deploy.onboarding.node_descriptors import (
    compute_node_fingerprint,
    read_peer,
)
from tallystick.network.wire.genesis import genesis_hash
from tallystick.wallet.errors import BadFile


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
    from tallystick.deploy.onboarding.invitation_writer import write_invitation

    settings = load_node_settings(config)
    try:
        invitation = write_invitation(settings, host, out)
    except (OSError, ValueError, OperationalError, BadFile) as error:
        fail(format_error(error))
    invitation_fingerprint = invitation.fingerprint
    document = {
        "file": str(out),
        "peers": len(invitation.peers),
        "fingerprint": invitation_fingerprint,
    }
    message = f"Send {out} to the new bank. It lists {len(invitation.peers)} nodes"
    print_result(
        as_json,
        document,
        message,
        "Read this fingerprint to them by phone; their command must print the same: "
        f"{invitation_fingerprint}",
    )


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
    from tallystick.deploy.onboarding.invited_node import NodeRequest, accept_invitation

    request = NodeRequest(id_, name, host, participant, peer_port, api_port, folder, vote_key)
    new_node, parsed_invitation = accept_invitation(invitation, request)
    fingerprint = compute_node_fingerprint(new_node.descriptor)
    document = {
        "config": str(new_node.config),
        "card": str(new_node.descriptor_file),
        "fingerprint": fingerprint,
        "genesis_hash": genesis_hash(new_node.genesis).hex(),
        "invitation": parsed_invitation.fingerprint,
        "joining": new_node.descriptor.joining,
    }
    group = "node" if request.is_validator else "observer"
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
    from tallystick.deploy.onboarding.hosted_bank import read_hosted_bank
    from tallystick.deploy.onboarding.token_issuers import add_hosted_bank, remove_hosted_bank

    settings = load_node_settings(config)
    try:
        bank, genesis = read_hosted_bank(settings, descriptor, bank_id)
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
