"""The composition root: builds a node's components from its configuration, in startup order.

`node.preflight` has the startup checks, and `server.process.supervisor` runs the components.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any, TypeVar

import structlog
from aiohttp import web

from tallystick.network.handshake import PROTOCOL_VERSION, Hello, role_of
from tallystick.network.transport.peer_connections import Links, ListenAddress
from tallystick.network.transport.tls import Identity
from tallystick.network.wire.errors import OperationalError, Refused, present
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.node.api.app import make_app
from tallystick.node.api.assessment_rules import ScoredPayments
from tallystick.node.api.credential_expiry import expiring_of_node
from tallystick.node.api.dependencies import ApiParts, Network
from tallystick.node.api.fraud_client import scored_submitter
from tallystick.node.api.metrics import Meters
from tallystick.node.api.routes import ROUTES
from tallystick.node.api.state_metrics import (
    register_disk_metrics,
    register_peer_metrics,
    register_state_metrics,
)
from tallystick.node.components import (
    open_node_store,
    pruning_components,
    rekeying_components,
    removal_watcher,
    snapshot_components,
)
from tallystick.node.config import NodeConfig, changes, load_config
from tallystick.node.core.allowed_peers import may_connect
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.observer_replica import Follower
from tallystick.node.core.replica import Replica
from tallystick.node.maintenance.backup_segments import BACKED_UP, WIRE_CHUNK_BYTES
from tallystick.node.observer.http_app import make_observer_app
from tallystick.node.observer.monitor import Observer
from tallystick.node.preflight import (
    certified_key,
    check_id,
    check_members,
    check_not_removed,
    checkpoint_signer,
    genesis_of,
    peers_of,
)
from tallystick.node.runtime.checkpoint_key import NodeSigners
from tallystick.node.runtime.clock import Clock, WallClock
from tallystick.node.runtime.config_reload import ConfigReloader
from tallystick.node.runtime.crash_report import reserve_space
from tallystick.node.runtime.disk_health import DiskHealth
from tallystick.node.runtime.disk_writer import DiskWriter
from tallystick.node.runtime.event_loop import Driver
from tallystick.node.runtime.signature_workers import (
    InlineVerifiers,
    OffloadingVerifiers,
    Verifiers,
    process_verifiers,
    report_no_workers,
    thread_verifiers,
)
from tallystick.node.runtime.telemetry import Telemetry
from tallystick.node.runtime.upgrade_readiness import ReadinessSigner
from tallystick.node.runtime.vote_signer import FileVoteSigner
from tallystick.node.storage.guard_file import GuardFile
from tallystick.server.http.credential_store import CredentialStore
from tallystick.server.http.expiry_monitor import watch_expiring
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.version import release
from tallystick.server.process.log_setup import configure_logging
from tallystick.server.process.supervisor import EXIT_HALTED, Component, Supervisor
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.server.ratelimit.settings import limits_of

CoreT = TypeVar("CoreT")

_log = structlog.get_logger("node")


@dataclass(frozen=True, slots=True)
class Composed:
    """An assembled node that has not been started. Start `parts` in order and stop them in
    reverse.
    """

    config: NodeConfig
    driver: Driver[Any, Any]
    links: Links
    api: "_Listener"
    parts: tuple[Component, ...]
    wait_halted: Callable[[], Awaitable[str]]
    """Waits for a halt that must end the process, and returns the reason."""
    reread: Callable[[], None] = lambda: None
    """Requests a configuration reload, which applies the settings that can change at runtime."""

    async def run(self, ready: Callable[[], None] = lambda: None) -> int:
        """Run the node until a signal or a halt, and return the exit code (70 after a halt)."""
        code = await Supervisor(self.parts, self.wait_halted, self.reread).run(ready)
        return EXIT_HALTED if self.driver.halted is not None else code


@dataclass(slots=True)
class _Listener:
    """The HTTPS server and its configured address. `port` is set once the server has started."""

    server: ApiServer
    host: str
    wanted_port: int
    port: int = 0

    async def start(self) -> None:
        self.port = await self.server.start(self.host, self.wanted_port)


def compose_node(config: NodeConfig, clock: Clock | None = None) -> Composed:
    """Assemble a validator node. Call this on the event loop thread. Raises `OperationalError` if
    the configuration, keys or data are unusable.
    """
    if config.role != "member":
        raise OperationalError(
            f"{config.source} configures an observer: use `tallystick observer run`"
        )
    clock = clock or WallClock()
    genesis = genesis_of(config)
    check_id(config, genesis)
    me = NodeId(config.id)
    signer = FileVoteSigner(me, present(config.vote_key, "validator has no vote key"))
    checkpoints = checkpoint_signer(config, genesis)
    world = _SharedComponents(config, genesis, clock)
    with ExitStack() as opened:
        guard = GuardFile(present(config.guard, "validator has no double-sign guard"))
        opened.callback(guard.close)
        store = open_node_store(config)
        opened.callback(store.close)
        replica = _construct_core(lambda: Replica(genesis, store, signer, guard, clock.steady_ms()))
        checkpoint_key = None if checkpoints is None else checkpoints.public_key
        check_not_removed(config, replica.ledger)
        check_members(config, replica.ledger, signer.public_key, checkpoint_key)
        world.follow(replica.ledger)
        replica.checkpoints.signer = checkpoints
        driver = world.driver(
            replica, DiskWriter(store, guard, health=world.health), NodeSigners(signer, checkpoints)
        )
        driver.leadership.readiness = ReadinessSigner(signer, replica.ledger, config.data)
        rules = ScoredPayments(lambda: driver.reader, world.network.digest)
        scored = scored_submitter(
            config.score_service,
            driver,
            rules,
            clock,
            world.telemetry.registry,
            config.screening_service,
        )
        parts = ApiParts(
            network=world.network,
            node=driver,
            submitter=scored or driver,
            leading=driver.leadership,
            arrivals=driver.arrivals,
            ledger_rows=partial(store.export, BACKED_UP, WIRE_CHUNK_BYTES),
            waits=lambda account, payment_id: replica.pool.waits(account + payment_id),
            **world.access,
        )
        listener = world.listener(parts, make_app(parts, ROUTES))
        more = (
            *rekeying_components(config, store),
            *pruning_components(config, replica.ledger, store, driver),
            removal_watcher(config, replica.ledger, world.links),
            *((Component("scores", _nothing, scored.close),) if scored else ()),
        )
        return world.composed(driver, listener, opened.pop_all(), more, driver.wait_halted)


def compose_observer(config: NodeConfig, clock: Clock | None = None) -> Composed:
    """Assemble an observer node, which connects to peers, re-executes blocks and serves reads. It
    has no vote key.
    """
    if config.role != "observer":
        raise OperationalError(f"{config.source} configures a validator: use `tallystick node run`")
    clock = clock or WallClock()
    genesis = genesis_of(config)
    world = _SharedComponents(config, genesis, clock)
    with ExitStack() as opened:
        store = open_node_store(config)
        opened.callback(store.close)
        follower = _construct_core(
            lambda: Follower(NodeId(config.id), genesis, store, clock.steady_ms())
        )
        world.follow(follower.ledger)
        driver = world.driver(follower, DiskWriter(store, None, health=world.health), None)
        observer = Observer(follower.status, clock, config.observer_lag_alarm_ms)
        parts = ApiParts(
            network=world.network,
            node=driver,
            submitter=None,
            arrivals=driver.arrivals,
            audit=observer.findings,
            **world.access,
        )
        listener = world.listener(parts, make_observer_app(parts))
        looking = Component("observer", observer.start, observer.stop)
        more = (
            *rekeying_components(config, store),
            *pruning_components(config, follower.ledger, store, driver),
            *snapshot_components(config, follower.ledger, store),
            looking,
        )
        wait_halted = partial(observer.wait_for_fatal_halt, driver.wait_halted)
        return world.composed(driver, listener, opened.pop_all(), more, wait_halted)


class _SharedComponents:
    """Components shared by validators and observers. Their files are read and validated here,
    before any lock is taken.
    """

    def __init__(self, config: NodeConfig, genesis: Genesis, clock: Clock) -> None:
        self.config = config
        self.network = Network(genesis)
        self.clock = clock
        self.telemetry = Telemetry()
        self.verifiers = _verifiers(config, genesis)
        self.telemetry.watch_checks(self.verifiers.counters)
        self.links = _links(config, self.network, clock)
        self._tls_key_hash = certified_key(config.tls_certificate)
        register_peer_metrics(self.telemetry.watch, self.links)
        self.health = DiskHealth(config.data)
        register_disk_metrics(self.telemetry.watch, self.health)
        registry = self.telemetry.registry
        self.credentials = CredentialStore(
            config.jwks,
            config.principals,
            str(self.network.chain),
            clock,
            registry,
            config.issuers,
            config.data,
        )
        self.access = self._access()
        self._context = self.credentials.context(config.tls_certificate, config.tls_key)
        self._rereading = ConfigReloader(self._reread)
        self._log_anew: Callable[[], None] = lambda: None
        self._watch_configuration()

    def follow(self, ledger: Ledger) -> None:
        """Make peer admission and API responses use the ledger's current validator set."""
        self.links.admit_by(partial(may_connect, ledger))
        self.network.follow(lambda: (ledger.members, ledger.voters))

    def driver(
        self, replica: Any, writer: DiskWriter, signer: NodeSigners | None
    ) -> Driver[Any, Any]:
        """Create the driver for `replica`. `signer` is None for a node that does not sign."""
        return Driver(
            replica,
            clock=self.clock,
            writer=writer,
            network=self.links,
            verifiers=self.verifiers,
            telemetry=self.telemetry,
            diagnosis_folder=self.config.data / "diagnosis",
            signer=signer,
        )

    def _access(self) -> dict[str, Any]:
        """Build the API components that depend only on the configuration."""
        config, registry = self.config, self.telemetry.registry
        limits = limits_of(
            config,
            config.source.parent,
            self.network.chain,
            {route.name for route in ROUTES},
            registry,
        )
        quotas = Quotas(
            config.requests_per_s,
            config.transactions_per_s,
            config.participant_transactions_per_s,
            lambda: self.clock.steady_ms() / 1000,
            rules=limits.rules,
            leases=limits.leases,
        )
        return {
            "gate": self.credentials.gate(config.metrics_open_on_loopback),
            "credentials": self.credentials,
            "machine": self.health.troubles,
            "quotas": quotas,
            "now_ms": self.clock,
            "registry": registry,
            "meters": Meters(registry),
            "ready_lag_ms": config.ready_lag_ms,
            "version": release(),
        }

    def _watch_configuration(self) -> None:
        usable = "0 if the last configuration reload failed, otherwise 1."
        self.telemetry.watch("configuration_usable", usable, lambda: self._rereading.is_usable)

    def _reread(self) -> Callable[[], dict[str, object]]:
        """Read and validate the configuration on a worker thread, and return a function that
        applies it on the event loop.
        """
        now = load_config(self.config.source)
        identity, peers = Identity(now.tls_key, now.tls_certificate), peers_of(now)
        if certified_key(now.tls_certificate) != self._tls_key_hash:
            raise OperationalError(
                f"{now.tls_certificate} is for a different key than this node is running with, "
                "so other nodes would reject it"
            )

        def take_over() -> dict[str, object]:
            taken, later = changes(self.config, now)
            self.links.reconfigure(peers, identity)
            self._context.load_cert_chain(now.tls_certificate, now.tls_key)
            if now.log_level != self.config.log_level:
                configure_logging(now.name, now.log_level)
                self._log_anew()
            # Settings that need a restart keep their old values, so every reload reports them
            # again.
            self.config = replace(
                self.config,
                peers=now.peers,
                tls_key=now.tls_key,
                tls_certificate=now.tls_certificate,
                log_level=now.log_level,
            )
            return {
                "taken_over": taken,
                "needs_a_restart": later,
                "misconfigured": list(self.links.faults.values()),
            }

        return take_over

    def listener(self, parts: ApiParts, app: web.Application) -> _Listener:
        """Create the HTTPS server for `app` and register the node's gauges."""
        config = self.config
        register_state_metrics(parts, app)
        watch_expiring(app, parts.registry, lambda: expiring_of_node(self.config))
        return _Listener(ApiServer(app, self._context), config.api_host, config.api_port)

    def composed(
        self,
        driver: Driver[Any, Any],
        listener: _Listener,
        opened: ExitStack,
        more: tuple[Component, ...],
        wait_halted: Callable[[], Awaitable[str]],
    ) -> Composed:
        """Return the assembled node, with its components in startup order: storage, the main loop,
        peer connections and the API.

        `opened` closes the files. On shutdown, a leader transfers leadership after the API stops
        and while its peers are still connected.
        """

        async def close() -> None:
            with opened:
                await self.verifiers.close()

        self.links.attach(driver)
        self._log_anew = driver.rebind_logger
        parts = (
            Component("storage", self._reserve, close),
            Component("disk health", self.health.start, self.health.stop),
            Component("driver", driver.start, driver.stop),
            Component("peers", self.links.start, self.links.stop),
            *more,
            Component("configuration", self._rereading.start, self._rereading.stop),
            Component("leadership", _nothing, driver.leadership.resign),
            Component("api", listener.start, listener.server.stop),
        )
        reread = self._rereading.ask
        return Composed(self.config, driver, self.links, listener, parts, wait_halted, reread)

    async def _reserve(self) -> None:
        try:
            await asyncio.to_thread(reserve_space, self.config.data / "diagnosis")
        except OSError as error:
            _log.warning("no room for a diagnosis", why=str(error))


