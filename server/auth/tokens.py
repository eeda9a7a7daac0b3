"""Verifies bearer tokens: signed JWTs (RFC 7519, 7515) from issuers whose public keys we have.

Decided here: alphabet and padding are checked before anything is decoded; `exp` and `aud` are required; an issuer that was found by its
address is held to its own keys and to what it may give; a token that is bound to a client certificate (RFC 8705) is good only beside it.
Anything else in a token's header is ignored. Not here: what a scope permits (`routes`, `server.http.access_control`), which keys are fit (`server.auth.jwks`). A bad
token is refused with UNAUTHENTICATED and a sentence, which never quotes the token.
"""

import math
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from hashlib import sha256
from types import MappingProxyType
from typing import Final, Protocol, TypeGuard

from joserfc.errors import JoseError
from joserfc.jws import JWSRegistry

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.auth.jwks import IssuerKey, json_object

NOT_BEFORE_SKEW_S = 30
"""Seconds by which an issuer's clock may run ahead of ours."""

EXPIRED_LONG_S = 60
"""Seconds after which a token was not just a little late."""

SCOPE_CLAIMS = ("scope",)
"""Where tokens name their scopes (RFC 8693, 4.2), unless the list of issuers names other claims."""

_ACCOUNT = re.compile(r"(0x)?[0-9a-fA-F]{40}")
_DIGITS = re.compile(r"0|[1-9][0-9]{0,9}")
_HASH = re.compile(r"[A-Za-z0-9_-]{43}")
_TOKEN = re.compile(r"[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+")


class Scope(StrEnum):
    """What a principal may do."""

    SUBMIT = "submit"
    READ_OWN = "read:own"
    READ_ALL = "read:all"
    READ_ACCOUNTS = "read:accounts"
    """Read only the accounts that the token names. It is a separate scope because a node of an
    earlier release ignores the list of accounts, and would show the whole bank for `read:own`."""
    READ_METRICS = "read:metrics"
    """Read `/metrics` and nothing else: for Prometheus, whose machine need not know who pays whom."""
    OPERATE = "operate"
    """Operate this node: hand leadership over, make a backup."""
    GATEWAY = "gateway"
    """Send messages to the bank's ISO 20022 gateway, which pays with the bank's own key."""
    COMPLIANCE = "compliance"
    """Record fraud dispositions on the alerts that the token's read scope shows."""


BANK_SCOPES: Final = frozenset({Scope.SUBMIT, Scope.READ_OWN, Scope.GATEWAY, Scope.COMPLIANCE})
"""The scopes of a member bank's own token. An application needs fewer."""


@dataclass(frozen=True, slots=True)
class Principal:
    """The sender of a request. `participant` is None if the principal does not belong to one bank."""

    name: str
    scopes: frozenset[Scope]
    participant: ParticipantId | None
    accounts: frozenset[AccountId] = frozenset()
    """The accounts that `READ_ACCOUNTS` permits to read."""
    expires_s: float = field(default=math.inf, compare=False)
    """When the token expires, in seconds since 1970; certificates do not expire."""
    certificate_hash: bytes = field(default=b"", compare=False)
    """SHA-256 of the client certificate that the token is bound to; empty: it is bound to none."""
    issuer: str = field(default="", compare=False)
    """The address of the token's issuer, if it was found by it."""
    powers: str = field(default="", compare=False)
    """What that issuer might give at that time, as `Powers.text`."""

    @property
    def is_customer(self) -> bool:
        """Whether it sees no more than the accounts that its token names."""
        return bool(self.accounts) and Scope.READ_OWN not in self.scopes


@dataclass(frozen=True, slots=True)
class Powers:
    """What an issuer may give with its tokens. Scopes that are not among these permit nothing."""

    scopes: frozenset[Scope]
    participant: ParticipantId | None
    """The one bank that its tokens speak for; None: any."""

    @property
    def text(self) -> str:
        """The same for the same powers."""
        return f"{self.participant} {' '.join(sorted(self.scopes))}"


class KnownIssuer(Protocol):
    """An issuer that was found by its address, as it is known now."""

    @property
    def name(self) -> str: ...
    @property
    def powers(self) -> Powers: ...
    @property
    def keys(self) -> Mapping[str, IssuerKey]: ...
    @property
    def audience(self) -> str:
        """What its tokens have as `aud`; empty: the network's number."""
        ...

    @property
    def scope_claims(self) -> tuple[str, ...]: ...
    def missed(self) -> None:
        """Called when a token names a key that is not among them."""


