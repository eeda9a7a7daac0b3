"""Checks one node: the result of `tallystick node check`, file ownership, ports and certificate
expiry.

The startup checks themselves are in `cli.node.config_check`.
"""

import os
import pwd
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from http.client import HTTPException
from pathlib import Path
from shlex import quote

from cryptography import x509

from tallystick.cli.doctor.clock import PRECISION_MS
from tallystick.cli.doctor.findings import (
    Finding,
    error_finding,
    ok,
    unchecked_finding,
    warning_finding,
)
from tallystick.cli.doctor.peers import diagnose_peers
from tallystick.cli.doctor.service_user import NodeCheckResult, check_as
from tallystick.cli.node_request import ask_node
from tallystick.network.transport.tls import Identity
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import NodeId
from tallystick.node.config import NodeConfig
from tallystick.node.preflight import genesis_of, peers_of
from tallystick.node.storage.folder_contents import user_entries_below

_LISTENS = "0A"
"""The state LISTEN in /proc/net/tcp."""


def listener(port: int, proc: Path = Path("/proc")) -> str:
    """Return the process that listens on `port`, such as "nginx (PID 12)", or "" if there is none.
    Only root can identify other users' processes. See proc_pid_net(5).
    """
    sockets = {f"socket:[{inode}]" for inode in _inodes(port, proc)}
    if not sockets:
        return ""
    for process in proc.glob("[0-9]*"):
        try:
            if any(str(each.readlink()) in sockets for each in (process / "fd").iterdir()):
                name = (process / "comm").read_text("utf-8", "replace").strip()
                return f"{name} (PID {process.name})"
        except OSError:
            continue  # it has exited or belongs to another user
    return "another user's process"


def _inodes(port: int, proc: Path) -> set[str]:
    """Return the inodes of the sockets that listen on `port`."""
    found = set()
    for table in ("tcp", "tcp6"):
        try:
            lines = (proc / "net" / table).read_text().splitlines()[1:]
        except OSError:
            continue
        for fields in map(str.split, lines):
            if fields[3] == _LISTENS and int(fields[1].rpartition(":")[2], 16) == port:
                found.add(fields[9])
    return found


EXPIRES_SOON = timedelta(days=30)


def precision_ms_of(settings: NodeConfig) -> int:
    """Return the network's maximum clock skew, or the default if the genesis document cannot be
    read.
    """
    try:
        return genesis_of(settings).parameters.precision_ms
    except OperationalError:
        return PRECISION_MS


def diagnose_node(settings: NodeConfig) -> Iterator[Finding]:
    """Yield the findings for a node's configuration, files and peers."""
    try:
        uid, gid = _owner(settings)
        owners = _owners(settings, uid)
        if os.geteuid() not in (0, uid):
            raise PermissionError(f"the node's files belong to another user, {_name(uid)}")
    except OSError as error:
        yield unchecked_finding("node's files", error.strerror or str(error), "run this as root or as the node's user")  # fmt: skip
        yield _certificate(settings.tls_certificate)
        return
    yield owners
    yield from _checked(settings, check_as(uid, gid, settings.source.resolve()))
    yield _certificate(settings.tls_certificate)
    identity = Identity(settings.tls_key, settings.tls_certificate)
    yield from diagnose_peers(
        NodeId(settings.id), identity, peers_of(settings), precision_ms_of(settings)
    )


def _owner(settings: NodeConfig) -> tuple[int, int]:
    """Return the uid and gid that own the node's data directory, or its TLS key if that directory
    does not exist yet.
    """
    place = settings.data if settings.data.exists() else settings.tls_key
    facts = place.stat()
    return facts.st_uid, facts.st_gid


def _owners(settings: NodeConfig, uid: int) -> Finding:
    """Check that the node's keys and writable files all belong to one non-root user."""
    paths = (
        settings.data,
        settings.guard,
        settings.tls_key,
        settings.vote_key,
        settings.checkpoint_key,
    )
    there = [path for path in paths if path is not None and path.exists()]
    # Maintenance commands run as root leave root-owned files in the data directory.
    inside = user_entries_below(settings.data)
    first = next((path for path in (*there, *inside) if _uid(path, uid) != uid), None)
    group = "observer" if settings.role == "observer" else "node"
    install = f"tallystick {group} install --config {quote(str(settings.source))}"
    if first is not None:
        return error_finding("owner", f"the data belongs to {_name(uid)}, but {first} belongs to {_name(_uid(first, uid))}", install)  # fmt: skip
    if uid == 0:
        return warning_finding(
            "owner",
            "keys and data belong to root, but a node does not need root privileges",
            install,
        )
    return ok("owner", f"keys and data belong to {_name(uid)}")


def _uid(path: Path, gone: int) -> int:
    """Return the user id of a file's owner, or the given default if the running node has deleted
    the file in the meantime.
    """
    try:
        return path.lstat().st_uid
    except FileNotFoundError:
        return gone


def _name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"user {uid}"


def _checked(settings: NodeConfig, checked: NodeCheckResult) -> Iterator[Finding]:
    """Convert the result of `node check` into findings, naming the process that occupies a port."""
    wanted = {
        f"cannot listen on {host}:{port}:": port
        for host, port in (
            (settings.peer_host, settings.peer_port),
            (settings.api_host, settings.api_port),
        )
    }
    for sentence in checked.stops:
        start = next((start for start in wanted if sentence.startswith(start)), None)
        holder = "" if start is None else listener(wanted[start])
        if start is not None and holder:
            taken = f"{wanted[start]} is in use by {holder}"
            yield error_finding(
                "port", taken, "stop that process, or choose another port in node.toml"
            )
        else:
            yield error_finding("configuration", sentence)
    for sentence in checked.links:
        yield error_finding("peer's files", sentence)
    if not checked.stops and not checked.links:
        rest = "" if checked.is_running else ", and its ports are free"
        yield ok("configuration", f"`tallystick node check` found no problems{rest}")
    if checked.is_running:
        yield _readiness(settings)


def _readiness(settings: NodeConfig) -> Finding:
    """Query the running node's `/readyz` endpoint and return the result as a finding."""
    try:
        said = ask_node(settings, "/readyz", None)
    except (OSError, ValueError, HTTPException) as error:
        return error_finding(
            "node", f"a process is using the data directory, but the API does not respond: {error}"
        )
    if said.get("ready"):
        return ok("node", "running and ready")
    missing = said.get("missing")
    why = "; ".join(map(str, missing)) if isinstance(missing, list) else "no reason given"
    return warning_finding("node", f"running but not ready: {why}")


def _certificate(path: Path) -> Finding:
    """Check when the node's TLS certificate expires. Some clients check this date; other nodes do
    not.
    """
    try:
        ends = x509.load_pem_x509_certificate(path.read_bytes()).not_valid_after_utc
    except (OSError, ValueError) as error:
        return unchecked_finding("certificate", str(error))
    left = ends - datetime.now(UTC)
    said = f"valid until {ends:%Y-%m-%d}"
    if left < timedelta(0):
        return error_finding(
            "certificate", f"expired on {ends:%Y-%m-%d}: clients that check expiry will reject it"
        )
    if left < EXPIRES_SOON:
        return warning_finding("certificate", f"{said}: renew it for the same key before then")
    return ok("certificate", said)
