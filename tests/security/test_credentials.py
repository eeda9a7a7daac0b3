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

from tallystick.network.wire.errors import OperationalError
from tallystick.server.http.credential_store import CredentialStore
from tests.issuing import FakeIssuer
from tests.security.stage import NETWORK, Issuer, Stage, principal_entry


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Stage]:
    with Stage(tmp_path) as stage:
        yield stage


def look(stage: Stage) -> None:
    asyncio.run_coroutine_threadsafe(stage.credentials.look(), stage._loop).result(10)


def status_of(stage: Stage, issuer: Issuer) -> int:
    return stage.edge.call("GET", "/v1/status", token=issuer.token("read:own", 2)).status


def usable(stage: Stage, name: str) -> float | None:
    return stage.parts.registry.get_sample_value("tallystick_credentials_usable", {"file": name})


def test_a_rotated_key_counts_at_once_and_the_one_that_went_does_not(stage: Stage) -> None:
    old, new = stage.issuer, Issuer()
    assert (status_of(stage, old), status_of(stage, new)) == (200, 401)
    stage.jwks.write_bytes(new.jwks())
    look(stage)
    assert (status_of(stage, old), status_of(stage, new)) == (401, 200)


@pytest.mark.parametrize("broken", [b"{", b'{"keys": []}', b"\xff", None])
def test_a_broken_key_file_keeps_the_old_keys_and_shows_in_the_metrics(
    stage: Stage, broken: bytes | None
) -> None:
    if broken is None:
        stage.jwks.unlink()
    else:
        stage.jwks.write_bytes(broken)
    look(stage)
    assert status_of(stage, stage.issuer) == 200
    assert (usable(stage, "jwks.json"), usable(stage, "principals.toml")) == (0, 1)
    stage.jwks.write_bytes(stage.issuer.jwks())
    look(stage)
    assert usable(stage, "jwks.json") == 1


@pytest.mark.control("PCI 8.2.5", "a removed user loses access immediately, without a restart")
def test_a_principal_that_is_added_gets_in_and_one_that_is_removed_does_not(stage: Stage) -> None:
    new, old = stage.stranger_files, stage.principal_files
    stage.principals.write_text(principal_entry(new[0]))
    look(stage)
    assert stage.edge.call("GET", "/v1/status", client=new).status == 200
    refused = stage.edge.call("GET", "/v1/status", client=old)
    assert (refused.status, refused.code) == (401, "UNAUTHENTICATED")


def test_a_principal_whose_certificate_comes_later_gets_in_once_it_is_there(stage: Stage) -> None:
    certificate, key = stage.stranger_files
    entry = principal_entry(certificate)
    aside = certificate.rename(certificate.with_suffix(".aside"))
    stage.principals.write_text(entry)
    look(stage)
    assert usable(stage, "principals.toml") == 0
    aside.rename(certificate)
    look(stage)
    assert usable(stage, "principals.toml") == 1
    assert stage.edge.call("GET", "/v1/status", client=(certificate, key)).status == 200


def test_a_node_does_not_start_with_a_file_that_cannot_be_used(stage: Stage) -> None:
    for jwks, principals, word in (
        (stage.principals, None, "principals.toml: "),
        (None, stage.jwks, "jwks.json: is not valid TOML"),
        (stage.jwks.with_name("none"), None, "No such file"),
    ):
        registry = type(stage.parts.registry)()
        with pytest.raises(OperationalError, match=word):
            CredentialStore(jwks, principals, str(NETWORK.chain), stage.clock.now_ms, registry)


def test_a_byte_order_mark_does_no_harm(stage: Stage) -> None:
    for path in (stage.jwks, stage.principals):
        path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes())
    look(stage)
    assert (usable(stage, "jwks.json"), usable(stage, "principals.toml")) == (1, 1)
    assert json.loads(stage.jwks.read_bytes())["keys"]


def test_a_certificate_that_an_authority_vouches_for_gives_no_right_but_lets_its_token_count(
    tmp_path: Path,
) -> None:
    ours, theirs = trustme.CA(), trustme.CA()
    files = {}
    for name, authority in (("ours", ours), ("theirs", theirs)):
        made = authority.issue_cert("payments")
        files[name] = (tmp_path / f"{name}.crt", tmp_path / f"{name}.key")
        made.cert_chain_pems[0].write_to_path(files[name][0])
        made.private_key_pem.write_to_path(files[name][1])
    ours.cert_pem.write_to_path(tmp_path / "clients.crt")
    entry = FakeIssuer(tmp_path / "clients.crt", "https://127.0.0.1:1", []).entry()
    (tmp_path / "issuers.toml").write_text(f'{entry}certificates = "clients.crt"\n')
    with Stage(tmp_path, issuers=tmp_path / "issuers.toml") as stage:
        pem = files["ours"][0].read_bytes()
        der = load_pem_x509_certificate(pem).public_bytes(Encoding.DER)
        thumb = urlsafe_b64encode(sha256(der).digest()).decode().rstrip("=")
        token = stage.issuer.token("read:own", 2, cnf={"x5t#S256": thumb})
        ask = partial(stage.edge.call, "GET", "/v1/status")
        assert ask(client=files["ours"]).status == 401, "the certificate alone is nobody's"
        assert ask(client=files["ours"], token=token).status == 200
        assert ask(token=token).status == 401
        with pytest.raises(OSError):  # the handshake fails
            ask(client=files["theirs"], token=token)
