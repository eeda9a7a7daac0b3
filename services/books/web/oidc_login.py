"""Sign-in through a bank's identity provider, using the OpenID Connect authorization code flow with
PKCE (RFC 7636), state and nonce.

A user is signed in only if all of these conditions hold:

- The response belongs to a sign-in that this browser started.
- The ID token was issued by the provider for this client.
- The user authenticated with a second factor.
- The nodes would accept the access token. That token determines what the user may see.

Routes and cookies are handled in `login` and `oidc_routes`. Key discovery is shared with the node
API.
"""

import asyncio
import hmac
import secrets
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final
from urllib.parse import urlencode

import structlog

from tallystick.network.openid_client import Client, TokenResponse
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.identity_providers import LoginSettings
from tallystick.server.auth.oidc_discovery import ProviderKeyCache
from tallystick.server.auth.tokens import Principal, TokenVerifier, UnknownKey, claims_in
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.login_methods import identity_of
from tallystick.services.books.web.sessions import Identity
from tallystick.wallet.tabular.text_encoding import secret_in

SIGN_IN_TIMEOUT_MS: Final = 15 * 60_000
"""Time allowed for signing in at the provider. Long enough to find a phone or reset a password."""
EXCHANGES_MAX: Final = 16
"""Maximum number of concurrent authorization code exchanges. Further exchanges wait."""
SECRET_BYTES_MAX: Final = 16 * 1024

log = structlog.get_logger("tallystick.books.pages")


@dataclass(frozen=True, slots=True)
class PendingSignIn:
    """State of a sign-in in progress, stored in an encrypted cookie."""

    issuer: str
    state: str
    nonce: str
    verifier: str
    next: str
    back: str
    """The redirect URI: this server's callback URL as the browser sees it."""
    ends_ms: int


@dataclass(frozen=True, slots=True)
class CompletedSignIn:
    """The result of a successful OpenID Connect sign-in."""

    identity: Identity
    id_token: str
    """Tells the provider which user to sign out (`id_token_hint`)."""
    next: str


