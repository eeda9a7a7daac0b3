"""Parses and formats `HOST:PORT` addresses, in which an IPv6 host is written in brackets."""

import ipaddress
import re
import socket
from dataclasses import dataclass
from typing import Final, Self

_HOST_PORT: Final = re.compile(r"([^\s/]+):(\d{1,5})")
PORT_MAX: Final = 65_535
HOST_PATTERN: Final = r"\A[A-Za-z0-9.:-]{1,254}\Z"
"""The characters of a DNS name, or of an IP address without brackets."""


@dataclass(frozen=True, slots=True)
class HostPort:
    """A host and TCP port. `str()` gives the form used in URLs and settings files."""

    host: str
    """An IP address without brackets, or a DNS name."""
    port: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `HOST:PORT`. Raises `ValueError` if `text` is malformed."""
        match = _HOST_PORT.fullmatch(text)
        if match is None or int(match[2]) > PORT_MAX or not _is_encodable_host(match[1]):
            raise ValueError(f"{text!r} is not HOST:PORT, such as 127.0.0.1:8000")
        return cls(match[1].strip("[]"), int(match[2]))

    def __str__(self) -> str:
        return f"{format_url_host(self.host)}:{self.port}"


def format_url_host(host: str) -> str:
    """Format a host for use in a URL, with brackets around an IPv6 address."""
    return f"[{host}]" if ":" in host else host


def find_address_errors(setting: str, text: str) -> list[str]:
    """Return the validation errors of a `HOST:PORT` setting, or an empty list if it is valid."""
    try:
        HostPort.parse(text)
    except ValueError as error:
        return [f"{setting}: {error}"]
    return []


def _is_encodable_host(host: str) -> bool:
    """Return False for a host with an empty or overlong label, which the resolver cannot encode."""
    try:
        host.encode("idna")
    except UnicodeError:
        return False
    return True


def is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def has_local_address(address: str) -> bool:
    """Return whether this machine can listen on an IP address."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True


def find_loopback() -> str:
    """Return 127.0.0.1, or ::1 on a machine that has only IPv6."""
    return "::1" if not has_local_address("127.0.0.1") and has_local_address("::1") else "127.0.0.1"


def to_local_host(listen_host: str) -> str:
    """Return the host at which this machine reaches a server that listens on `listen_host`."""
    if listen_host == "0.0.0.0":  # noqa: S104  # not bound here
        return "127.0.0.1"
    return find_loopback() if listen_host in ("::", "127.0.0.1") else listen_host
