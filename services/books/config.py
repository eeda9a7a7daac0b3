"""What one process of the books needs to know: one frozen dataclass from one TOML file, `books.toml`.

Unknown fields are errors, and all faults are told at once. Paths are relative to the file.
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
    """See the module."""

    network: Path
    """network.json: which nodes there are, and the genesis document that everything is checked against."""
    token: Path
    """File with a token of scope read:all, by which the books read blocks from nodes."""
    tls_key: Path
    """PEM; of the books alone, 0600."""
    tls_certificate: Path
    """PEM."""

    name: str = "books"
    """For people; in logs and status."""
    database: str = "sqlite:///books.sqlite"
    """`sqlite:///FILE`, relative to this file, or `postgresql://USER@HOST/NAME`. Passwords stand in PostgreSQL's own ~/.pgpass."""
    people_keys: str = ""
    """Where the keys lie that seal what is about people: `sqlite:///FILE`, relative to this file, or `postgresql://USER@HOST/NAME`. Empty:
    people-keys.sqlite beside a SQLite `database`, and in a PostgreSQL one itself, whose copies then hold keys as well."""
    keep_years: int = 5
    """How long the law wants records about people kept after the last of them: 5 by the EU's rules on money laundering, 10 under OFAC."""
    replica: str = ""
    """PostgreSQL only: where reads go; empty: to `database`."""
    cache: str = ""
    """`redis://HOST:PORT/DB?password_file=FILE` or `rediss://…`: a Redis in which several servers share what they remember;
    empty: none."""
    cache_mb: int = 32
    """Megabytes of answers that this process remembers by itself, some 4,000 pages; 0: none."""
    requests_per_s: int = 500
    """Requests of one principal per second: a page costs one or two milliseconds, so a busy client leaves room for others."""
    bank_requests_per_s: int = 0
    """Requests of all principals of one bank per second, at any route; 0: no limit beside that of each principal."""
    route_requests_per_s: str = ""
    """The same for single routes, as in `statement=5, history=100`."""
    limits_store: str = ""
    """`redis://…` or `rediss://…`: the Redis through which several gateways share these quotas; empty: each counts by itself."""
    jwks: Path | None = None
    """Public keys of the token issuer: whoever may ask a node may ask the books."""
    issuers: Path | None = None
    """Token issuers that are asked for their keys, as for a node; people may sign in with them. It or `jwks` is there."""
    principals: Path | None = None
    """Clients that are known by a certificate, as for a node."""
    follow: tuple[str, ...] = ()
    """Names of the nodes whose blocks are read, in this order; empty: all of network.json."""
    api_host: str = "127.0.0.1"
    """Address to listen on. Loopback until an operator says otherwise."""
    api_port: int = 7690
    """TCP port of the pages and the interface."""
    time_zone: str = "UTC"
    """In which a day begins at midnight: the network's own, as in Europe/Zurich."""
    webhooks: tuple[str, ...] = ()
    """Hosts that webhooks may go to, each `HOST` or `HOST:PORT`; empty: none."""
    metrics_open: bool = False
    """Metrics without a token for whoever asks from this machine."""
    log_level: LogLevel = "info"


def load_config(path: Path) -> BooksConfig:
    """The configuration in a file; `OperationalError` names every fault of it."""
    found, faults = _read(document_in(path), path.parent)
    if faults:
        raise OperationalError(f"{path}: " + "; ".join(faults))
    return BooksConfig(**found)


def document_in(path: Path) -> dict[str, Any]:
    """What a TOML file says. `OperationalError` if it cannot be read, or is too large for a configuration."""
    try:
        with path.open("rb") as file:
            content = file.read(BYTES_MAX + 1)
        if len(content) > BYTES_MAX:
            raise OperationalError(f"{path} is larger than {BYTES_MAX} bytes")
        return tomllib.loads(content.decode("utf-8-sig"))
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    except ValueError as error:
        raise OperationalError(f"{path} is not TOML: {describe_toml_error(error)}") from None


def _read(document: dict[str, Any], folder: Path) -> tuple[dict[str, Any], list[str]]:
    """What the file says, ready for the dataclass, and what is wrong with it."""
    known = {field.name: field for field in fields(BooksConfig)}
    faults = [f"there is no setting {name!r}" for name in sorted(set(document) - set(known))]
    found: dict[str, Any] = {}
    for name, field in known.items():
        if name not in document:
            if field.default is MISSING:
                faults.append(f"{name} is missing")
            continue
        value, kind = document[name], str(field.type)
        wanted = _WANTED.get(kind, (str, "text"))
        if not isinstance(value, wanted[0]) or (wanted[0] is int and isinstance(value, bool)):
            faults.append(f"{name} is {value!r}, not {wanted[1]}")
        elif "Path" in kind:
            found[name] = folder / str(value)
        elif isinstance(value, list):
            if not all(isinstance(each, str) for each in value):
                faults.append(f"{name} holds something that is not text")
            found[name] = tuple(value)
        else:
            found[name] = value
    faults += _wrong(found)
    return found, faults


_WANTED: Final[dict[str, tuple[type, str]]] = {
    str(int): (int, "a number"),
    str(bool): (bool, "true or false"),
    str(tuple[str, ...]): (list, "a list of texts"),
}


def _wrong(found: dict[str, Any]) -> list[str]:
    faults = []
    if "jwks" not in found and "issuers" not in found:
        faults.append("jwks is missing, and issuers too: nobody could ask")
    if not 0 <= found.get("api_port", 0) <= 65_535:
        faults.append(f"api_port is {found['api_port']}, not within 0 to 65535")
    if found.get("log_level", "info") not in _LEVELS:
        faults.append(f"log_level is {found['log_level']!r}, not one of {', '.join(_LEVELS)}")
    for name, lowest, highest in (
        ("cache_mb", 0, CACHE_MB_MAX),
        ("keep_years", 0, KEEP_YEARS_MAX),
        ("requests_per_s", 1, PER_S_MAX),
        ("bank_requests_per_s", 0, PER_S_MAX),
    ):
        if not lowest <= found.get(name, lowest) <= highest:
            faults.append(f"{name} is {found[name]}, not within {lowest} to {highest}")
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
    """The URL of the database, a SQLite file's path relative to `folder` made whole."""
    file = config.database.removeprefix("sqlite:///")
    if file == config.database:
        return config.database
    return f"sqlite:///{folder / file}"
