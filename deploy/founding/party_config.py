"""Completes a party's folder once the genesis document is known: its tokens, and the configuration
of its node, its books service and its wallet commands.
"""

import json
import shutil
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick.common.address import HostPort, format_url_host
from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError, require_present
from tallystick.common.path_checks import path_exists
from tallystick.common.text_decoding import decode_text
from tallystick.deploy.credentials.tokens import issue_token, load_issuer
from tallystick.deploy.directory.local_copies import record_first_governor
from tallystick.deploy.founding.assembly import Founding
from tallystick.deploy.founding.charter import JOINT_GOVERNOR_NAME, Party
from tallystick.deploy.founding.exchange import (
    NETWORK_FILE,
    OPERATORS_FILE,
    read_document,
    write_document,
    write_json,
)
from tallystick.deploy.founding.party_folder import LOOPBACK, PartyFolder
from tallystick.deploy.local_network.network_init import OPERATOR, PROMETHEUS, TOKEN_DAYS
from tallystick.deploy.onboarding.node_descriptors import Invitation, build_node_descriptor
from tallystick.deploy.onboarding.node_setup import (
    quote_toml,
    select_listen_address,
    select_local_host,
    write_node_files,
)
from tallystick.deploy.onboarding.token_issuers import (
    ISSUERS_FILE,
    SUPERVISOR_SCOPES,
    render_issuer_tables,
)
from tallystick.deploy.settings_edits import apply_edits
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.party_descriptor import PartyDescriptor
from tallystick.node.storage.folder_lock import has_node_data
from tallystick.server.auth.tokens import BANK_SCOPES, Scope
from tallystick.services.books.app.bootstrap import NAME as BOOKS
from tallystick.services.books.app.bootstrap import BooksPlan, create_books_folder
from tallystick.services.runtime.books_config import UNLISTED_BOOKS

LAUNCH_TOKENS: Final = (OPERATOR, PROMETHEUS, JOINT_GOVERNOR_NAME, BOOKS)
"""The tokens that a party may get at launch, besides the one in its own name."""
_FOUNDING_FILE: Final = "founding.json"
_BOOKS_CERTIFICATE: Final = "books/keys/tls.crt"

Endpoint = Mapping[str, object]
"""An entry of network.json."""


def is_joining(party: PartyFolder) -> bool:
    """Return whether the party is no founder, and has not finished its launch."""
    return not path_exists(party.launch_marker) and read_own_founding(party) is None


def read_own_founding(folder: PartyFolder) -> Founding | None:
    """Return the founding that the party took part in, or None if it joined later."""
    path = folder.path / _FOUNDING_FILE
    return read_document(path, Founding, "the record of a founding") if path_exists(path) else None


def read_charter_time_zone(folder: PartyFolder) -> str:
    """Return the charter's time zone, or "" if it has none or the party joined later."""
    founding = read_own_founding(folder)
    return founding.charter.time_zone if founding else ""


def configure_founder(folder: PartyFolder, founding: Founding, now_ms: int) -> None:
    """Write a founder's files. `founding` must have every party's countersignature."""
    charter = founding.charter
    own_party = charter.get_party(folder.name)
    if has_node_data(folder.node_config.with_name("data")):
        raise OperationalError(
            f"{folder.path / NETWORK_FILE} is missing, but the node has already run; restore that "
            "file, because configuring the party again would discard later changes"
        )
    hosted_banks = [
        founding.get_descriptor(party.name)
        for party in charter.parties
        if own_party in charter.list_hosting_parties(party)
    ]
    hosts = _list_endpoints(founding, charter.list_hosting_parties(own_party))
    if charter.confidential and own_party.has_validator:
        operators = [party for party in charter.parties if party.has_validator]
        write_operators_file(folder, charter.name, _list_endpoints(founding, operators))
    write_document(folder.path / _FOUNDING_FILE, founding)
    invitation = founding.build_invitation()
    genesis = invitation.parse_genesis()
    governor = account_id(chain_of(genesis_hash(genesis)), genesis.governor, 0)
    record_first_governor(folder.path, governor)
    configure_party(folder, invitation, hosts, hosted_banks, now_ms)


def write_operators_file(folder: PartyFolder, network: str, endpoints: Sequence[Endpoint]) -> None:
    document = {"name": network, "genesis": "genesis.json", "confidential": True}
    write_json(folder.path / OPERATORS_FILE, document | {"endpoints": endpoints})


