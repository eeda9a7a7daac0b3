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

from tallystick.network.transport.tls import VALID_DAYS, make_identity, spki_hash
from tallystick.node.api.credential_expiry import peer_certificate_end
from tallystick.server.http.expiry_monitor import expiring_clients
from tallystick.server.process.credential_expiry import (
    DAY_S,
    CredentialKind,
    Expiry,
    ExpiryMonitor,
    expiry_of,
    token_expiry,
)

NOW_S = 1_767_600_000


def token(claims: object) -> bytes:
    body = base64.urlsafe_b64encode(json.dumps(claims).encode()).rstrip(b"=")
    return b"e30." + body + b".c2lnbmVk\n"


@pytest.mark.control(
    "PCI 4.2.1.1", "nodes warn 90, 30 and 7 days before a certificate or token expires"
)
def test_each_step_towards_the_end_is_told_once() -> None:
    now_s, end_s = NOW_S, NOW_S + 100 * DAY_S
    expiring = ExpiryMonitor(lambda: [Expiry(CredentialKind.TOKEN, "books", end_s)], lambda: now_s)
    told = []
    with structlog.testing.capture_logs() as lines:
        for day in range(102):
            now_s = NOW_S + day * DAY_S
            expiring.look()
            told += [(100 - day, line["what"]) for line in lines]
            lines.clear()
    assert told == [
        (90, "the token of books expires in 90 days"),
        (30, "the token of books expires in 30 days"),
        (7, "the token of books expires in 7 days"),
        (0, "the token of books has expired"),
    ]


def test_a_renewed_one_is_told_again_when_its_own_time_comes() -> None:
    end_s = NOW_S + 5 * DAY_S
    expiring = ExpiryMonitor(
        lambda: [Expiry(CredentialKind.CERTIFICATE, "bank-a", end_s)], lambda: NOW_S
    )
    with structlog.testing.capture_logs() as lines:
        expiring.look()
        end_s = NOW_S + 365 * DAY_S
        expiring.look()
        end_s = NOW_S + DAY_S
        expiring.look()
    assert [line["what"] for line in lines] == [
        "the certificate of bank-a expires in 5 days",
        "the certificate of bank-a expires in 1 day",
    ]


def test_of_two_under_one_name_the_metric_has_the_earlier_end() -> None:
    ends = [
        Expiry(CredentialKind.CLIENT, "shop", NOW_S + 9),
        Expiry(CredentialKind.CLIENT, "shop", NOW_S + 3),
    ]
    expiring = ExpiryMonitor(lambda: ends, lambda: NOW_S)
    expiring.look()
    (family,) = expiring.collect()
    assert [(sample.labels, sample.value) for sample in family.samples] == [
        ({"kind": "client certificate", "name": "shop"}, NOW_S + 3)
    ]


def test_a_certificate_says_when_it_ends(tmp_path: Path) -> None:
    make_identity("bank-a", tmp_path / "tls.key", tmp_path / "tls.crt")
    (found,) = expiry_of(CredentialKind.CERTIFICATE, "bank-a", tmp_path / "tls.crt")
    made_s = (tmp_path / "tls.crt").stat().st_mtime
    # its validity starts one day earlier
    assert 0 <= made_s + VALID_DAYS * DAY_S - found.at_s <= 2 * DAY_S


def certificate(key: PrivateKey, ends_s: int) -> bytes:
    name, begin = x509.Name([]), datetime(2020, 1, 1, tzinfo=UTC)
    end = datetime.fromtimestamp(ends_s, UTC)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, begin, end)
    return made.sign(key, SHA256()).public_bytes(Encoding.PEM)


def test_a_peer_s_renewed_certificate_counts_wherever_it_stands_in_its_file() -> None:
    """The manual says to append the new certificate after the old one, so that both are accepted
    during the changeover.
    """
    key, other = generate_private_key(SECP256R1()), generate_private_key(SECP256R1())
    old, new = certificate(key, NOW_S - 9), certificate(key, NOW_S + 9)
    pin = spki_hash(new).hex()
    for file in (old + new, new + old):
        assert peer_certificate_end(file, pin) == NOW_S + 9
    assert peer_certificate_end(old + certificate(other, NOW_S + 99), pin) == NOW_S - 9
    assert peer_certificate_end(old, spki_hash(certificate(other, NOW_S)).hex()) == NOW_S - 9


def test_of_a_client_with_two_certificates_the_later_end_counts(tmp_path: Path) -> None:
    entries = []
    for number, ends_s in enumerate((NOW_S + 9, NOW_S - 9)):
        key = generate_private_key(SECP256R1())
        (tmp_path / f"{number}.crt").write_bytes(pem := certificate(key, ends_s))
        entries.append(
            f'[[principal]]\nname = "shop"\ncertificate = "{number}.crt"\nkey_hash = "{spki_hash(pem).hex()}"\nscopes = ["read:own"]\nparticipant = 1\n'
        )
    (tmp_path / "principals.toml").write_text("".join(entries))
    found = list(expiring_clients(tmp_path / "principals.toml"))
    assert found == [Expiry(CredentialKind.CLIENT, "shop", NOW_S + 9)]


def test_a_token_says_when_it_ends() -> None:
    assert token_expiry(token({"exp": NOW_S})) == NOW_S
    assert token_expiry(token({"exp": NOW_S + 0.5})) == NOW_S


@pytest.mark.parametrize(
    "content",
    [b"", b"no token", b"a.b.c", b"\xff.\xff.\xff", token([1]), token({}), token({"exp": "soon"}),
     token({"exp": True}), token({"exp": 1e999})],
)  # fmt: skip
def test_a_file_that_says_nothing_is_left_to_whoever_uses_it(
    tmp_path: Path, content: bytes
) -> None:
    path = tmp_path / "books.jwt"
    path.write_bytes(content)
    assert list(expiry_of(CredentialKind.TOKEN, "books", path)) == []
    assert list(expiry_of(CredentialKind.CERTIFICATE, "books", path)) == []
    assert list(expiry_of(CredentialKind.TOKEN, "books", tmp_path / "nothing")) == []
