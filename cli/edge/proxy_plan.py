"""Builds the HAProxy and nginx configurations, and the matching wallet settings, from a network's
files.
"""

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tallystick.cli.edge import haproxy, nginx
from tallystick.cli.edge.backends import BackEnd, address_of, back_ends_of, common_name
from tallystick.cli.edge.nginx import Site
from tallystick.network.transport.tls import extract_certificates
from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.transport.network_file import NetworkFile


@dataclass(frozen=True, slots=True)
class HaproxyPlan:
    """The generated load balancer setup for one network."""

    text: str
    """HAProxy's configuration."""
    balancers: dict[str, list[str]]
    """The `balancers` entry for network.json that directs wallets to the load balancer."""
    network: Path

    def wallets_file(self, folder: Path) -> str:
        """Return a copy of network.json that lists the load balancer, with paths relative to
        `folder`.
        """
        document: dict[str, Any] = json.loads(self.network.read_text("utf-8-sig"))
        document["genesis"] = _seen_from(folder, self.network, document["genesis"])
        for name in ("endpoints", "observers", "books", "book_shards"):
            for entry in document.get(name, ()):
                if isinstance(entry, dict) and entry.get("certificate"):
                    entry["certificate"] = _seen_from(folder, self.network, entry["certificate"])
        return json.dumps(document | {"balancers": self.balancers}, indent=2) + "\n"


def haproxy_plan(
    network: Path, listen: str, web3: Sequence[str], user: str, socket: Path | None
) -> HaproxyPlan:
    """Build the output of `tallystick network edge haproxy`. Raise `OperationalError` or `BadFile`
    for unusable input.
    """
    file = _file(network)
    known, first = NetworkFile.load(file), address_of(listen)
    services = [haproxy.nodes(first, back_ends_of(known.endpoints, file.parent))]
    balancers = {"endpoints": [f"https://{first}"]}
    if known.books:
        behind = back_ends_of(known.books, file.parent)
        services.append(haproxy.books(first.after(1), behind))
        balancers["books"] = [f"https://{first.after(1)}"]
        if web3:
            services.append(haproxy.web3(first.after(2), _web3_backends(web3, behind)))
    elif web3:
        raise OperationalError(
            f"--web3 requires a books service in {file}, because a web3 server uses the books "
            "service's TLS certificate"
        )
    for path in (socket,) if socket is not None else ():
        if not str(path).isprintable():
            raise OperationalError(
                f"{str(path)!r}: the path contains characters that are not allowed in a "
                "configuration file"
            )
    return HaproxyPlan(haproxy.configuration(services, user, socket), balancers, file)


@dataclass(frozen=True, slots=True)
class SitePlan:
    """The generated nginx setup for one network's web pages."""

    text: str
    """nginx's configuration."""
    trusted: Path
    certificates: bytes
    """The books service certificates, to be written to `trusted`."""


def nginx_plan(network: Path, site: Site, trusted: Path) -> SitePlan:
    """Build the nginx configuration and the bundle of upstream certificates for
    `tallystick network edge nginx`.

    `trusted` is the path where the books service certificates will be stored.
    """
    file = _file(network)
    books = NetworkFile.load(file).books
    if not books:
        raise OperationalError(
            f"{file} lists no books service, so the proxy has no web pages to serve"
        )
    for path in (site.certificate, site.key):
        if not path.is_file():
            raise OperationalError(f"{path}: no such file")
    behind = back_ends_of(books, file.parent)
    certificates = [_certificates_in(each.certificate) for each in behind]
    shown = common_name(certificates)
    text = nginx.configuration(site, [each.address for each in behind], trusted, shown)
    return SitePlan(text, trusted, b"".join(certificates))


def _certificates_in(path: Path) -> bytes:
    try:
        return extract_certificates(path.read_bytes())
    except ValueError:
        raise OperationalError(f"{path} does not contain a PEM certificate") from None


def _file(network: Path) -> Path:
    return network / "network.json" if network.is_dir() else network


def _web3_backends(addresses: Sequence[str], books: Sequence[BackEnd]) -> tuple[BackEnd, ...]:
    """Return the load balancer backends for the web3 (Ethereum JSON-RPC) servers.

    Each uses the certificate of the books service on the same host, or else of the one at the same
    list index.
    """
    found = []
    for number, text in enumerate(addresses):
        address = address_of(text)
        beside = next((each for each in books if each.address.host == address.host), None)
        shown = beside or books[number % len(books)]
        found.append(BackEnd(f"door-{number + 1}", address, shown.certificate))
    return tuple(found)


def _seen_from(folder: Path, network: Path, path: str) -> str:
    return os.path.relpath((network.parent / path).resolve(), folder.resolve())
