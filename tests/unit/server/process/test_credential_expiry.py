"""Tests that expiry warnings are issued once each at 90, 30 and 7 days, and stop after renewal."""

import base64
import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
import structlog
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, generate_private_key
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey as PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick.common.time_units import DAY_S
from tallystick.network.transport.tls import VALID_DAYS, create_tls_identity, spki_hash
from tallystick.server.http.expiry_monitor import iter_client_certificate_expiries
from tallystick.server.process.credential_expiry import (
    CredentialKind,
    Expiry,
    ExpiryMonitor,
    read_expiry,
    token_expiry,
)

NOW_S = 1_767_600_000


def make_token(claims: object) -> bytes:
    body = base64.urlsafe_b64encode(json.dumps(claims).encode()).rstrip(b"=")
    return b"e30." + body + b".c2lnbmVk\n"


@pytest.mark.control(
    "PCI 4.2.1.1", "nodes warn 90, 30 and 7 days before a certificate or token expires"
)
def test_each_expiry_threshold_warns_once() -> None:
    now_s, end_s = NOW_S, NOW_S + 100 * DAY_S
    monitor = ExpiryMonitor(lambda: [Expiry(CredentialKind.TOKEN, "books", end_s)], lambda: now_s)
    warnings = []
    with structlog.testing.capture_logs() as lines:
        for day in range(102):
            now_s = NOW_S + day * DAY_S
            monitor.check()
            warnings += [(100 - day, line["what"]) for line in lines]
            lines.clear()
    assert warnings == [
        (90, "the token of books expires in 90 days"),
        (30, "the token of books expires in 30 days"),
        (7, "the token of books expires in 7 days"),
        (0, "the token of books has expired"),
    ]


def test_renewed_credential_warns_again_near_expiry() -> None:
    end_s = NOW_S + 5 * DAY_S
    monitor = ExpiryMonitor(
        lambda: [Expiry(CredentialKind.CERTIFICATE, "bank-a", end_s)], lambda: NOW_S
    )
    with structlog.testing.capture_logs() as lines:
        monitor.check()
        end_s = NOW_S + 365 * DAY_S
        monitor.check()
        end_s = NOW_S + DAY_S
        monitor.check()
    assert [line["what"] for line in lines] == [
        "the certificate of bank-a expires in 5 days",
        "the certificate of bank-a expires in 1 day",
    ]


def test_metric_uses_earliest_expiry_per_name() -> None:
    expiries = [
        Expiry(CredentialKind.CLIENT, "shop", NOW_S + 9),
        Expiry(CredentialKind.CLIENT, "shop", NOW_S + 3),
    ]
    monitor = ExpiryMonitor(lambda: expiries, lambda: NOW_S)
    monitor.check()
    (family,) = monitor.collect()
    assert [(sample.labels, sample.value) for sample in family.samples] == [
        ({"kind": "client certificate", "name": "shop"}, NOW_S + 3)
    ]


def test_certificate_expiry_is_read_from_file(tmp_path: Path) -> None:
    create_tls_identity("bank-a", tmp_path / "tls.key", tmp_path / "tls.crt")
    (expiry,) = read_expiry(CredentialKind.CERTIFICATE, "bank-a", tmp_path / "tls.crt")
    created_s = (tmp_path / "tls.crt").stat().st_mtime
    # its validity starts one day earlier
    assert 0 <= created_s + VALID_DAYS * DAY_S - expiry.expires_s <= 2 * DAY_S


def make_certificate(key: PrivateKey, expires_s: int) -> bytes:
    name, begin = x509.Name([]), datetime(2020, 1, 1, tzinfo=UTC)
    end = datetime.fromtimestamp(expires_s, UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, begin, end)
    return builder.sign(key, SHA256()).public_bytes(Encoding.PEM)


def test_client_with_two_certificates_uses_later_expiry(tmp_path: Path) -> None:
    entries = []
    for number, expires_s in enumerate((NOW_S + 9, NOW_S - 9)):
        key = generate_private_key(SECP256R1())
        (tmp_path / f"{number}.crt").write_bytes(pem := make_certificate(key, expires_s))
        entries.append(
            f'[[principal]]\nname = "shop"\ncertificate = "{number}.crt"\nkey_hash = "{spki_hash(pem).hex()}"\nscopes = ["read:own"]\nparticipant = 1\n'
        )
    (tmp_path / "principals.toml").write_text("".join(entries))
    expiries = list(iter_client_certificate_expiries(tmp_path / "principals.toml"))
    assert expiries == [Expiry(CredentialKind.CLIENT, "shop", NOW_S + 9)]


def test_token_expiry_is_read_from_exp_claim() -> None:
    assert token_expiry(make_token({"exp": NOW_S})) == NOW_S
    assert token_expiry(make_token({"exp": NOW_S + 0.5})) == NOW_S


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"no token",
        b"a.b.c",
        b"\xff.\xff.\xff",
        make_token([1]),
        make_token({}),
        make_token({"exp": "soon"}),
        make_token({"exp": True}),
        make_token({"exp": 1e999}),
    ],
)
def test_unreadable_credential_has_no_expiry(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "books.jwt"
    path.write_bytes(content)
    assert list(read_expiry(CredentialKind.TOKEN, "books", path)) == []
    assert list(read_expiry(CredentialKind.CERTIFICATE, "books", path)) == []
    assert list(read_expiry(CredentialKind.TOKEN, "books", tmp_path / "nothing")) == []
