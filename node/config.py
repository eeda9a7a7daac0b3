"""A node's configuration: a frozen dataclass loaded from one TOML file.

Unknown fields are errors, and `validate` returns all errors together. Paths are relative to the
file. Network-wide settings are in the genesis document.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Final, Literal

from tallystick.common.address import HOST_PATTERN, is_ip_address
from tallystick.common.key_source import ExternalKey, KeySource
from tallystick.common.path_checks import file_exists
from tallystick.network.handshake import OBSERVER_ID_MIN
from tallystick.network.proofs.id_statements import RETENTION_DAYS
from tallystick.node.verifier_defaults import apply_verifier_defaults
from tallystick.server.config import load_settings

Role = Literal["member", "observer"]
Verifiers = Literal["inline", "threads", "processes"]
LogLevel = Literal["debug", "info", "warning", "error"]

PEERS_MAX: Final = 256
"""Maximum number of peers, with ample headroom for 64 validators and as many observers."""

_KEY_SOURCES: Final = ("file:", "env:", "pkcs11:")


@dataclass(frozen=True, slots=True)
class PeerConfig:
    """Connection settings for a peer node: its address and its pinned TLS key.

    The peer's operator chooses the address. A validator's key is pinned in genesis, and an
    observer's key only here.
    """

    id: int
    """The peer's node id (u16): a validator's id from genesis, or the id assigned to an
    observer.
    """
    name: str
    """The peer's display name."""
    tls_key_hash: str
    """SHA-256 of the peer's TLS SubjectPublicKeyInfo, as 64 hex digits."""
    certificate: Path
    """The peer's pinned TLS certificate file. Only the certificate's public key matters."""
    host: str = ""
    """The peer's host. Empty for a peer that only connects to this node, such as an observer."""
    port: int = 0
    """TCP port; 0 when `host` is empty."""
    role: Role = "member"
    """`member` if the peer is a validator, otherwise `observer`."""


