"""Renders a service definition as a systemd unit (systemd.service(5), systemd.exec(5)).

This module escapes user-supplied values and relaxes sandbox restrictions where a service needs it.
The common restrictions are in `templates/tallystick.service`. Service definitions come from
`deploy.systemd.service_requirements`, and `deploy.systemd.installer` installs the unit.
"""

import re
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from typing import Final

from tallystick.common.errors import OperationalError

LOW_PORTS: Final = range(1, 1024)
"""Ports that only a process with CAP_NET_BIND_SERVICE may listen on."""


@dataclass(frozen=True, slots=True)
class Service:
    """The definition of a process that systemd runs."""

    unit: str
    """The unit name, without ".service"."""
    kind: str
    """The `tallystick` command group that runs it: node, observer, books, web3, relay, iso, fraud
    or reserve.
    """
    description: str
    user: str
    command: tuple[str, ...]
    config: Path
    writable: tuple[Path, ...]
    """Files and directories that the service writes. Everything else is read-only."""
    private: tuple[Path, ...] = ()
    """Files that only the service's user may read."""
    code: tuple[Path, ...] = ()
    """Paths of the Python interpreter and the package."""
    ports: tuple[int, ...] = ()
    """The ports that the service listens on."""
    memory_mb: int = 2_048
    """Memory limit. The process is killed and restarted if it exceeds this."""
    notifies_ready: bool = True
    """Whether the service notifies systemd when it is ready (`server.process.sd_notify`)."""
    lowers_priority: bool = False
    """Whether the service lowers the scheduling priority of some of its work."""
    schedule: str = ""
    """The schedule of a periodic task (systemd.time(7)), or empty for a long-running service."""
    uses_pkcs11: bool = False
    """Whether a key is in a PKCS#11 token or behind a command. The driver or the command may need
    device access and generate code at run time.
    """
    readable: tuple[Path, ...] = ()
    """Directories that the service reads but does not own."""
    hidden: tuple[Path, ...] = ()
    """Files and directories that the service cannot open, whoever owns them. They may be absent."""
    after: tuple[str, ...] = ()
    """The services that start earlier and stop later, if they are enabled."""
    environment: str = ""
    """An environment variable, as NAME=VALUE."""
    credentials: tuple[Path, ...] = ()
    """The files that database and Redis URLs name. The operator may share them among users."""
    restricted: tuple[Path, ...] = ()
    """Files that only their owner and group may read. They may be absent."""
    books_config: Path | None = None
    """The settings of the books service whose database this service uses."""
    books_paths: tuple[Path, ...] = ()
    """The files and directories that `books_config` names."""
    other_settings: tuple[Path, ...] = ()
    """Further settings files that `install` reads. They may be absent."""

    @property
    def settings_files(self) -> tuple[Path, ...]:
        """The files from which `install` derives the sandbox. They are read-only even inside a
        writable directory (see `deploy.systemd.settings_trust`).
        """
        paths = self.config, self.books_config, *self.other_settings
        return tuple(dict.fromkeys(filter(None, paths)))

    def uses_path(self, path: Path) -> bool:
        """Return whether `path` overlaps one of the paths that the service uses."""
        paths = self.config, *self.private, *self.writable, *self.readable, *self.credentials
        return any(own.is_relative_to(path) or path.is_relative_to(own) for own in paths)

    @property
    def text(self) -> str:
        """The content of the service unit file."""
        binds_privileged_port = any(port in LOW_PORTS for port in self.ports)
        if self.schedule:
            service_type = "oneshot"
        elif self.notifies_ready:
            service_type = "notify"
        else:
            service_type = "exec"
        values = {
            "kind": self.kind,
            "type": service_type,
            "restart": "no" if self.schedule else "always",
            "unit": self.unit,
            "description": _escape_specifiers(self.description),
            "user": self.user,
            "environment": self.environment and f"\nEnvironment={self.environment}",
            "command": " ".join(map(quote_argument, self.command)),
            "writable": " ".join(_quote_word(str(path)) for path in self.writable),
            "settings": " ".join(_quote_word(f"-{path}") for path in self.settings_files),
            "hidden": " ".join(_quote_word(f"-{path}") for path in self.hidden),
            "after": "".join(f" {unit}.service" for unit in self.after),
            "memory_high": f"{self.memory_mb * 3 // 4}M",
            "memory_max": f"{self.memory_mb}M",
            "capabilities": "CAP_NET_BIND_SERVICE" if binds_privileged_port else "",
            # In its own user namespace, a process cannot bind the host's privileged ports.
            "own_users": "no" if binds_privileged_port else "yes",
            "state": f"tallystick-hsm/{self.unit}" if self.uses_pkcs11 else "",
            "alone": "no" if self.uses_pkcs11 else "yes",
            "denied_calls": "@privileged" if self.lowers_priority else "@privileged @resources",
        }
        template = files(__package__).joinpath("templates/tallystick.service").read_text("utf-8")
        return re.sub(r"\{\{(\w+)\}\}", lambda match: values[match[1]], template)

    @property
    def timer_text(self) -> str:
        """The content of the timer unit file for a periodic task."""
        return (
            f"# Generated by `tallystick {self.kind} install`, which overwrites this file.\n\n"
            f"[Unit]\nDescription={_escape_specifiers(self.description)} (timer)\n\n"
            # Catch up on runs missed during downtime. The random delay staggers the banks' runs.
            f"[Timer]\nOnCalendar={self.schedule}\nPersistent=yes\nRandomizedDelaySec=5min\n\n"
            "[Install]\nWantedBy=timers.target\n"
        )


def quote_argument(text: str) -> str:
    """Quote and escape one command-line argument for a unit file."""
    return _quote_word(text).replace("$", "$$")


def _quote_word(text: str) -> str:
    """Escape one list item for a unit file, quoting it if necessary."""
    escaped = _escape_specifiers(text)
    if re.fullmatch(r"[\w@%+=:,./-]+", escaped, re.ASCII):
        return escaped
    return '"' + escaped.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _escape_specifiers(text: str) -> str:
    """Escape systemd specifiers in `text`. Reject non-printable characters, because a line break
    would start a new setting.
    """
    if not text.isprintable():
        raise OperationalError(
            f"{text!r} cannot be used in a systemd unit: it contains non-printable characters"
        )
    return text.replace("%", "%%")