class UnknownKey(Refused):
    """Raised if none of the issuer's keys that we know is the token's. It may have a new one; `issuer` is its address, empty for
    keys from a file."""

    issuer: str = ""


def verified_payload(token: str, keys: Mapping[str, IssuerKey]) -> bytes:
    """Return the payload of a compact JWS that one of `keys` signed. Raises `Refused(UNAUTHENTICATED)` if none did."""
    if len(token) > bounds.TOKEN_BYTES_MAX:
        raise _refused(f"The token is longer than {bounds.TOKEN_BYTES_MAX} bytes.")
    if not _TOKEN.fullmatch(token):
        raise _refused(
            "This is not a token: it has three parts with dots between them, and often begins with eyJ. Copy the whole text that you were given."
        )
    parts = token.split(".")
    if not all(_is_canonical(part) for part in parts):
        raise _refused(
            "The token was changed or cut off on its way: copy the whole text that you were given."
        )
    issuer, algorithm = _key_for(_claims_of(_bytes_of(parts[0])), keys)
    if not _signed(token.rpartition(".")[0].encode(), _bytes_of(parts[2]), issuer, algorithm):
        raise _refused(
            "The token was changed, or is not by this network's token issuer: ask for a new one."
        )
    return _bytes_of(parts[1])


def claims_in(token: str, keys: Mapping[str, IssuerKey]) -> dict[str, object]:
    """Return the claims of a token that one of `keys` signed. Nothing in them is checked."""
    return _claims_of(verified_payload(token, keys))


def _signed(message: bytes, signature: bytes, issuer: IssuerKey, algorithm: str) -> bool:
    # The header has been checked already. The library gets only the signature, because it would refuse fields that it does
    # not know.
    name = "Ed25519" if algorithm == "EdDSA" else algorithm
    try:
        return JWSRegistry.algorithms[name].verify(message, signature, issuer.key)
    except (JoseError, ValueError, TypeError):
        return False


def _key_for(header: Mapping[str, object], keys: Mapping[str, IssuerKey]) -> tuple[IssuerKey, str]:
    """Return the issuer's key that the header names, and the algorithm. Unknown fields are ignored (RFC 7515,
    section 4), unless `crit` says that they must be understood; a key inside the token is such a field."""
    if "crit" in header:
        raise _refused("The token's header has 'crit': its extensions are not understood here.")
    kid = header.get("kid")
    if kid is None and len(keys) == 1:
        (issuer,) = keys.values()
    elif isinstance(kid, str) and kid in keys:
        issuer = keys[kid]
    else:
        raise UnknownKey(
            RejectReason.UNAUTHENTICATED, "The token's key is not one of the issuer's."
        )
    algorithm = header.get("alg")
    if not isinstance(algorithm, str) or algorithm not in issuer.algorithms:
        raise _refused(f"The token's alg is not {issuer.algorithms[0]}, which its key is for.")
    return issuer, algorithm


