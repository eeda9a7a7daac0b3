"""Reads the list of token issuers that are asked for their keys, and says what each one may give.

Decided here: a bank's own issuer speaks for that bank alone, and gives no scope that the list does not name; both must be written out.
Not here: how keys are found (`server.auth.oidc_discovery`), how a token is verified (`server.auth.tokens`), how people sign in (`services.books.web`).
"""

import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.network.openid_client import Issuer
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import ParticipantId
from tallystick.server import bounds
from tallystick.server.auth.tokens import SCOPE_CLAIMS, Powers, Scope, known_scopes

ANY: Final = "any"
"""Written in the place of a participant's number: this issuer may speak for every bank."""

_FIELDS: Final = frozenset(
    {
        "name",
        "url",
        "authority",
        "participant",
        "scopes",
        "certificates",
        "people",
        "audience",
        "scope_claims",
    }
)
_PEOPLE: Final = frozenset({"client", "secret", "acr", "amr", "scope"})


@dataclass(frozen=True, slots=True)
class People:
    """How people sign in to the books' pages with this issuer."""

    client: str
    """The books' client id there."""
    secret: Path
    """File with the client's secret in its first line."""
    acr: frozenset[str] = frozenset()
    amr: frozenset[str] = frozenset()
    """What proves a second factor: `acr` is one of these, or `amr` names one of those."""
    scope: str = "openid"
    """What is asked for when somebody signs in, with spaces between."""


@dataclass(frozen=True, slots=True)
class IssuerEntry:
    """One issuer of the list."""

    name: str
    """For people; in logs, metrics and on the sign-in page."""
    url: str
    """What its tokens have as `iss`, and where its discovery document lies."""
    powers: Powers
    authority: Path | None = None
    """Whose TLS certificates are believed there; None: the system's authorities."""
    certificates: Path | None = None
    """Authorities whose client certificates may be presented beside a token. They give no right by themselves."""
    people: People | None = None
    audience: str = ""
    """What its tokens have as `aud`; empty: the network's number."""
    scope_claims: tuple[str, ...] = SCOPE_CLAIMS
    """Where its tokens name their scopes: the first of these claims that a token has."""

    def client(self) -> Issuer:
        """What asks it."""
        return Issuer(self.url, self.authority)


def load_issuers(path: Path) -> tuple[IssuerEntry, ...]:
    """Read the list, `[[issuer]] name, url, participant, scopes, authority?, certificates?, [issuer.people]?`. Raises `ValueError`, which
    says what is wrong, and `OSError`."""
    try:
        document = tomllib.loads(path.read_bytes().decode("utf-8-sig"))
    except ValueError as error:
        raise ValueError(f"{path}: is not TOML: {error}") from None
    entries = document.pop("issuer", [])
    if document:
        raise ValueError(f"{path}: unknown field {min(document)}; issuers are [[issuer]] tables")
    if not isinstance(entries, list) or not 1 <= len(entries) <= bounds.ISSUERS_MAX:
        raise ValueError(f"{path}: wants 1 to {bounds.ISSUERS_MAX} [[issuer]] tables")
    found = tuple(
        _entry(entry, path.parent, f"{path}: issuer {n}") for n, entry in enumerate(entries)
    )
    for field in ("name", "url"):
        if len({getattr(each, field) for each in found}) != len(found):
            raise ValueError(f"{path}: two issuers have the same {field}")
    return found


def _entry(entry: Mapping[str, object], folder: Path, where: str) -> IssuerEntry:
    if unknown := set(entry) - _FIELDS:
        raise ValueError(f"{where}: unknown field {min(unknown)}")
    name = _text(entry, "name", where)
    if not name.isprintable() or len(name) > 64:
        raise ValueError(f"{where}: name wants 1 to 64 characters of one line")
    where = f"{where} ({name})"
    scopes = entry.get("scopes")
    if not isinstance(scopes, list) or not scopes or len(known_scopes(scopes)) != len(scopes):
        raise ValueError(f"{where}: scopes must be of {[scope.value for scope in Scope]}")
    participant = _participant(entry.get("participant"), where)
    if participant is not None and Scope.READ_ACCOUNTS in scopes:
        raise ValueError(
            f'{where}: read:accounts wants participant = "{ANY}": no account says whose it is, so this issuer could open other banks\''
        )
    people = entry.get("people")
    found = IssuerEntry(
        name,
        _text(entry, "url", where),
        Powers(known_scopes(scopes), participant),
        _file(entry, "authority", folder, where),
        _file(entry, "certificates", folder, where),
        None if people is None else _people(people, folder, f"{where}: people"),
        _text(entry, "audience", where) if "audience" in entry else "",
        _ordered(entry.get("scope_claims", list(SCOPE_CLAIMS)), f"{where}: scope_claims"),
    )
    try:
        found.client()
    except OperationalError as error:
        raise ValueError(f"{where}: {error}") from None
    return found


def _participant(value: object, where: str) -> ParticipantId | None:
    if value == ANY:
        return None
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value < 2**32:
        return ParticipantId(value)
    raise ValueError(
        f'{where}: participant wants the number of the one bank that it speaks for, or "{ANY}"'
    )


def _people(table: object, folder: Path, where: str) -> People:
    if not isinstance(table, dict):
        raise ValueError(f"{where}: wants a table [issuer.people]")
    if unknown := set(table) - _PEOPLE:
        raise ValueError(f"{where}: unknown field {min(unknown)}")
    secret = _file(table, "secret", folder, where)
    if secret is None:
        raise ValueError(f"{where}: secret is missing, the file with the client's secret")
    acr, amr = (_texts(table.get(name, []), f"{where}: {name}") for name in ("acr", "amr"))
    if not acr and not amr:
        raise ValueError(
            f'{where}: wants acr or amr, the values that prove a second factor, such as amr = ["otp"]'
        )
    asked = _text(table, "scope", where).split() if "scope" in table else []
    scope = " ".join(dict.fromkeys(["openid", *asked]))
    return People(_text(table, "client", where), secret, acr, amr, scope)


def _text(entry: Mapping[str, object], field: str, where: str) -> str:
    value = entry.get(field)
    if not isinstance(value, str) or not value:
        raise ValueError(f"{where}: {field} is missing, or not text")
    return value


def _texts(value: object, where: str) -> frozenset[str]:
    return frozenset(_ordered(value, where))


def _ordered(value: object, where: str) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(each, str) and each for each in value):
        raise ValueError(f"{where} wants a list of texts")
    return tuple(value)


def _file(entry: Mapping[str, object], field: str, folder: Path, where: str) -> Path | None:
    if field not in entry:
        return None
    path = folder / _text(entry, field, where)
    if not path.is_file():
        raise ValueError(f"{where}: {field}: there is no file {path}")
    return path