async def _nothing() -> None:
    """Do nothing. Used as the start function of components that need no startup."""


def links_of(config: NodeConfig, clock: Clock) -> Links:
    """Create the node's peer connections, for maintenance commands that fetch blocks while the node
    is stopped.
    """
    return _links(config, Network(genesis_of(config)), clock)


def _links(config: NodeConfig, network: Network, clock: Clock) -> Links:
    me = NodeId(config.id)
    hello = Hello(PROTOCOL_VERSION, network.chain, network.hash, me, role_of(me).value)
    listen = ListenAddress(config.peer_host, config.peer_port) if config.role == "member" else None
    return Links(
        hello,
        Identity(config.tls_key, config.tls_certificate),
        peers_of(config),
        listen,
        clock=clock.steady_ms,
        jitter=Random(),
    )


def _verifiers(config: NodeConfig, genesis: Genesis) -> Verifiers:
    match config.verifiers:
        case "inline":
            return InlineVerifiers(BodyChecker(genesis))
        case "threads":
            return thread_verifiers(BodyChecker(genesis), config.verifier_count)
        case "processes":
            try:
                workers = process_verifiers(partial(BodyChecker, genesis), config.verifier_count)
            except (OSError, NotImplementedError) as error:  # a sandbox without shared memory
                report_no_workers(error)
                return InlineVerifiers(BodyChecker(genesis))
            return OffloadingVerifiers(BodyChecker(genesis), workers)


def _construct_core(make: Callable[[], CoreT]) -> CoreT:
    """Load the node's consensus and ledger state from the database. Raises `OperationalError` if a
    stored record cannot be decoded.
    """
    try:
        return make()
    except Refused as refused:
        raise OperationalError(
            f"a stored record cannot be read ({refused}): run `tallystick ledger verify` to "
            "locate it"
        ) from None