@dataclass(frozen=True, slots=True)
class StorageConfig:
    """Settings for encryption at rest and archiving. Keys are referenced by source and never stored
    here.
    """

    key: str = ""
    """Source of the key-encryption key: `file:PATH`, `env:NAME` or `pkcs11:…`. Empty means no
    encryption.
    """
    new_key: str = ""
    """The key that `tallystick node rekey` rotates to. After the rotation, you can move this value
    to `key`."""
    archive: Path | None = None
    """Folder to which the running node moves old blocks, encrypted with the same key. None disables
    pruning.
    """
    keep_days: int = 7
    """Minimum days to keep blocks, for clients and validators that return after an outage. Blocks
    with reserved ids are always kept.
    """
    snapshots: Path | None = None
    """Folder for state snapshots, which let `tallystick audit replay` work in parallel. They are
    encrypted with the same key. Observers only. None disables snapshots.
    """
    snapshot_interval_s: int = 86_400
    """Interval between snapshots, measured in block time."""
    snapshots_mb_max: int = 50_000
    """Disk space for snapshots. Above this limit, the node deletes some and keeps the rest evenly
    spaced. Allow extra space for the snapshot that is being written."""
    keep_ids_days: int = RETENTION_DAYS
    """Days for which a validator remembers the payment ids of pruned blocks. Once it has deleted
    ids that are less than ten years old, clients also need their books service to detect repeats.
    """

    @property
    def sources(self) -> tuple[str, ...]:
        """The configured key sources. Empty if the data is not encrypted."""
        return tuple(source for source in (self.key, self.new_key) if source)

    def find_errors(self) -> Iterator[str]:
        """Yield a message for each invalid storage setting."""
        for name, source in (("key", self.key), ("new_key", self.new_key)):
            if source and not source.startswith(_KEY_SOURCES):
                yield f"storage.{name} is {source!r}; expected file:PATH, env:NAME or pkcs11:…"
        if self.new_key and not self.key:
            yield "storage.new_key requires storage.key to be set"
        for name in ("keep_days", "keep_ids_days"):
            if not 0 <= getattr(self, name) <= 36_500:
                yield f"storage.{name} is {getattr(self, name)}; it must be between 0 and 36500"
        for name in ("snapshot_interval_s", "snapshots_mb_max"):
            if getattr(self, name) < 1:
                yield f"storage.{name} is {getattr(self, name)}; it must be at least 1"


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The settings of one node process, including its peers."""

    id: int
    """This node's id (u16)."""
    name: str
    """Display name used in logs and status output."""
    genesis: Path
    """The network's genesis file."""
    tls_key: Path
    """This node's private TLS key (PEM, mode 0600). Do not share it between nodes."""
    tls_certificate: Path
    """This node's self-signed TLS certificate (PEM)."""
    data: Path
    """The database folder. It must be on a disk that honors fsync."""

    role: Role = "member"
    """`member` for a validator, or `observer` for a read-only node."""
    vote_key: KeySource | None = None
    """The Ed25519 vote key: a file (mode 0600) or a `pkcs11:` URI. Validators only."""
    vote_key_timeout_ms: int = 250
    """Timeout for signing with a vote key in a PKCS#11 token. The node exits on a timeout."""
    checkpoint_key: Path | None = None
    """The BLS12-381 checkpoint key file (mode 0600). Validators only, and only if genesis lists
    checkpoint keys.
    """
    guard: Path | None = None
    """The double-sign guard file, stored next to the vote key. Validators only."""
    joining: bool = False
    """True if genesis lists this id neither as a validator nor as a spare. The node follows the
    ledger until it is added to the validator set.
    """
    storage: StorageConfig = StorageConfig()
    """Encryption and archive settings. Without a storage key, the node's data is unencrypted, which
    is suitable only for tests.
    """
    peers: tuple[PeerConfig, ...] = ()
    """The other validators and observers that this node communicates with."""
    peer_host: str = "127.0.0.1"
    """Listen address for peers, loopback by default. `::` means all IPv4 and IPv6 addresses. Unused
    by observers.
    """
    peer_port: int = 0
    """Listen port for peers. 0 disables listening, as on observers."""
    api_host: str = "127.0.0.1"
    """Listen address for API clients, loopback by default."""
    api_port: int = 0
    """Listen port for API clients. 0 lets the operating system choose, which is suitable only for
    tests.
    """

    jwks: Path | None = None
    """JWKS file with the identity provider's public keys, used to verify access tokens."""
    issuers: Path | None = None
    """Optional TOML list of identity providers to fetch keys from, with the permissions that each
    may grant.
    """
    principals: Path | None = None
    """Optional TOML list of client certificates and their permissions."""
    requests_per_s: int = 2_000
    """Requests per second per principal. The default is more than one connection can send and less
    than two cores can serve.
    """
    transactions_per_s: int = 20_000
    """Transactions per second per principal. The default is several times a network's throughput
    on two cores, to allow bursts.
    """
    participant_transactions_per_s: int = 20_000
    """Transactions per second across all principals of one participant."""
    customer_requests_per_s: int = 100
    """Requests per second, and also transactions per second, for a token that is bound to accounts.
    Keep it well below your bank's throughput, so that one customer cannot delay other payments.
    """
    bank_requests_per_s: int = 0
    """Requests per second across all principals and routes of one bank. If 0, only the
    per-principal limit applies.
    """
    route_requests_per_s: str = ""
    """Per-bank request limits for individual routes, such as `submit=500, receipt=50`."""
    limits_store: str = ""
    """`rediss://…` URL through which several nodes share these rate limits. `redis://…` works only
    on loopback. If empty, each node counts requests separately.
    """
    metrics_open_on_loopback: bool = False
    """If True, /metrics needs no token on loopback, for a scraper on the same machine."""

    verifiers: Verifiers = "inline"
    """Where signatures are verified. If the file does not set this, the node uses `processes` on
    four cores or more, and `inline` on fewer.
    """
    verifier_count: int = 1
    """Number of verifier threads or processes. Ignored when inline. If the node chooses processes
    itself, the default is the number of cores minus two, and at most three.
    """
    ready_lag_ms: int = 10_000
    """Maximum age of the latest block for the node to report ready. The default equals ten idle
    block intervals.
    """
    observer_lag_alarm_ms: int = 30_000
    """An observer logs a warning if its latest block is older than this."""
    log_level: LogLevel = "info"
    """Minimum level to log. `info` logs a few lines per connection and view, and one per submission
    request.
    """

    source: Path = field(default=Path(), compare=False)
    """The path from which this configuration was loaded."""
    confidential: bool = False
    """If True, callers without `read:all` get signed records instead of state proofs, which reveal
    other banks' activity. Set it on every validator, after upgrading all clients.
    """
    assessment_outage_wait_s: int = 60
    """How long a payment waits for a fraud service that is down, if `if_missing` would hold or
    reject it. 0 applies `if_missing` immediately.
    """
    advertised_host: str = ""
    """This validator's public address, which it advertises in a signed descriptor. Behind NAT, the
    address differs from `peer_host`. If empty, the node sends no descriptor.
    """
    advertised_peer_port: int = 0
    """The public port for peers, if NAT makes it differ from `peer_port`."""
    advertised_api_port: int = 0
    """The public port for API clients, if NAT makes it differ from `api_port`."""
    peer_certificate: Path | None = None
    """The certificate that this node presents to its peers, if `tls_certificate` has been renewed.
    Peers pin this certificate and ignore its validity period.
    """
    same_block_attestations: bool = False
    """If True, a screened payment and its attestation may share a block under PBFT (Raft always
    allows this). This saves a block, but lets a malicious validator get the payment held or
    declined.
    """

    def validate(self, files: bool = True) -> list[str]:
        """Return a message for each configuration error, or an empty list if the node can start.

        If `files` is True, also check that the referenced files exist. Peer certificates are not
        checked, because a missing one only prevents connecting to that peer.
        """
        return [
            *self._find_value_errors(),
            *self._find_role_errors(),
            *self.storage.find_errors(),
            *self._find_peer_errors(),
            *(self._find_missing_files() if files else ()),
        ]

    def _find_value_errors(self) -> Iterator[str]:
        if not self.name:
            yield "name is empty"
        valid_ranges = (
            ("id", 0, 2**16 - 1),
            ("peer_port", 0, 65_535),
            ("api_port", 0, 65_535),
            ("advertised_peer_port", 0, 65_535),
            ("advertised_api_port", 0, 65_535),
            ("requests_per_s", 1, 1_000_000),
            ("transactions_per_s", 1, 10_000_000),
            ("participant_transactions_per_s", 1, 10_000_000),
            ("customer_requests_per_s", 1, 1_000_000),
            ("bank_requests_per_s", 0, 1_000_000),
            ("assessment_outage_wait_s", 0, 3_600),
            ("verifier_count", 1, 64),
            ("ready_lag_ms", 100, 3_600_000),
            ("observer_lag_alarm_ms", 100, 3_600_000),
        )
        for name, low, high in valid_ranges:
            value = getattr(self, name)
            if not low <= value <= high:
                yield f"{name} is {value}; it must be between {low} and {high}"
        for name in ("peer_host", "api_host"):
            if not _is_listen_address(getattr(self, name)):
                yield (
                    f"{name} is {getattr(self, name)!r}; expected an IP address to listen on, or "
                    "localhost"
                )
        if self.advertised_host and not re.match(HOST_PATTERN, self.advertised_host):
            yield f"advertised_host is {self.advertised_host!r}; expected a name or an IP address"
        elif self.advertised_host and not (self.peer_port and self.api_port):
            yield "advertised_host requires a validator with a peer_port and an api_port"

    def _find_role_errors(self) -> Iterator[str]:
        is_observer = self.role == "observer"
        has_observer_id = self.id >= OBSERVER_ID_MIN
        if is_observer != has_observer_id:
            yield (
                f"id {self.id} is not valid for role {self.role}: observer ids start at "
                f"{OBSERVER_ID_MIN} and validator ids are lower"
            )
        if is_observer:
            for name in ("vote_key", "guard", "checkpoint_key"):
                if getattr(self, name) is not None:
                    yield f"{name} must not be set for an observer"
            if self.peer_port:
                yield (
                    "peer_port must not be set for an observer, which only makes outgoing peer "
                    "connections"
                )
            if not any(peer.host for peer in self.peers):
                yield "peers: an observer needs at least one peer with a host to connect to"
            return
        if self.storage.snapshots is not None:
            yield "storage.snapshots must not be set for a validator; set it on an observer"
        for name in ("vote_key", "guard"):
            if getattr(self, name) is None:
                yield f"{name} is missing; it is required for a validator (role member)"
        if isinstance(self.vote_key, ExternalKey) and not self.vote_key.is_pkcs11:
            yield "vote_key must be a file or a pkcs11: URI; a command is too slow for votes"
        if not 1 <= self.vote_key_timeout_ms <= 10_000:
            yield f"vote_key_timeout_ms is {self.vote_key_timeout_ms}; it must be 1 to 10000"
        if self.peer_port and self.peer_port == self.api_port:
            yield f"peer_port and api_port are both {self.peer_port}"

    def _find_peer_errors(self) -> Iterator[str]:
        if len(self.peers) > PEERS_MAX:
            yield f"peers: {len(self.peers)} are listed, but the limit is {PEERS_MAX}"
        ids = [peer.id for peer in self.peers]
        if len(set(ids)) != len(ids):
            yield "peers: an id is listed more than once"
        for peer in self.peers:
            label = f"peer {peer.id} ({peer.name})"
            if peer.id == self.id:
                yield f"{label}: has this node's own id"
            if not 0 <= peer.id <= 2**16 - 1:
                yield f"{label}: id must be between 0 and 65535"
            if not _is_hex_hash(peer.tls_key_hash):
                yield f"{label}: tls_key_hash must be 64 hex digits"
            if bool(peer.host) != bool(peer.port) or not 0 <= peer.port <= 65_535:
                yield f"{label}: set both host and a valid port, or neither"

    def _find_missing_files(self) -> Iterator[str]:
        required_files: list[tuple[str, KeySource | None]] = [
            ("genesis", self.genesis),
            ("tls_key", self.tls_key),
            ("tls_certificate", self.tls_certificate),
            ("peer_certificate", self.peer_certificate),
            ("vote_key", self.vote_key),
            ("checkpoint_key", self.checkpoint_key),
            ("jwks", self.jwks),
            ("issuers", self.issuers),
            ("principals", self.principals),
        ]
        for name, path in required_files:
            try:
                if isinstance(path, Path) and not file_exists(path):
                    yield f"{name}: file not found: {path}"
            except PermissionError as error:  # a parent folder is not accessible
                yield f"{name}: {path}: {error.strerror}"