class Tokens:
    """Verifies tokens and remembers the good ones, by their bytes, until they expire."""

    def __init__(
        self,
        keys: dict[str, IssuerKey],
        audience: str,
        now_ms: Callable[[], int],
        cache_max: int = bounds.TOKEN_CACHE_MAX,
        issuers: Mapping[str, KnownIssuer] = MappingProxyType({}),
    ) -> None:
        """`keys`: from the file. `issuers`: those found by their address, which is their tokens' `iss`."""
        self._keys = keys
        self._issuers = issuers
        self._audience = audience
        self._now_ms = now_ms
        self._cache_max = cache_max
        self._good: OrderedDict[str, Principal] = OrderedDict()

    @property
    def remembered(self) -> int:
        """Number of verified tokens in memory."""
        return len(self._good)

    def knows(self, kid: str, issuer: str = "", powers: str = "") -> bool:
        """Return whether there is a key with this kid now; "" means the only key. `issuer`: the address of one that was found by it, which must
        have the same `powers` as then."""
        known = self._issuers.get(issuer)
        if issuer and (known is None or known.powers.text != powers):
            return False
        keys = self._keys if known is None else known.keys
        return kid in keys or (not kid and len(keys) == 1)

    def replace_keys(self, keys: dict[str, IssuerKey]) -> None:
        """Accept only these keys from the file from now on, also for tokens that were verified before."""
        self._keys = keys
        self.forget()

    def forget(self) -> None:
        """Verify every token anew: an issuer's keys have changed."""
        self._good.clear()

    def principal(self, token: str, certificate: bytes | None = None) -> Principal:
        """Return the token's principal. `certificate`: what the client presented beside it, in DER. Raises `Refused(UNAUTHENTICATED)` if the
        token is not valid, or is bound to another certificate."""
        now_s = self._now_ms() / 1000
        known = self._good.get(token)
        if known is None:
            known = self._good[token] = self._verified(token, now_s)
            if len(self._good) > self._cache_max:
                self._good.popitem(last=False)
        elif now_s >= known.expires_s:
            del self._good[token]
            raise _refused(_expired(now_s - known.expires_s))
        bound_to = known.certificate_hash
        if bound_to and (certificate is None or sha256(certificate).digest() != bound_to):
            raise _refused(
                "The token is bound to a client certificate: present that one on the same connection."
            )
        return known

    def claimed_identity(self, token: str) -> tuple[str, str] | None:
        """Return the `(issuer, name)` that the principal of `token` would have, without verifying it.

        Use this only for a token from the server's own configuration, which may have expired.
        Returns None if the text is not a JWT with a subject.
        """
        if not _TOKEN.fullmatch(token) or not _is_canonical(payload := token.split(".")[1]):
            return None
        try:
            subject = _claims_of(_bytes_of(payload)).get("sub")
            address, issuer = self._issuer_of(token)
        except Refused:
            return None
        return (address, _name_of(subject, issuer)) if isinstance(subject, str) else None

    def _verified(self, token: str, now_s: float) -> Principal:
        address, issuer = self._issuer_of(token)
        try:
            claims = claims_in(token, self._keys if issuer is None else issuer.keys)
        except UnknownKey as unknown:
            unknown.issuer = address
            if issuer is not None:
                issuer.missed()
            raise
        expires_s, not_before_s = claims.get("exp"), claims.get("nbf", 0)
        if not _is_time(expires_s):
            raise _refused("The token has no exp, a number of seconds.")
        if now_s >= expires_s:
            raise _refused(_expired(now_s - expires_s))
        if not _is_time(not_before_s) or now_s < not_before_s - NOT_BEFORE_SKEW_S:
            raise _refused("The token is not valid yet by this server's clock.")
        audience = claims.get("aud")
        wanted = self._audience if issuer is None else issuer.audience or self._audience
        if wanted not in (audience if isinstance(audience, list) else [audience]):
            raise _refused(
                f"The token is for another audience than this network: its issuer must write {wanted} into aud "
                "(Keycloak does so by an audience mapper)."
            )
        scope_claims = SCOPE_CLAIMS if issuer is None else issuer.scope_claims
        principal = _principal_of(claims, expires_s, scope_claims)
        return principal if issuer is None else _within(principal, issuer, address)

    def _issuer_of(self, token: str) -> tuple[str, KnownIssuer | None]:
        """Return the issuer whose address the token names, before anything of the token is believed. Its keys then decide."""
        parts = token.split(".")
        if not self._issuers or len(token) > bounds.TOKEN_BYTES_MAX or not _TOKEN.fullmatch(token):
            return "", None
        if not _is_canonical(parts[1]):
            return "", None
        address = _claims_of(_bytes_of(parts[1])).get("iss")
        known = self._issuers.get(address) if isinstance(address, str) else None
        return (str(address), known) if known is not None else ("", None)


def _name_of(subject: str, issuer: KnownIssuer | None) -> str:
    """Return a token's principal name. Subjects are unique only within one identity provider."""
    return f"token:{subject}" if issuer is None else f"token:{issuer.name}/{subject}"


def _within(principal: Principal, issuer: KnownIssuer, address: str) -> Principal:
    """Return the principal with no more than its issuer may give. A token for single accounts whose issuer may not give these reads nothing:
    without them it would open the whole bank."""
    bank = issuer.powers.participant
    if bank is not None and principal.participant not in (None, bank):
        raise _refused(
            f"The token speaks for participant {principal.participant}, and its issuer may speak for {bank} alone."
        )
    scopes = principal.scopes & issuer.powers.scopes
    if principal.accounts and Scope.READ_ACCOUNTS not in scopes:
        scopes -= {Scope.READ_OWN, Scope.READ_ALL}
    return replace(
        principal,
        name=_name_of(principal.name.partition(":")[2], issuer),
        scopes=scopes,
        participant=principal.participant if bank is None else bank,
        issuer=address,
        powers=issuer.powers.text,
    )


