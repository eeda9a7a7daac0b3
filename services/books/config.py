"""Loads and validates the books service's configuration file, `books.toml`.

Unknown settings are errors, and all errors are reported together. Paths are relative to the file.
"""

import tomllib
from dataclasses import MISSING, dataclass, fields
from pathlib import Path
from typing import Any, Final, Literal

from tallystick.network.wire.errors import OperationalError
from tallystick.server.config import describe_toml_error
from tallystick.server.ratelimit.redis_address import redis_address
from tallystick.server.ratelimit.settings import PER_S_MAX, routes_in
from tallystick.services.books.time_zones import zone_of

LogLevel = Literal["debug", "info", "warning", "error"]
BYTES_MAX: Final = 256 * 1024
CACHE_MB_MAX: Final = 4_096
KEEP_YEARS_MAX: Final = 100
_LEVELS: Final = ("debug", "info", "warning", "error")


@dataclass(frozen=True, slots=True)
class BooksConfig:
    """The settings in `books.toml`."""

    network: Path
    """Path of network.json, which lists the nodes and has the genesis document used for
    verification.
    """
    token: Path
    """File with an access token (scope read:all) that the service uses to read blocks from
    nodes.
    """
    tls_key: Path
    """The service's own TLS private key, in PEM format, with mode 0600."""
    tls_certificate: Path
    """The service's TLS certificate, in PEM format."""

    name: str = "books"
    """Display name, used in logs and status responses."""
    database: str = "sqlite:///books.sqlite"
    """`sqlite:///FILE` (relative to this file) or `postgresql://USER@HOST/NAME`. Put passwords in
    ~/.pgpass.
    """
    people_keys: str = ""
    """Database for the keys that encrypt personal data, as a URL like `database`.

    If empty, SQLite uses people-keys.sqlite next to `database`. PostgreSQL uses `database` itself,
    so its backups then contain the keys too.
    """
    keep_years: int = 5
    """Retention period in years after a person's last record: 5 under EU AML rules, 10 under
    OFAC.
    """
    replica: str = ""
    """URL of a PostgreSQL read replica. If empty, reads go to `database`."""
    cache: str = ""
    """Redis cache shared by several servers: `redis://HOST:PORT/DB?password_file=FILE` or
    `rediss://…`.

    If empty, there is no shared cache.
    """
    cache_mb: int = 32
    """Size of the in-process query cache in megabytes. The default holds about 4,000 pages; 0
    disables it.
    """
    requests_per_s: int = 500
    """Rate limit per principal. A page takes 1 to 2 ms, so one busy client leaves capacity for
    others.
    """
    bank_requests_per_s: int = 0
    """Rate limit for all principals of one bank, across all routes. 0 disables it."""
    route_requests_per_s: str = ""
    """Per-bank rate limits for individual routes, such as `statement=5, history=100`."""
    limits_store: str = ""
    """Redis URL through which several servers share rate limits. If empty, each counts
    separately.
    """
    jwks: Path | None = None
    """The identity provider's public keys. The service accepts the same tokens as a node."""
    issuers: Path | None = None
    """Identity providers whose keys are fetched, as for a node. Users can also sign in through
    them.

    Either this or `jwks` is required.
    """
    principals: Path | None = None
    """Clients that authenticate with a TLS certificate, as for a node."""
    follow: tuple[str, ...] = ()
    """Names of the nodes to read blocks from, in order of preference. If empty, all in
    network.json.
    """
    api_host: str = "127.0.0.1"
    """Address to listen on. Defaults to loopback."""
    api_port: int = 7690
    """TCP port of the API and the web pages."""
    time_zone: str = "UTC"
    """The network's time zone, such as Europe/Zurich. It determines when each day starts."""
    webhooks: tuple[str, ...] = ()
    """Allowlist of webhook hosts, each `HOST` or `HOST:PORT`. If empty, no webhooks are allowed."""
    metrics_open: bool = False
    """Serve metrics without authentication to clients on this machine."""
    log_level: LogLevel = "info"