def _list_endpoints(founding: Founding, validators: Sequence[Party]) -> list[Endpoint]:
    endpoints = []
    for party in validators:
        descriptor = founding.get_descriptor(party.name)
        node = require_present(descriptor.node, "a validator has no node")
        endpoints.append(_build_endpoint(descriptor, node.host, node.api_port))
    return endpoints


def configure_party(
    folder: PartyFolder,
    invitation: Invitation,
    hosts: Sequence[Endpoint],
    guests: Sequence[PartyDescriptor],
    now_ms: int,
) -> None:
    """Write a party's files.

    `hosts` are the validators that a bank without its own uses. `guests` are the banks that use
    this party's validator.
    """
    genesis = invitation.parse_genesis()
    descriptor = folder.read_descriptor()
    chain = chain_of(genesis_hash(genesis))
    write_output(folder.path / "genesis.json", bytes(invitation.genesis))
    _write_tokens(folder, descriptor, invitation, now_ms)
    own_nodes = []
    books = []
    if (node := descriptor.node) is not None:
        settings = folder.build_node_settings(node.id, descriptor.participant, node.host)
        issuers = render_issuer_tables(descriptor, is_own=True)
        issuers += "".join(render_issuer_tables(guest, is_own=False) for guest in guests)
        write_output(settings.configuration / ISSUERS_FILE, issuers.encode())
        write_node_files(invitation, settings, genesis, build_node_descriptor(descriptor))
        endpoint = _build_endpoint(descriptor, folder.settings.host or LOOPBACK, settings.api_port)
        endpoint = localize_endpoint(endpoint)
        own_nodes = [endpoint if hosts else {**endpoint, "certificate": "node/tls.crt"}]
        books = [_create_books(folder, descriptor, invitation.time_zone, is_observing=bool(hosts))]
    banks = {entry.id: entry.name for entry in Banks.of(genesis)}
    if descriptor.participant:
        banks[descriptor.participant] = descriptor.name
    document: dict[str, object] = {
        "name": genesis.name,
        "genesis": "genesis.json",
        "chain": chain,
        "endpoints": hosts or own_nodes,
        "books": books,
        "participants": [
            {"id": bank_id, "name": name, "root_account": account_id(chain, bank_id, 0).hex()}
            for bank_id, name in banks.items()
        ],
    }
    if invitation.confidential:
        document["confidential"] = True
        if descriptor.node is None:
            document["book_shards"] = [
                _create_books(folder, descriptor, invitation.time_zone, is_observing=False)
            ]
    if hosts and own_nodes:  # only the books service has a token that an observer accepts
        books_document = document | {"genesis": "../genesis.json", "observers": own_nodes}
        write_json(folder.path / "books" / NETWORK_FILE, books_document)
    write_json(folder.path / NETWORK_FILE, document)


def set_books_listed(folder: PartyFolder, *, is_listed: bool) -> None:
    """Put a party's own books service into its network.json, or remove it unless it is running."""
    path, unlisted_path = folder.path / NETWORK_FILE, folder.path / "books" / UNLISTED_BOOKS
    if is_listed and not path_exists(unlisted_path):
        return
    document = json.loads(decode_text(path.read_bytes()))
    section = "books" if path_exists(folder.node_config) else "book_shards"
    entries = document.setdefault(section, [])
    own_entry = next((e for e in entries if e.get("certificate") == _BOOKS_CERTIFICATE), None)
    if is_listed and own_entry is None:
        address = HostPort(folder.settings.host or LOOPBACK, folder.settings.books_port)
        entry = json.loads(unlisted_path.read_bytes()) | {"url": f"https://{address}"}
        entry.pop("public_url", None)  # the party may have moved since
        entries.append(localize_endpoint(entry))
    elif not is_listed and own_entry is not None:
        address = HostPort.parse(own_entry["url"].removeprefix("https://"))
        with suppress(OSError), socket.create_connection((address.host, address.port), 5):
            raise OperationalError(f"the books service is running at {address}; stop it first")
        write_json(unlisted_path, own_entry)
        entries.remove(own_entry)
    write_json(path, document)
    if is_listed:
        unlisted_path.unlink()


def _build_endpoint(descriptor: PartyDescriptor, host: str, port: int) -> Endpoint:
    card = build_node_descriptor(descriptor)
    url = f"https://{format_url_host(host)}:{port}"
    return {"node": card.id, "name": card.name, "url": url, "tls_key_hash": card.key_hash}


