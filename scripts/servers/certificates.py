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

VALIDITY_DAYS: Final = 3_650
NAME: Final = "Tallystick services on this machine"


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """A certificate authority stored in a directory, which is created on first use."""

    folder: Path

    @property
    def certificate(self) -> Path:
        """The path of the CA certificate. Trusting it means trusting every certificate that this CA
        issues.
        """
        self._create_if_missing()
        return self.folder / "authority.crt"

    def issue(self, name: str, certificate: Path, key: Path, server: bool = False) -> None:
        """Generate a key and a certificate for `name`. With `server`, issue a server certificate
        for localhost instead of a client certificate.
        """
        ca_certificate = x509.load_pem_x509_certificate(self.certificate.read_bytes())
        ca_key = load_pem_private_key((self.folder / "authority.key").read_bytes(), None)
        if not isinstance(ca_key, ec.EllipticCurvePrivateKey):
            raise TypeError(f"{self.folder}/authority.key is not an elliptic-curve private key")
        leaf_key = ec.generate_private_key(ec.SECP256R1())
        purpose = ExtendedKeyUsageOID.SERVER_AUTH if server else ExtendedKeyUsageOID.CLIENT_AUTH
        builder = (
            _start_certificate(name, leaf_key.public_key(), ca_certificate.subject)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()),
                critical=False,
            )
        )
        if server:
            local_names = [
                x509.IPAddress(ipaddress.ip_address("127.0.0.1")),
                x509.DNSName("localhost"),
            ]
            builder = builder.add_extension(
                x509.SubjectAlternativeName(local_names), critical=False
            )
        _write_private_file(key, _encode_pem(leaf_key))
        certificate.write_bytes(builder.sign(ca_key, SHA256()).public_bytes(Encoding.PEM))

    def _create_if_missing(self) -> None:
        if (self.folder / "authority.crt").exists():
            return
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        ca_key = ec.generate_private_key(ec.SECP256R1())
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
        ca_certificate = (
            _start_certificate(NAME, ca_key.public_key(), subject)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key()), critical=False
            )
            .sign(ca_key, SHA256())
        )
        _write_private_file(self.folder / "authority.key", _encode_pem(ca_key))
        (self.folder / "authority.crt").write_bytes(ca_certificate.public_bytes(Encoding.PEM))


def _start_certificate(
    name: str, key: ec.EllipticCurvePublicKey, issuer: x509.Name
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=VALIDITY_DAYS))
    )


def _encode_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _write_private_file(path: Path, content: bytes) -> None:
    path.unlink(missing_ok=True)
    path.touch(0o600)
    path.write_bytes(content)
