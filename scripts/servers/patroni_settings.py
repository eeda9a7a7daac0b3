"""Generates the Patroni configuration: failover timeouts, synchronous replication and access
control.

The configuration is a pure function of ports and passwords. `servers.patroni` runs the servers.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

TTL_S: Final = 15
"""A primary that is silent for this long loses its role. Must be at least `LOOP_S` + 2 · `RETRY_S`,
or a healthy primary could step down.
"""
LOOP_S: Final = 3
RETRY_S: Final = 5
SCOPE: Final = "books"
NAMESPACE: Final = "/tallystick/"
"""The etcd key prefix for Patroni's data."""

_CLUSTER_SETTINGS: Final[dict[str, Any]] = {
    "ttl": TTL_S,
    "loop_wait": LOOP_S,
    "retry_timeout": RETRY_S,
    "maximum_lag_on_failover": 16 * 1024 * 1024,
    # The synchronous standby is the next primary. If no standby is left, the last server continues
    # alone unless the mode is strict, and no other replaces it before it has every confirmed write.
    "synchronous_mode": True,
    # If etcd is down, the primary keeps its role while it can reach every other Patroni.
    "failsafe_mode": True,
    "postgresql": {
        "use_pg_rewind": True,
        "use_slots": True,
        "parameters": {
            "wal_level": "replica",
            "wal_log_hints": "on",
            "wal_keep_size": "256MB",
            "hot_standby": "on",
            "hot_standby_feedback": "on",
            "max_connections": 200,
            # Replicas look for the new primary every second instead of every five.
            "wal_retrieve_retry_interval": "1s",
        },
    },
}
"""The cluster-wide settings, which Patroni stores in etcd at the first start."""

_HBA_RULES: Final = [
    "local all         postgres                peer",
    "host  replication replicator 127.0.0.1/32 scram-sha-256",
    "host  all         all        127.0.0.1/32 scram-sha-256",
]


@dataclass(frozen=True, slots=True)
class Secrets:
    """Passwords used only between the servers."""

    root: str
    """The password of the etcd administrator."""
    store: str
    """Patroni's password for etcd."""
    interface: str
    """The password for write operations on Patroni's REST API."""
    replicator: str
    rewinder: str


@dataclass(frozen=True, slots=True)
class MachineLayout:
    """The directories and ports of one machine's servers."""

    name: str
    folder: Path
    """The directory shared by all machines. Each stores its data in a subdirectory named after
    it.
    """
    programs: Path
    """The directory of the PostgreSQL binaries."""
    port: int
    interface_port: int
    store_port: int


def build_patroni_config(
    layout: MachineLayout, secrets: Secrets, is_strict: bool
) -> dict[str, Any]:
    """Return the contents of one machine's Patroni configuration file."""
    postgres_address, api_address = f"127.0.0.1:{layout.port}", f"127.0.0.1:{layout.interface_port}"
    return {
        "scope": SCOPE,
        "namespace": NAMESPACE,
        "name": layout.name,
        "restapi": {
            "listen": api_address,
            "connect_address": api_address,
            "authentication": {"username": "patroni", "password": secrets.interface},
        },
        "etcd3": {
            "hosts": [f"127.0.0.1:{layout.store_port}"],
            "username": "patroni",
            "password": secrets.store,
        },
        "bootstrap": {
            "dcs": _CLUSTER_SETTINGS | {"synchronous_mode_strict": is_strict},
            "initdb": [
                {"encoding": "UTF8"},
                {"locale": "C.UTF-8"},
                {"auth-local": "peer"},
                {"auth-host": "scram-sha-256"},
                "data-checksums",
            ],
        },
        "postgresql": {
            "listen": postgres_address,
            "connect_address": postgres_address,
            "data_dir": str(layout.folder / layout.name),
            "bin_dir": str(layout.programs),
            "pgpass": str(layout.folder / f"{layout.name}.pgpass"),
            "use_unix_socket": True,
            "parameters": {"unix_socket_directories": str(layout.folder)},
            "pg_hba": _HBA_RULES,
            "authentication": {
                "superuser": {"username": "postgres"},
                "replication": {"username": "replicator", "password": secrets.replicator},
                "rewind": {"username": "rewinder", "password": secrets.rewinder},
            },
            "basebackup": [{"checkpoint": "fast"}],
            # A former primary that is ahead of the new one is rewound or, failing that, copied
            # again.
            "remove_data_directory_on_rewind_failure": True,
            "remove_data_directory_on_diverged_timelines": True,
        },
        "watchdog": {"mode": "off"},
    }