class IssuerSignIn:
    """OpenID Connect client for the currently configured identity providers."""

    def __init__(
        self,
        issuers: Mapping[str, ProviderKeyCache],
        tokens: TokenVerifier,
        viewer_of: Callable[[Principal], Viewer],
        now_ms: Callable[[], int],
    ) -> None:
        self._issuers, self._tokens = issuers, tokens
        self._viewer_of, self._now_ms = viewer_of, now_ms
        self._exchanges = asyncio.Semaphore(EXCHANGES_MAX)

    def names(self) -> list[str]:
        """Return the names of the identity providers that offer interactive sign-in."""
        return [known.name for known in self._issuers.values() if known.entry.people is not None]

    async def begin(self, name: str, back: str, next_: str) -> tuple[str, PendingSignIn]:
        """Return the provider's authorization URL and the state to store in the browser. Raise
        `Refused` if the provider is unknown or unavailable.
        """
        known, people = self._named(name)
        if known.offer is None:
            await known.refresh_and_wait()  # concurrent requests share this refresh
        offer = known.offer
        if offer is None:  # discovery is incomplete; do not redirect to a provider that may hang
            raise _provider_unavailable(name)
        if not offer.sign_in:
            raise Refused(RejectReason.NOT_FOUND, f"{name} does not support browser sign-in.")
        state, nonce, verifier = (secrets.token_urlsafe(32) for _ in range(3))
        ends_ms = self._now_ms() + SIGN_IN_TIMEOUT_MS
        way = PendingSignIn(known.entry.url, state, nonce, verifier, next_, back, ends_ms)
        challenge = urlsafe_b64encode(sha256(way.verifier.encode()).digest()).rstrip(b"=").decode()
        asked = {
            "response_type": "code",
            "client_id": people.client,
            "redirect_uri": back,
            "scope": people.scope,
            "state": way.state,
            "nonce": way.nonce,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        if people.acr:
            asked["acr_values"] = " ".join(sorted(people.acr))
        return _with_query(offer.sign_in, asked), way

    async def end(self, way: PendingSignIn | None, answer: Mapping[str, str]) -> CompletedSignIn:
        """Complete the sign-in from the provider's callback parameters. Raise `Refused` with a
        message for the user on failure.
        """
        if way is None or not hmac.compare_digest(
            way.state.encode(), answer.get("state", "").encode()
        ):
            raise _refused(
                "This sign-in has expired or was started in another browser. Sign in again."
            )
        known = self._issuers.get(way.issuer)
        if (
            known is None
            or known.entry.people is None
            or answer.get("iss", way.issuer) != way.issuer
        ):
            raise _refused(
                "This sign-in was started with a different identity provider. Sign in again."
            )
        if "code" not in answer:
            why = "".join(each for each in answer.get("error", "") if each.isprintable())[:100]
            raise _refused(f"{known.name} did not sign you in{f' ({why})' if why else ''}.")
        granted = await self._exchange(known, known.entry.people, way, answer["code"])
        claims = await self._claims(known, known.entry.people, granted.id_token, way.nonce)
        principal = await self._principal(known, granted.token)
        name = claims.get("preferred_username")
        identity = identity_of(granted.token, principal, self._viewer_of)
        shown = str(name)[:64] if name else identity.name
        return CompletedSignIn(replace(identity, name=shown), granted.id_token, way.next)

    def logout_url(self, identity: Identity, id_token: str, back: str) -> str:
        """Return the provider's sign-out URL for this user, or "" if there is none."""
        known = self._issuers.get(identity.issuer)
        offer = None if known is None else known.offer
        if known is None or known.entry.people is None or offer is None or not offer.sign_out:
            return ""  # do not redirect to a provider that is unreachable
        asked = {"client_id": known.entry.people.client, "post_logout_redirect_uri": back}
        return _with_query(
            offer.sign_out, asked | ({"id_token_hint": id_token} if id_token else {})
        )

    def _named(self, name: str) -> tuple[ProviderKeyCache, LoginSettings]:
        for known in self._issuers.values():
            if known.name == name and known.entry.people is not None:
                return known, known.entry.people
        raise Refused(
            RejectReason.NOT_FOUND, "Unknown identity provider. Choose one of the options below."
        )

    async def _exchange(
        self, known: ProviderKeyCache, people: LoginSettings, way: PendingSignIn, code: str
    ) -> TokenResponse:
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": way.back,
            "code_verifier": way.verifier,
        }
        try:
            secret = secret_in(
                (await asyncio.to_thread(people.secret.read_bytes))[:SECRET_BYTES_MAX]
            )
            async with self._exchanges:
                return await known.issuer.grant(Client(people.client, secret.strip()), form)
        except (OperationalError, OSError) as error:
            log.warning("sign-in failed", issuer=known.name, why=str(error))
            raise _provider_unavailable(known.name) from None

    async def _claims(
        self, known: ProviderKeyCache, people: LoginSettings, id_token: str, nonce: str
    ) -> dict[str, object]:
        """Validate the ID token as OpenID Connect Core 3.1.3.7 requires, and return its claims."""
        try:
            claims = claims_in(id_token, known.keys)
        except UnknownKey:
            await known.refresh_and_wait()
            claims = claims_in(id_token, known.keys)
        audience, expires_s = claims.get("aud"), claims.get("exp")
        ours = (audience if isinstance(audience, list) else [audience]) == [people.client]
        lasts = isinstance(expires_s, int | float) and self._now_ms() < expires_s * 1000
        said = str(claims.get("nonce", "")).encode()
        if claims.get("iss") != known.entry.url or not ours or not lasts:
            raise _refused(
                f"The ID token from {known.name} has the wrong issuer or audience, or has "
                "expired. Ask its administrator to check the configuration and clock."
            )
        if not hmac.compare_digest(said, nonce.encode()):
            raise _refused("This response belongs to a different sign-in attempt. Sign in again.")
        methods = claims.get("amr")
        if claims.get("acr") not in people.acr and not people.amr & set(
            methods if isinstance(methods, list) else ()
        ):
            raise _refused(
                f"A second factor is required, but {known.name} did not ask you for one. Ask "
                "its administrator to enable two-factor authentication."
            )
        return claims

    async def _principal(self, known: ProviderKeyCache, token: str) -> Principal:
        try:
            return self._tokens.principal(token)
        except UnknownKey:
            await known.refresh_and_wait()
            return self._tokens.principal(token)


def _with_query(address: str, asked: Mapping[str, str]) -> str:
    return f"{address}{'&' if '?' in address else '?'}{urlencode(asked)}"


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.UNAUTHENTICATED, sentence)


def _provider_unavailable(name: str) -> Refused:
    return Refused(
        RejectReason.NOT_READY,
        f"{name} is not responding correctly. Try again in a minute, or sign in with a token.",
    )