def localize_endpoint(endpoint: Endpoint) -> Endpoint:
    """Return the entry of one of the party's own servers, with a `url` that works behind NAT."""
    public = HostPort.parse(str(endpoint["url"]).removeprefix("https://"))
    local = HostPort(select_local_host(public.host), public.port)
    if local == public:
        return endpoint
    return {**endpoint, "url": f"https://{local}", "public_url": endpoint["url"]}


def _write_tokens(
    folder: PartyFolder, descriptor: PartyDescriptor, invitation: Invitation, now_ms: int
) -> None:
    genesis = invitation.parse_genesis()
    # An operator uses only its own validator, so it needs proofs instead of f+1 signatures.
    is_operator = invitation.confidential and descriptor.validator is not None
    proof_scopes = frozenset({Scope.READ_ALL} if is_operator else ())
    scopes = BANK_SCOPES | proof_scopes
    grants: dict[str, tuple[frozenset[Scope], ParticipantId | None]] = {}
    if descriptor.participant:
        grants[descriptor.name] = scopes, descriptor.participant
    else:
        grants[descriptor.name] = SUPERVISOR_SCOPES, None
    if descriptor.node is not None:
        # The scheme's operator supervises every bank.
        governs = descriptor.participant == genesis.governor or descriptor.governor_key is not None
        read_scopes = frozenset({Scope.READ_ALL}) if governs else proof_scopes
        grants[OPERATOR] = read_scopes | {Scope.OPERATE}, None
        grants[BOOKS] = frozenset({Scope.READ_ALL}), None
        if descriptor.participant and descriptor.validator is None:
            # The gateway also reads banks' keys with it, from a host that ignores read:all.
            grants[BOOKS] = frozenset({Scope.READ_ALL, Scope.READ_OWN}), descriptor.participant
    elif invitation.confidential:
        grants[BOOKS] = frozenset({Scope.READ_OWN}), descriptor.participant
    if BOOKS in grants:
        grants[PROMETHEUS] = frozenset({Scope.READ_METRICS}), None
    if descriptor.validator is not None and descriptor.governor_key is not None:
        grants[JOINT_GOVERNOR_NAME] = scopes, genesis.governor
    tokens_dir = folder.path / "tokens"
    key = load_issuer(tokens_dir)
    chain = chain_of(genesis_hash(genesis))
    expires_s = now_ms // 1000 + TOKEN_DAYS * 86_400
    for name, (granted_scopes, bank) in grants.items():
        token = issue_token(key, chain, name, granted_scopes, bank, expires_s)
        write_output(tokens_dir / f"{name}.jwt", token.encode(), private=True)


def _create_books(
    folder: PartyFolder, descriptor: PartyDescriptor, time_zone: str, *, is_observing: bool
) -> Endpoint:
    """Create the folder of a books service that follows the party's own node, or else its feed."""
    follows_feed = descriptor.node is None
    books_dir = folder.path / "books"
    tokens_dir = folder.path / "tokens"
    shutil.rmtree(books_dir / "keys", ignore_errors=True)  # left by an interrupted run
    host = folder.settings.host or LOOPBACK
    plan = BooksPlan(
        books_dir,
        (books_dir if is_observing else folder.path) / NETWORK_FILE,
        tokens_dir / f"{BOOKS}.jwt",
        tokens_dir / "jwks.json",
        folder.settings.books_port,
        host,
        banks=(descriptor.participant,) if follows_feed else (),
        follows_feed=follows_feed,
        owner_bank=0 if follows_feed else descriptor.participant,
    )
    endpoint = create_books_folder(plan)
    write_output(books_dir / ISSUERS_FILE, render_issuer_tables(descriptor, is_own=True).encode())
    _extend_books_config(books_dir / "books.toml", [] if follows_feed else [descriptor.name], host)
    if time_zone:
        config = books_dir / "books.toml"
        write_output(
            config, apply_edits(config.read_text("utf-8"), {"time_zone": time_zone}).encode()
        )
    return {**localize_endpoint(endpoint), "certificate": _BOOKS_CERTIFICATE}


def _extend_books_config(path: Path, node_names: Sequence[str], host: str) -> None:
    text = path.read_text("utf-8").replace(
        f"api_host = {quote_toml(host)}", f"api_host = {quote_toml(select_listen_address(host))}"
    )
    text += f"issuers = {quote_toml(ISSUERS_FILE)}\nfollow = [{', '.join(map(quote_toml, node_names))}]\n"
    write_output(path, text.encode())