def load_config(path: Path, *, files: bool = True) -> NodeConfig:
    """Load and validate the configuration in `path`. Raises `ConfigError` with all problems found.
    If `files` is False, referenced files need not exist.
    """
    return load_settings(
        path,
        NodeConfig,
        lambda config: config.validate(files),
        normalize=apply_verifier_defaults,
        fixed={"source": path},
        empty_paths=False,  # `data = ""` would put the database among the keys
    )


def diff_configs(old_config: NodeConfig, new_config: NodeConfig) -> tuple[list[str], list[str]]:
    """Compare two configurations and return (changes applied at runtime, changes that need a
    restart).
    """
    applied_changes = _describe_peer_changes(old_config, new_config)
    changed_settings = [
        setting.name
        for setting in fields(NodeConfig)
        if setting.compare
        and getattr(old_config, setting.name) != getattr(new_config, setting.name)
    ]
    applied_changes += [name for name in changed_settings if name in RELOADABLE_SETTINGS]
    needs_restart = [
        name for name in changed_settings if name not in (*RELOADABLE_SETTINGS, "peers", "storage")
    ]
    needs_restart += [
        f"storage.{setting.name}"
        for setting in fields(StorageConfig)
        if setting.name not in _REKEY_SETTINGS
        and getattr(old_config.storage, setting.name) != getattr(new_config.storage, setting.name)
    ]
    return applied_changes, needs_restart