def load_config(path: Path) -> BooksConfig:
    """Load and validate a configuration file. Raises `OperationalError` listing every problem."""
    found, faults = _read(document_in(path), path.parent)
    if faults:
        raise OperationalError(f"{path}: " + "; ".join(faults))
    return BooksConfig(**found)


def document_in(path: Path) -> dict[str, Any]:
    """Read and parse a TOML file. Raises `OperationalError` if it is unreadable, invalid or too
    large.
    """
    try:
        with path.open("rb") as file:
            content = file.read(BYTES_MAX + 1)
        if len(content) > BYTES_MAX:
            raise OperationalError(f"{path} is larger than {BYTES_MAX} bytes")
        return tomllib.loads(content.decode("utf-8-sig"))
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    except ValueError as error:
        raise OperationalError(f"{path} is not valid TOML: {describe_toml_error(error)}") from None


def _read(document: dict[str, Any], folder: Path) -> tuple[dict[str, Any], list[str]]:
    """Convert a parsed TOML document into `BooksConfig` arguments. Also return any errors."""
    known = {field.name: field for field in fields(BooksConfig)}
    faults = [f"unknown setting {name!r}" for name in sorted(set(document) - set(known))]
    found: dict[str, Any] = {}
    for name, field in known.items():
        if name not in document:
            if field.default is MISSING:
                faults.append(f"{name} is missing")
            continue
        value, kind = document[name], str(field.type)
        wanted = _WANTED.get(kind, (str, "a string"))
        if not isinstance(value, wanted[0]) or (wanted[0] is int and isinstance(value, bool)):
            faults.append(f"{name} must be {wanted[1]}, not {value!r}")
        elif "Path" in kind:
            found[name] = folder / str(value)
        elif isinstance(value, list):
            if not all(isinstance(each, str) for each in value):
                faults.append(f"{name} must contain only strings")
            found[name] = tuple(value)
        else:
            found[name] = value
    faults += _wrong(found)
    return found, faults


_WANTED: Final[dict[str, tuple[type, str]]] = {
    str(int): (int, "an integer"),
    str(bool): (bool, "true or false"),
    str(tuple[str, ...]): (list, "a list of strings"),
}


def _wrong(found: dict[str, Any]) -> list[str]:
    faults = []
    if "jwks" not in found and "issuers" not in found:
        faults.append("either jwks or issuers must be set, so that clients can authenticate")
    if not 0 <= found.get("api_port", 0) <= 65_535:
        faults.append(f"api_port must be between 0 and 65535, not {found['api_port']}")
    if found.get("log_level", "info") not in _LEVELS:
        faults.append(f"log_level must be one of {', '.join(_LEVELS)}, not {found['log_level']!r}")
    for name, lowest, highest in (
        ("cache_mb", 0, CACHE_MB_MAX),
        ("keep_years", 0, KEEP_YEARS_MAX),
        ("requests_per_s", 1, PER_S_MAX),
        ("bank_requests_per_s", 0, PER_S_MAX),
    ):
        if not lowest <= found.get(name, lowest) <= highest:
            faults.append(f"{name} must be between {lowest} and {highest}, not {found[name]}")
    for name in ("cache", "limits_store"):
        try:
            if found.get(name):
                redis_address(found[name], Path())
        except OperationalError as error:
            faults.append(f"{name}: {error}")
    try:
        routes_in(found.get("route_requests_per_s", ""))
    except OperationalError as error:
        faults.append(str(error))
    try:
        zone_of(found.get("time_zone", "UTC"))
    except ValueError as why:
        faults.append(f"time_zone is {found['time_zone']!r}, {why}")
    return faults


def database_url(config: BooksConfig, folder: Path) -> str:
    """Return the database URL, resolving a relative SQLite path against `folder`."""
    file = config.database.removeprefix("sqlite:///")
    if file == config.database:
        return config.database
    return f"sqlite:///{folder / file}"
