"""Connects by TLS 1.3 to a node whose key we know. A node is identified by its key, not by a name, an address or a certificate.

The pin (SHA-256 of the SubjectPublicKeyInfo) is compared inside the handshake, before a single byte of ours is sent: a token
never reaches a stranger. Certificate chains and dates are not looked at; the handshake itself proves that the key is held.
"""

import hashlib
import ssl
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.app_token import AppToken


@dataclass(frozen=True, slots=True)
class Credentials:
    """Who we are to a node's API: a bearer token, a client certificate, or both. The repr shows neither."""

    token: str | AppToken | None = None
    certificate: Path | None = None
    private_key: Path | None = None

    def __repr__(self) -> str:
        token = "set" if self.token else "none"
        return f"Credentials(token=<{token}>, certificate={self.certificate})"

    @property
    def presented(self) -> tuple[Path, Path | None] | None:
        """The client certificate and its key: the named one, or the one that the app's tokens may be bound to."""
        if self.certificate is not None:
            return self.certificate, self.private_key
        return self.token.certificate if isinstance(self.token, AppToken) else None

    async def bearer(self) -> str:
        """The token that works now; empty if there is none. `OperationalError` if an issuer should give one and does not."""
        return await self.token.current() if isinstance(self.token, AppToken) else self.token or ""

    def refused(self, token: str) -> bool:
        """Note that a node refused this token. Returns whether there will be another one."""
        if isinstance(self.token, AppToken):
            self.token.refused(token)
            return True
        return False


def authorization(token: str) -> dict[str, str]:
    """The header that carries a token."""
    return {"Authorization": f"Bearer {token}"} if token else {}


class Pinned(ssl.SSLObject):
    """One connection of a `pinned_context`."""

    key_hash = b""
    """Of the key that answered; known once the handshake is complete."""


def pinned_context(key_hash: bytes | Collection[bytes], credentials: Credentials) -> ssl.SSLContext:
    """A client context that completes a handshake only with the key of this hash (32 bytes), or of one of several."""
    accepted = {key_hash} if isinstance(key_hash, bytes) else frozenset(key_hash)

    class PinnedToThese(Pinned):
        def do_handshake(self) -> None:
            super().do_handshake()
            presented = self.getpeercert(binary_form=True)
            self.key_hash = b"" if presented is None else spki_hash(presented)
            if self.key_hash not in accepted:
                raise ssl.SSLCertVerificationError(
                    "the node presented another key than the one that network.json names"
                )

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.sslobject_class = PinnedToThese
    if (presented := credentials.presented) is not None:
        try:
            context.load_cert_chain(*presented)
        except (OSError, ssl.SSLError) as error:
            raise BadFile(f"client certificate {presented[0]}: {error}") from None
    return context


def spki_hash(certificate_der: bytes) -> bytes:
    """SHA-256 of a certificate's SubjectPublicKeyInfo; `SSLCertVerificationError` if the certificate cannot be read."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    try:
        key = x509.load_der_x509_certificate(certificate_der).public_key()
        return hashlib.sha256(
            key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        ).digest()
    except Exception:  # noqa: BLE001  # cryptography has many types for an unreadable certificate
        raise ssl.SSLCertVerificationError("the node's certificate cannot be read") from None
