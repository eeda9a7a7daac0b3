"""Issuer keys and principals are reloaded at runtime. Valid changes apply immediately, and invalid
ones are ignored.
"""

import asyncio
import json
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import load_pem_x509_certificate

from localnet.waiting import TIMEOUT_S
from tallystick.common.errors import OperationalError
from tallystick.server.http.credential_store import CredentialStore
from tests.fake_issuer import FakeIssuer
from tests.security.api_harness import NETWORK, FakeTokenIssuer, NodeApiHarness, principal_entry


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path) as harness:
        yield harness


def reload_credentials(harness: NodeApiHarness) -> None:
    asyncio.run_coroutine_threadsafe(
        harness.credentials.reload_changed_files(), harness._loop
    ).result(TIMEOUT_S)


def status_for_issuer(harness: NodeApiHarness, issuer: FakeTokenIssuer) -> int:
    return harness.edge.call("GET", "/v1/status", token=issuer.token("read:own", 2)).status


def usable_metric(harness: NodeApiHarness, name: str) -> float | None:
    return harness.parts.registry.get_sample_value("tallystick_credentials_usable", {"file": name})


def test_key_rotation_takes_effect_immediately(harness: NodeApiHarness) -> None:
    old, new = harness.issuer, FakeTokenIssuer()
    assert (status_for_issuer(harness, old), status_for_issuer(harness, new)) == (200, 401)
    harness.jwks.write_bytes(new.jwks())
    reload_credentials(harness)
    assert (status_for_issuer(harness, old), status_for_issuer(harness, new)) == (401, 200)


@pytest.mark.parametrize("broken", [b"{", b'{"keys": []}', b"\xff", None])
def test_broken_key_file_keeps_old_keys_and_sets_metric(
    harness: NodeApiHarness, broken: bytes | None
) -> None:
    if broken is None:
        harness.jwks.unlink()
    else:
        harness.jwks.write_bytes(broken)
    reload_credentials(harness)
    assert status_for_issuer(harness, harness.issuer) == 200
    assert (usable_metric(harness, "jwks.json"), usable_metric(harness, "principals.toml")) == (
        0,
        1,
    )
    harness.jwks.write_bytes(harness.issuer.jwks())
    reload_credentials(harness)
    assert usable_metric(harness, "jwks.json") == 1


@pytest.mark.control("PCI 8.2.5", "a removed user loses access immediately, without a restart")
def test_principal_changes_apply_without_restart(harness: NodeApiHarness) -> None:
    new, old = harness.stranger_files, harness.principal_files
    harness.principals.write_text(principal_entry(new[0]))
    reload_credentials(harness)
    assert harness.edge.call("GET", "/v1/status", client=new).status == 200
    reply = harness.edge.call("GET", "/v1/status", client=old)
    assert (reply.status, reply.code) == (401, "UNAUTHENTICATED")


def test_principal_works_once_certificate_file_appears(harness: NodeApiHarness) -> None:
    certificate, key = harness.stranger_files
    entry = principal_entry(certificate)
    moved = certificate.rename(certificate.with_suffix(".aside"))
    harness.principals.write_text(entry)
    reload_credentials(harness)
    assert usable_metric(harness, "principals.toml") == 0
    moved.rename(certificate)
    reload_credentials(harness)
    assert usable_metric(harness, "principals.toml") == 1
    assert harness.edge.call("GET", "/v1/status", client=(certificate, key)).status == 200


def test_unusable_credentials_file_fails_startup(harness: NodeApiHarness) -> None:
    for jwks, principals, expected_error in (
        (harness.principals, None, "principals.toml: "),
        (None, harness.jwks, "jwks.json: is not valid TOML"),
        (harness.jwks.with_name("none"), None, "No such file"),
    ):
        registry = type(harness.parts.registry)()
        with pytest.raises(OperationalError, match=expected_error):
            CredentialStore(jwks, principals, str(NETWORK.chain), harness.clock.now_ms, registry)


def test_credentials_files_may_have_byte_order_mark(harness: NodeApiHarness) -> None:
    for path in (harness.jwks, harness.principals):
        path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes())
    reload_credentials(harness)
    assert (usable_metric(harness, "jwks.json"), usable_metric(harness, "principals.toml")) == (
        1,
        1,
    )
    assert json.loads(harness.jwks.read_bytes())["keys"]


def test_ca_signed_certificate_is_accepted_only_with_bound_token(
    tmp_path: Path,
) -> None:
    trusted_ca, untrusted_ca = trustme.CA(), trustme.CA()
    files = {}
    for name, authority in (("ours", trusted_ca), ("theirs", untrusted_ca)):
        issued = authority.issue_cert("payments")
        files[name] = (tmp_path / f"{name}.crt", tmp_path / f"{name}.key")
        issued.cert_chain_pems[0].write_to_path(files[name][0])
        issued.private_key_pem.write_to_path(files[name][1])
    trusted_ca.cert_pem.write_to_path(tmp_path / "clients.crt")
    entry = FakeIssuer(tmp_path / "clients.crt", "https://127.0.0.1:1", []).entry()
    (tmp_path / "issuers.toml").write_text(f'{entry}certificates = "clients.crt"\n')
    with NodeApiHarness(tmp_path, issuers=tmp_path / "issuers.toml") as harness:
        pem = files["ours"][0].read_bytes()
        der = load_pem_x509_certificate(pem).public_bytes(Encoding.DER)
        thumbprint = urlsafe_b64encode(sha256(der).digest()).decode().rstrip("=")
        token = harness.issuer.token("read:own", 2, cnf={"x5t#S256": thumbprint})
        get_status = partial(harness.edge.call, "GET", "/v1/status")
        assert get_status(client=files["ours"]).status == 401, "the certificate alone is nobody's"
        assert get_status(client=files["ours"], token=token).status == 200
        assert get_status(token=token).status == 401
        with pytest.raises(OSError):  # the handshake fails
            get_status(client=files["theirs"], token=token)
