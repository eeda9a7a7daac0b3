"""`AppToken`: an app's own token from its bank's issuer (client credentials, RFC 6749, 4.4), renewed before it expires.

    token = AppToken.load("payments.toml")
    async with Wallet.connect("network.json", signer, token=token) as wallet: ...

Decided here: when a new token is asked for. While the issuer is silent, the old one is used until it expires. Not here: what a token
permits, which its issuer and the nodes decide.
"""

import asyncio
import time
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.network_file import read_bounded
from tallystick.wallet.transport.secret_file import read_secret_text

if TYPE_CHECKING:
    from tallystick.network.openid_client import Issuer, TokenResponse

FILE_BYTES_MAX: Final = 64 * 1024
EARLY: Final = 0.2
"""A token is renewed when this part of its time is left."""
AGAIN_S: Final = 5.0
"""Between two attempts to renew one that still works."""
_FIELDS: Final = frozenset(
    {"issuer", "client", "secret", "authority", "certificate", "key", "scope"}
)


class AppToken:
    """The token of one app. Give it to a wallet in the place of a token's text."""

    def __init__(
        self,
        issuer: str,
        client: str,
        secret: str = "",
        *,
        authority: Path | None = None,
        certificate: tuple[Path, Path] | None = None,
        scope: str = "",
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """`issuer`: its address, as its tokens name it. `authority`: PEM file of those whose TLS certificates are believed there; None: the
        system's. `certificate`: files of a client certificate and its key, for an issuer that binds tokens to it. `scope`: what to ask for,
        with spaces between, at an issuer that gives nothing unasked."""
        self.issuer, self.client, self.scope = issuer, client, scope
        self.certificate = certificate
        self._secret, self._authority, self._clock_s = secret, authority, clock_s
        self._asked: Issuer | None = None
        self._granted: TokenResponse | None = None
        self._since_s = self._tried_s = float("-inf")
        self._gate = asyncio.Lock()

    @classmethod
    def load(cls, path: Path | str) -> "AppToken":
        """Read a TOML file with `issuer` and `client`, and with `secret` or `certificate` and `key`, which name files beside it; perhaps
        `authority` and `scope`. `BadFile` says what is wrong."""
        path = Path(path)
        hint = "It names `issuer`, `client` and `secret`, or `certificate` and `key`."
        try:
            found = tomllib.loads(read_bounded(path, FILE_BYTES_MAX).decode("utf-8-sig"))
        except ValueError as error:
            raise BadFile(f"{path} is not TOML: {error}", hint=hint) from None
        for name, value in found.items():
            if name not in _FIELDS or not isinstance(value, str) or not value:
                raise BadFile(f"{path}: {name} is no setting of an app, or not text", hint=hint)
        for name in ("issuer", "client"):
            if name not in found:
                raise BadFile(f"{path}: {name} is missing", hint=hint)
        if ("certificate" in found) != ("key" in found) or not {"secret", "key"} & set(found):
            raise BadFile(f"{path}: wants secret, or certificate and key", hint=hint)
        files = {
            name: path.parent / found[name]
            for name in ("secret", "authority", "certificate", "key")
            if name in found
        }
        secret = read_secret_text(files["secret"]).strip() if "secret" in files else ""
        pair = (files["certificate"], files["key"]) if "key" in files else None
        return cls(
            found["issuer"],
            found["client"],
            secret,
            authority=files.get("authority"),
            certificate=pair,
            scope=found.get("scope", ""),
        )

    def _settings(self) -> tuple[object, ...]:
        return (
            self.issuer,
            self.client,
            self._secret,
            self._authority,
            self.certificate,
            self.scope,
        )

    def __eq__(self, other: object) -> bool:
        """Whether both ask the same issuer for the same app."""
        return isinstance(other, AppToken) and self._settings() == other._settings()

    def __hash__(self) -> int:
        return hash(self._settings())

    def __repr__(self) -> str:
        return f"AppToken({self.issuer!r}, {self.client!r})"

    async def current(self) -> str:
        """Return a token that works now. `OperationalError` says why there is none."""
        async with self._gate:
            age_s = self._clock_s() - self._since_s
            granted = self._granted
            left_s = 0.0 if granted is None else granted.lasts_s - age_s
            if granted is not None and left_s > granted.lasts_s * EARLY:
                return granted.token
            if granted is not None and left_s > 0 and self._clock_s() - self._tried_s < AGAIN_S:
                return granted.token
            self._tried_s = self._clock_s()
            try:
                self._granted = await self._ask()
            except OperationalError:
                if granted is None or left_s <= 0:
                    raise
                return granted.token
            self._since_s = self._tried_s
            return self._granted.token

    def refused(self, token: str) -> None:
        """Forget this token: a node does not take it any more."""
        if self._granted is not None and self._granted.token == token:
            self._granted = None

    async def _ask(self) -> "TokenResponse":
        from tallystick.network.openid_client import Client, Issuer

        if self._asked is None:
            self._asked = Issuer(self.issuer, self._authority, self.certificate)
        form = {"grant_type": "client_credentials"}
        if self.scope:
            form["scope"] = self.scope
        return await self._asked.grant(Client(self.client, self._secret), form)