def _describe_peer_changes(old_config: NodeConfig, new_config: NodeConfig) -> list[str]:
    old_peers = {peer.id: peer for peer in old_config.peers}
    new_peers = {peer.id: peer for peer in new_config.peers}
    changes = [
        f"peer {peer_id} ({new_peers[peer_id].name}) was added"
        for peer_id in sorted(new_peers.keys() - old_peers.keys())
    ]
    changes += [
        f"peer {peer_id} ({old_peers[peer_id].name}) was removed"
        for peer_id in sorted(old_peers.keys() - new_peers.keys())
    ]
    for peer_id in sorted(new_peers.keys() & old_peers.keys()):
        old_peer, new_peer = old_peers[peer_id], new_peers[peer_id]
        changes += [
            f"peer {peer_id} ({new_peer.name}): {setting.name}"
            for setting in fields(PeerConfig)
            if getattr(old_peer, setting.name) != getattr(new_peer, setting.name)
        ]
    return changes


RELOADABLE_SETTINGS: Final = (
    *("tls_key", "tls_certificate", "peer_certificate", "log_level"),
    *("advertised_host", "advertised_peer_port", "advertised_api_port"),
)
_REKEY_SETTINGS: Final = ("key", "new_key")
"""Storage settings that `tallystick node rekey` applies."""


def _is_listen_address(text: str) -> bool:
    return text == "localhost" or is_ip_address(text)


def _is_hex_hash(text: str) -> bool:
    digits = text.removeprefix("0x").lower()
    return len(digits) == 64 and all(digit in "0123456789abcdef" for digit in digits)
