"""Finds problems that would prevent the next start, without disturbing a running node.

A stopped node is assembled as at startup, but on a copy of its ledger, so that nothing is modified.
This module chooses the checks and their order. The checks themselves are in `node.preflight` and
`node.composition`.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial

from prometheus_client import CollectorRegistry

from tallystick.common.errors import OperationalError
from tallystick.network.transport.peer import find_pinned_certificate_error
from tallystick.network.transport.tls import create_client_context
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.node.api.credential_expiry import iter_node_expiries
from tallystick.node.composition import compose_node, compose_observer
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.atomic_swap import find_unfinished_operation
from tallystick.node.node_keys import KeyFiles, open_vote_signer
from tallystick.node.peer_directory import read_learned_peers
from tallystick.node.preflight import (
    check_free_space,
    check_listen_address,
    check_node_id,
    check_writable,
    load_active_peers,
    load_checkpoint_signer,
    load_genesis,
    read_certificate_key_hash,
)
from tallystick.node.runtime.clock import WallClock
from tallystick.node.storage.folder_lock import FolderInUse
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.keyring import has_keyring, read_keyring_header
from tallystick.node.storage.temporary_copy import open_temporary_copy
from tallystick.server.auth.identity_providers import IdentityProviderConfig, load_issuers
from tallystick.server.auth.jwks import load_jwks
from tallystick.server.http.credential_store import CredentialStore


@dataclass(slots=True)
class StartupProblems:
    """The problems that `node check` found, as one message each."""

    startup_errors: list[str] = field(default_factory=list)
    """Problems that would prevent the node from starting."""
    peer_errors: list[str] = field(default_factory=list)
    """Problems that would only prevent a connection to one peer."""
    expiry_warnings: list[str] = field(default_factory=list)
    """Items that have expired or will expire within 90 days. They do not prevent a start."""
    issuer_errors: list[str] = field(default_factory=list)
    """Errors from fetching identity providers' keys. They do not prevent a start."""
    is_running: bool = False
    """True if the data directory is in use, in which case the ledger and addresses were not
    checked.
    """


def check_startup(settings: NodeConfig) -> StartupProblems:
    """Run all applicable checks on a node and return the problems found. The checks are
    independent, so that one failure does not hide another.
    """
    problems = StartupProblems()
    pin_errors = [find_pinned_certificate_error(peer) for peer in load_active_peers(settings)]
    problems.peer_errors = [message for message in pin_errors if message is not None]
    problems.peer_errors += _find_key_mismatches(settings)
    now_s = time.time()
    problems.expiry_warnings = [
        expiry.describe(now_s)
        for expiry in iter_node_expiries(settings)
        if expiry.count_due_warnings(now_s)
    ]
    for check in _iter_file_checks(settings):
        try:
            check()
        except (OperationalError, OSError) as error:
            problems.startup_errors.append(str(error))
    problems.issuer_errors = asyncio.run(_find_issuer_errors(settings))
    addresses = [(settings.peer_host, settings.peer_port), (settings.api_host, settings.api_port)]
    try:
        with open_temporary_copy(settings.data) as data_copy:
            for host, port in addresses:
                try:
                    check_listen_address(host, port)
                except OperationalError as error:
                    problems.startup_errors.append(str(error))
            if not problems.startup_errors:
                _check_node_can_start(replace(settings, data=data_copy))
    except FolderInUse:
        problems.is_running = True
    except OperationalError as error:
        problems.startup_errors.append(str(error))
    return problems


def _find_key_mismatches(settings: NodeConfig) -> Iterator[str]:
    """Yield an error message for each peer whose pinned TLS key differs from the one in the genesis
    document, unless the node has seen that id with another key.
    """
    try:
        genesis_key_hashes = {
            int(member.id): member.tls_key_hash for member in load_genesis(settings).members
        }
    except OperationalError:
        return  # reported by the file checks
    learned_ids = {entry.node for entry in read_learned_peers(settings.data).descriptors}
    for peer in settings.peers:
        pinned_hash = bytes.fromhex(peer.tls_key_hash.removeprefix("0x"))
        is_different = genesis_key_hashes.get(peer.id, pinned_hash) != pinned_hash
        if is_different and peer.id not in learned_ids:
            yield f"the pinned key of peer {peer.id} ({peer.name}) differs from the genesis document"


def _iter_file_checks(settings: NodeConfig) -> Iterator[Callable[[], object]]:
    """Yield a check function for each file that the node needs at startup. Each raises an exception
    on failure.
    """
    yield lambda: _check_node_id(settings)
    yield lambda: read_certificate_key_hash(settings.tls_certificate)
    key_files = KeyFiles.from_config(settings)
    yield lambda: create_client_context(key_files.open_tls_identity(settings), ())
    if settings.vote_key is not None:
        yield lambda: open_vote_signer(settings, key_files)
        yield lambda: load_checkpoint_signer(settings, load_genesis(settings), key_files)
    if settings.guard is not None:
        yield partial(check_writable, settings.guard, "the guard")
    yield partial(check_writable, settings.data, "the data folder")
    yield partial(check_free_space, settings.data)
    if settings.storage.archive is not None:
        yield partial(check_writable, settings.storage.archive, "the archive")
    if settings.storage.snapshots is not None:
        yield partial(check_writable, settings.storage.snapshots, "the snapshots")
    yield lambda: _check_credentials(settings)
    yield lambda: _check_keyring(settings)


def _check_node_id(settings: NodeConfig) -> None:
    genesis = load_genesis(settings)
    if settings.role == "member":
        check_node_id(settings, genesis)


async def _find_issuer_errors(settings: NodeConfig) -> list[str]:
    try:
        entries = () if settings.issuers is None else load_issuers(settings.issuers)
    except (OSError, ValueError):
        return []  # reported by the file checks

    async def probe_issuer(entry: IdentityProviderConfig) -> str:
        try:
            load_jwks(entry.keys.encode() or await entry.create_client().fetch_keys())
        except (OperationalError, ValueError) as error:
            return f"{entry.name}: {error}"
        return ""

    messages = await asyncio.gather(*(probe_issuer(entry) for entry in entries))
    return [message for message in messages if message]


def _check_credentials(settings: NodeConfig) -> None:
    audience = str(chain_of(genesis_hash(load_genesis(settings))))
    registry = CollectorRegistry()
    CredentialStore(
        settings.jwks,
        settings.principals,
        audience,
        WallClock(),
        registry,
        settings.issuers,
        settings.data,
    )


def _check_keyring(settings: NodeConfig) -> None:
    keys = open_keys(settings.storage.sources, settings.source.parent)
    if (message := find_unfinished_operation(settings.data)) is not None:
        raise OperationalError(message)
    if has_keyring(settings.data) and keys:
        head = read_keyring_header(settings.data)
        if all(key.id != head.key for key in keys):
            raise OperationalError(
                f"the data in {settings.data} is encrypted with key id {head.key}, but "
                "[storage] specifies a different key"
            )


def _check_node_can_start(settings: NodeConfig) -> None:
    """Assemble the node as at startup, then shut it down."""
    node = compose_node(settings) if settings.role == "member" else compose_observer(settings)

    async def shut_down() -> None:
        await node.components[0].stop()

    asyncio.run(shut_down())
