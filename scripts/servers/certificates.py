"""A local certificate authority for the servers and apps on this machine. Its certificate is
public, and its private key stays in its directory.
"""

import ipaddress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

DAYS: Final = 3_650
NAME: Final = "Tallystick services on this machine"


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate authority stored in a directory, which is created on first use."""

    folder: Path

    @property
    def certificate(self) -> Path:
        """The path of the CA certificate. Trusting it means trusting every certificate that this CA
        issues.
        """
        self._make()
        return self.folder / "authority.crt"

    def issue(self, name: str, certificate: Path, key: Path, server: bool = False) -> None:
        """Generate a key and a certificate for `name`. With `server`, issue a server certificate
        for localhost instead of a client certificate.
        """
        authority = x509.load_pem_x509_certificate(self.certificate.read_bytes())
        secret = load_pem_private_key((self.folder / "authority.key").read_bytes(), None)
        if not isinstance(secret, ec.EllipticCurvePrivateKey):
            raise TypeError(f"{self.folder}/authority.key is not an elliptic-curve private key")
        own = ec.generate_private_key(ec.SECP256R1())
        purpose = ExtendedKeyUsageOID.SERVER_AUTH if server else ExtendedKeyUsageOID.CLIENT_AUTH
        made = (
            _begun(name, own.public_key(), authority.subject)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(secret.public_key()),
                critical=False,
            )
        )
        if server:
            here = [x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName("localhost")]
            made = made.add_extension(x509.SubjectAlternativeName(here), critical=False)
        _write(key, _pem(own))
        certificate.write_bytes(made.sign(secret, SHA256()).public_bytes(Encoding.PEM))

    def _make(self) -> None:
        if (self.folder / "authority.crt").exists():
            return
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        secret = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, NAME)])
        usage = x509.KeyUsage(
            key_cert_sign=True,
            crl_sign=True,
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            encipher_only=False,
            decipher_only=False,
        )
        made = (
            _begun(NAME, secret.public_key(), subject)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(secret.public_key()), critical=False
            )
            .sign(secret, SHA256())
        )
        _write(self.folder / "authority.key", _pem(secret))
        (self.folder / "authority.crt").write_bytes(made.public_bytes(Encoding.PEM))


def _begun(name: str, key: ec.EllipticCurvePublicKey, issuer: x509.Name) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=DAYS))
    )


def _pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _write(path: Path, content: bytes) -> None:
    path.unlink(missing_ok=True)
    path.touch(0o600)
    path.write_bytes(content)