def _expired(ago_s: float) -> str:
    """The sentence for a token that has expired. One that came late may have met a clock that is off."""
    if ago_s < EXPIRED_LONG_S:
        return "The token has expired."
    return f"The token has expired, {ago_s:.0f} seconds ago by this server's clock."


def _principal_of(
    claims: dict[str, object], expires_s: float, scope_claims: tuple[str, ...]
) -> Principal:
    subject, participant = claims.get("sub"), claims.get("participant")
    if not isinstance(subject, str) or not 1 <= len(subject) <= 128:
        raise _refused("The token has no sub of 1 to 128 characters.")
    scopes = _scopes_in(claims, scope_claims)
    if isinstance(participant, str) and _DIGITS.fullmatch(participant):
        participant = int(participant)  # as Keycloak sends a user's attribute, unless told its type
    if participant is not None and not (_is_count(participant) and participant < 2**32):
        raise _refused("The token's participant is not a number below 2**32.")
    named = claims.get("accounts")
    try:
        accounts = accounts_of([named] if isinstance(named, str) else named, scopes)
    except ValueError as error:
        raise _refused(f"The token {error}.") from None
    bank = None if participant is None else ParticipantId(participant)
    bound_to = _certificate_hash(claims.get("cnf"))
    return Principal(_name_of(subject, None), scopes, bank, accounts, expires_s, bound_to)


def _scopes_in(claims: Mapping[str, object], names: tuple[str, ...]) -> frozenset[Scope]:
    """Return the scopes in the first of these claims that there is: one text, or a list where the issuer names other claims than `scope`."""
    name = next((each for each in names if each in claims), None)
    if name is None:
        return frozenset()
    said = claims[name]
    if isinstance(said, list) and name not in SCOPE_CLAIMS:
        return known_scopes(said)
    if not isinstance(said, str):
        raise _refused(f"The token's {name} is not a string.")
    return known_scopes(said.split())


def _certificate_hash(confirmation: object) -> bytes:
    """Return the hash in `cnf` (RFC 8705, 3.1). A token bound in any other way is refused: whoever holds it could not be checked."""
    if confirmation is None:
        return b""
    named = confirmation.get("x5t#S256") if isinstance(confirmation, dict) else None
    if not isinstance(named, str) or not _HASH.fullmatch(named) or not _is_canonical(named):
        raise _refused(
            "The token is bound to something else than a client certificate's hash (x5t#S256)."
        )
    return _bytes_of(named)


def accounts_of(named: object, scopes: frozenset[Scope]) -> frozenset[AccountId]:
    """Return the accounts to which a principal with `READ_ACCOUNTS` is bound; none for other scopes. Raises
    `ValueError`, whose text completes a sentence about the token or principal."""
    if Scope.READ_ACCOUNTS not in scopes:
        return frozenset()
    most = bounds.ACCOUNTS_PER_PRINCIPAL_MAX
    if (
        not isinstance(named, list)
        or not 1 <= len(named) <= most
        or not all(isinstance(each, str) and _ACCOUNT.fullmatch(each) for each in named)
    ):
        raise ValueError(
            f"has the scope read:accounts, but no list `accounts` of 1 to {most} accounts with 40 hex digits each"
        )
    return frozenset(AccountId(bytes.fromhex(each.removeprefix("0x"))) for each in named)


def known_scopes(names: Iterable[object]) -> frozenset[Scope]:
    """Return the known scopes among `names`; others permit nothing (RFC 6749, 3.3)."""
    return frozenset(scope for scope in Scope if scope.value in names)


def _is_canonical(part: str) -> bool:
    """Return True if `part` is the canonical unpadded base64url form of its bytes: right length, no stray trailing
    bits."""
    if len(part) % 4 == 1:
        return False
    return urlsafe_b64encode(_bytes_of(part)).rstrip(b"=").decode() == part


def _bytes_of(part: str) -> bytes:
    return urlsafe_b64decode(part + "=" * (-len(part) % 4))


def _claims_of(data: bytes) -> dict[str, object]:
    try:
        return json_object(data)
    except ValueError:
        raise _refused("The token's header or claims are not one JSON object.") from None


def _is_count(value: object) -> TypeGuard[int]:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0


def _is_time(value: object) -> TypeGuard[float]:
    """Return whether it is a NumericDate (RFC 7519, section 2): seconds since 1970, perhaps with a fraction."""
    return _is_count(value) or (isinstance(value, float) and math.isfinite(value) and value >= 0)


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.UNAUTHENTICATED, sentence)
