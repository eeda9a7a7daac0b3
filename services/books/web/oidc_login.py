"""People sign in with their bank's own issuer: OpenID Connect's authorization code with PKCE (RFC 7636), state and nonce.

Decided here: what must hold before somebody is signed in. The answer belongs to a sign-in that this browser began, the id token is the
issuer's and for us, a second factor was used, and the access token is one that nodes would take: what he may see follows from it. Not here:
the pages and cookies (`login`), how keys are found (`server.auth.oidc_discovery`).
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
from tallystick.server.auth.identity_providers import People
from tallystick.server.auth.oidc_discovery import FoundKeys
from tallystick.server.auth.tokens import Principal, Tokens, UnknownKey, claims_in
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.login_methods import identity_of
from tallystick.services.books.web.sessions import Identity
from tallystick.wallet.tabular.text_encoding import secret_in

WAY_MS: Final = 15 * 60_000
"""How long somebody may take at his issuer: to find his telephone, and a forgotten password."""
EXCHANGES_MAX: Final = 16
"""Codes that are exchanged at once; more wait."""
SECRET_BYTES_MAX: Final = 16 * 1024

log = structlog.get_logger("tallystick.books.pages")


@dataclass(frozen=True, slots=True)
class Way:
    """A sign-in under way, sealed into its browser's cookie."""

    issuer: str
    state: str
    nonce: str
    verifier: str
    next: str
    back: str
    """Where the issuer sends the browser: our own address as the browser knows it."""
    ends_ms: int


@dataclass(frozen=True, slots=True)
class Arrived:
    """Somebody who is signed in."""

    identity: Identity
    id_token: str
    """By which his issuer knows whom to sign out."""
    next: str


class IssuerSignIn:
    """The issuers whose people may sign in, as the list has them now."""

    def __init__(
        self,
        issuers: Mapping[str, FoundKeys],
        tokens: Tokens,
        viewer_of: Callable[[Principal], Viewer],
        now_ms: Callable[[], int],
    ) -> None:
        self._issuers, self._tokens = issuers, tokens
        self._viewer_of, self._now_ms = viewer_of, now_ms
        self._exchanges = asyncio.Semaphore(EXCHANGES_MAX)

    def names(self) -> list[str]:
        """Return the names of the issuers that people may choose from."""
        return [known.name for known in self._issuers.values() if known.entry.people is not None]

    async def begin(self, name: str, back: str, next_: str) -> tuple[str, Way]:
        """Return the issuer's sign-in page and what the browser must bring back. `Refused` if there is none now."""
        known, people = self._named(name)
        if known.offer is None:
            await known.look_again()  # which all who come now share
        offer = known.offer
        if (
            offer is None
        ):  # or it has not answered in full yet: nobody is led to where he might wait
            raise _silent(name)
        if not offer.sign_in:
            raise Refused(RejectReason.NOT_FOUND, f"{name} has no sign-in for people.")
        state, nonce, verifier = (secrets.token_urlsafe(32) for _ in range(3))
        ends_ms = self._now_ms() + WAY_MS
        way = Way(known.entry.url, state, nonce, verifier, next_, back, ends_ms)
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

    async def end(self, way: Way | None, answer: Mapping[str, str]) -> Arrived:
        """Return who signed in, by what the issuer's page sent the browser back with. `Refused` says what to do."""
        if way is None or not hmac.compare_digest(
            way.state.encode(), answer.get("state", "").encode()
        ):
            raise _refused("This sign-in began in another browser, or long ago. Begin again.")
        known = self._issuers.get(way.issuer)
        if (
            known is None
            or known.entry.people is None
            or answer.get("iss", way.issuer) != way.issuer
        ):
            raise _refused("This sign-in began with another issuer. Begin again.")
        if "code" not in answer:
            why = "".join(each for each in answer.get("error", "") if each.isprintable())[:100]
            raise _refused(f"{known.name} did not sign you in{f' ({why})' if why else ''}.")
        granted = await self._exchange(known, known.entry.people, way, answer["code"])
        claims = await self._claims(known, known.entry.people, granted.id_token, way.nonce)
        principal = await self._principal(known, granted.token)
        name = claims.get("preferred_username")
        identity = identity_of(granted.token, principal, self._viewer_of)
        shown = str(name)[:64] if name else identity.name
        return Arrived(replace(identity, name=shown), granted.id_token, way.next)

    def way_out(self, identity: Identity, id_token: str, back: str) -> str:
        """Return the address at which his issuer signs him out, too; empty if there is none."""
        known = self._issuers.get(identity.issuer)
        offer = None if known is None else known.offer
        if known is None or known.entry.people is None or offer is None or not offer.sign_out:
            return ""  # while it is silent, he would be led to an address where nobody answers
        asked = {"client_id": known.entry.people.client, "post_logout_redirect_uri": back}
        return _with_query(
            offer.sign_out, asked | ({"id_token_hint": id_token} if id_token else {})
        )

    def _named(self, name: str) -> tuple[FoundKeys, People]:
        for known in self._issuers.values():
            if known.name == name and known.entry.people is not None:
                return known, known.entry.people
        raise Refused(RejectReason.NOT_FOUND, "Nobody signs in there. Choose one of these.")

    async def _exchange(
        self, known: FoundKeys, people: People, way: Way, code: str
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
            raise _silent(known.name) from None

    async def _claims(
        self, known: FoundKeys, people: People, id_token: str, nonce: str
    ) -> dict[str, object]:
        """Return what the id token says, checked as OpenID Connect Core 3.1.3.7 asks."""
        try:
            claims = claims_in(id_token, known.keys)
        except UnknownKey:
            await known.look_again()
            claims = claims_in(id_token, known.keys)
        audience, expires_s = claims.get("aud"), claims.get("exp")
        ours = (audience if isinstance(audience, list) else [audience]) == [people.client]
        lasts = isinstance(expires_s, int | float) and self._now_ms() < expires_s * 1000
        said = str(claims.get("nonce", "")).encode()
        if claims.get("iss") != known.entry.url or not ours or not lasts:
            raise _refused(
                f"{known.name} answered for somebody else, or with another clock than ours."
            )
        if not hmac.compare_digest(said, nonce.encode()):
            raise _refused("This answer belongs to another sign-in. Begin again.")
        methods = claims.get("amr")
        if claims.get("acr") not in people.acr and not people.amr & set(
            methods if isinstance(methods, list) else ()
        ):
            raise _refused(
                f"These pages want a second factor, and {known.name} did not ask you for one. Its administrator can change that."
            )
        return claims

    async def _principal(self, known: FoundKeys, token: str) -> Principal:
        try:
            return self._tokens.principal(token)
        except UnknownKey:
            await known.look_again()
            return self._tokens.principal(token)


def _with_query(address: str, asked: Mapping[str, str]) -> str:
    return f"{address}{'&' if '?' in address else '?'}{urlencode(asked)}"


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.UNAUTHENTICATED, sentence)


def _silent(name: str) -> Refused:
    return Refused(
        RejectReason.NOT_READY,
        f"{name} does not answer as it should. Try again in a minute, or sign in with a token.",
    )
