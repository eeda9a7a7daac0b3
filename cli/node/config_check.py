"""Implements `tallystick node check`, which finds problems that would prevent the next start
without disturbing a running node.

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

from tallystick.network.transport.peer_connections import pin_fault
from tallystick.network.transport.tls import Identity, dialing_context
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.ids import NodeId
from tallystick.node.api.credential_expiry import expiring_of_node
from tallystick.node.composition import compose_node, compose_observer
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.atomic_swap import unfinished
from tallystick.node.preflight import (
    certified_key,
    check_address,
    check_free_space,
    check_id,
    check_writable,
    checkpoint_signer,
    genesis_of,
    peers_of,
)
from tallystick.node.runtime.clock import WallClock
from tallystick.node.runtime.vote_signer import FileVoteSigner
from tallystick.node.storage.folder_lock import FolderInUse
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.keyring import head_of, is_sealed
from tallystick.node.storage.temporary_copy import readable_copy
from tallystick.server.auth.identity_providers import IdentityProviderConfig, load_issuers
from tallystick.server.auth.jwks import load_jwks
from tallystick.server.http.credential_store import CredentialStore


@dataclass(slots=True)
class StartupProblems:
    """The problems that `node check` found, as one message each."""

    stops: list[str] = field(default_factory=list)
    """Problems that would prevent the node from starting."""
    links: list[str] = field(default_factory=list)
    """Problems that would only prevent a connection to one peer."""
    expires: list[str] = field(default_factory=list)
    """Items that have expired or will expire within 90 days. They do not prevent a start."""
    issuers: list[str] = field(default_factory=list)
    """Errors from fetching identity providers' keys. They do not prevent a start."""
    is_running: bool = False
    """True if the data directory is in use, in which case the ledger and addresses were not
    checked.
    """


def check_startup(settings: NodeConfig) -> StartupProblems:
    """Run all applicable checks on a node and return the problems found. The checks are
    independent, so that one failure does not hide another.
    """
    found = StartupProblems()
    found.links = [why for peer in peers_of(settings) if (why := pin_fault(peer)) is not None]
    found.links += _key_mismatches(settings)
    now_s = time.time()
    found.expires = [each.words(now_s) for each in expiring_of_node(settings) if each.told(now_s)]
    for each in _files(settings):
        try:
            each()
        except (OperationalError, OSError) as error:
            found.stops.append(str(error))
    found.issuers = asyncio.run(_unreachable_issuers(settings))
    try:
        with readable_copy(settings.data) as copy:
            for host, port in (
                (settings.peer_host, settings.peer_port),
                (settings.api_host, settings.api_port),
            ):
                try:
                    check_address(host, port)
                except OperationalError as error:
                    found.stops.append(str(error))
            if not found.stops:
                _compose(replace(settings, data=copy))
    except FolderInUse:
        found.is_running = True
    except OperationalError as error:
        found.stops.append(str(error))
    return found


def _key_mismatches(settings: NodeConfig) -> Iterator[str]:
    """Yield an error message for each peer whose pinned TLS key differs from the one in the genesis
    document.

    A validator's key never changes for a given id, so this check is valid in every epoch.
    """
    try:
        listed = {int(member.id): member.tls_key_hash for member in genesis_of(settings).members}
    except OperationalError:
        return  # reported by the file checks
    for peer in settings.peers:
        pinned = bytes.fromhex(peer.tls_key_hash.removeprefix("0x"))
        if listed.get(peer.id, pinned) != pinned:
            yield f"the pinned key of peer {peer.id} ({peer.name}) differs from the genesis document"


def _files(settings: NodeConfig) -> Iterator[Callable[[], object]]:
    """Yield a check function for each file that the node needs at startup. Each raises an exception
    on failure.
    """
    yield lambda: _id(settings)
    yield lambda: certified_key(settings.tls_certificate)
    yield lambda: dialing_context(Identity(settings.tls_key, settings.tls_certificate), ())
    vote_key = settings.vote_key
    if vote_key is not None:
        yield lambda: FileVoteSigner(NodeId(settings.id), vote_key)
        yield lambda: checkpoint_signer(settings, genesis_of(settings))
    if settings.guard is not None:
        yield partial(check_writable, settings.guard, "the guard")
    yield partial(check_writable, settings.data, "the data folder")
    yield partial(check_free_space, settings.data)
    if settings.storage.archive is not None:
        yield partial(check_writable, settings.storage.archive, "the archive")
    if settings.storage.snapshots is not None:
        yield partial(check_writable, settings.storage.snapshots, "the snapshots")
    yield lambda: _credentials(settings)
    yield lambda: _keyring(settings)


def _id(settings: NodeConfig) -> None:
    """Check that the genesis document loads and, for a validator, that the configured node id is
    consistent with it.
    """
    genesis = genesis_of(settings)
    if settings.role == "member":
        check_id(settings, genesis)


async def _unreachable_issuers(settings: NodeConfig) -> list[str]:
    """Fetch each configured identity provider's keys, and return the errors."""
    try:
        entries = () if settings.issuers is None else load_issuers(settings.issuers)
    except (OSError, ValueError):
        return []  # reported by the file checks

    async def ask(entry: IdentityProviderConfig) -> str:
        try:
            load_jwks(await entry.client().keys())
        except (OperationalError, ValueError) as error:
            return f"{entry.name}: {error}"
        return ""

    return [why for why in await asyncio.gather(*map(ask, entries)) if why]


def _credentials(settings: NodeConfig) -> None:
    audience = str(chain_of(genesis_hash(genesis_of(settings))))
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


def _keyring(settings: NodeConfig) -> None:
    keys = open_keys(settings.storage.sources, settings.source.parent)
    if (sentence := unfinished(settings.data)) is not None:
        raise OperationalError(sentence)
    if is_sealed(settings.data) and keys:
        head = head_of(settings.data)
        if all(key.id != head.key for key in keys):
            raise OperationalError(
                f"the data in {settings.data} is encrypted with key id {head.key}, but "
                "[storage] specifies a different key"
            )


def _compose(settings: NodeConfig) -> None:
    """Assemble the node as at startup, then shut it down."""
    made = compose_node(settings) if settings.role == "member" else compose_observer(settings)

    async def take_apart() -> None:
        await made.parts[0].stop()

    asyncio.run(take_apart())
