"""Makes tokens for a trial network: an ES256 issuer key, and tokens signed with it.

In production a bank has an issuer (OAuth2) and gives the node its JWKS file; nothing here is needed then.
"""

import json
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from joserfc import jwt
from joserfc.jwk import ECKey

from tallystick.network.wire.faults import OperationalError
from tallystick.network.wire.ids import ParticipantId
from tallystick.node.api import bounds
from tallystick.node.api.tokens import Scope, accounts_of

DAYS_MAX = 3_650
"""A token of a trial network is valid for ten years at most."""


def make_issuer(folder: Path) -> ECKey:
    """Make an issuer key, write it to `issuer.key` (0600) and its public half to `jwks.json`, and return it."""
    key = ECKey.generate_key("P-256", auto_kid=True)
    write_private(folder / "issuer.key", key.as_pem(private=True))
    public = {**key.as_dict(private=False), "alg": "ES256", "use": "sig"}
    (folder / "jwks.json").write_text(json.dumps({"keys": [public]}, indent=2) + "\n")
    return key


def load_issuer(folder: Path) -> ECKey:
    """Return the issuer's key. Raises `OperationalError` if the file is missing or is not a key."""
    path = folder / "issuer.key"
    try:
        key = ECKey.import_key(path.read_bytes())
    except FileNotFoundError:
        raise OperationalError(
            f"{path}: there is no such file. Is this a folder that `tallystick network init` made?"
        ) from None
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    except ValueError as error:
        raise OperationalError(f"{path} is not an EC key in PEM form: {error}") from None
    key.ensure_kid()
    return key


def bound_to(named: list[str], scopes: frozenset[Scope]) -> list[str]:
    """Return the accounts, in hex, to which a token with these scopes is bound. Raises `ValueError`, which says what
    does not go together."""
    if Scope.READ_ACCOUNTS not in scopes:
        if named:
            raise ValueError("--account is for --scope read:accounts")
        return []
    if scopes & {Scope.READ_OWN, Scope.READ_ALL}:
        raise ValueError(
            "nodes would show more than these accounts to such a token: leave out read:own and read:all"
        )
    if scopes & {Scope.GATEWAY, Scope.COMPLIANCE}:
        raise ValueError(
            "gateway and compliance act for the whole bank and cannot be bound to accounts: "
            "issue a separate token for them"
        )
    try:
        return sorted(each.hex() for each in accounts_of(named, scopes))
    except ValueError:
        most = bounds.ACCOUNTS_PER_PRINCIPAL_MAX
        raise ValueError(
            f"--scope read:accounts takes --account with 40 hex digits, 1 to {most} times"
        ) from None


def issue(
    key: ECKey,
    chain: int,
    subject: str,
    scopes: Iterable[Scope],
    participant: ParticipantId | None,
    expires_s: int,
    accounts: Sequence[str] = (),
) -> str:
    """Return a signed token. `expires_s` is in seconds since 1970; `accounts` are those to which it is bound, in
    hex."""
    claims: dict[str, object] = {
        "sub": subject,
        "aud": str(chain),
        "exp": expires_s,
        "scope": " ".join(sorted(scope.value for scope in scopes)),
    }
    if participant is not None:
        claims["participant"] = participant
    if accounts:
        claims["accounts"] = list(accounts)
    return jwt.encode({"alg": "ES256", "kid": str(key.kid)}, claims, key)


def write_private(path: Path, content: bytes) -> None:
    """Write a new file that only its owner may read (0600), never over an existing one."""
    handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(handle, "wb") as file:
        file.write(content)
