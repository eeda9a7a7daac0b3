"""An erasure's certificate says whether its keys are still on disk, until the nightly job."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tallystick.cli.personal_data import commands
from tallystick.services.books.people import purge
from tallystick.services.personal_data.person_keys import fetch_keys
from tests.unit.services.books.installation import Installation


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Installation(f"sqlite:///{tmp_path / 'books.sqlite'}", tmp_path)
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    pem_format = Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
    key.write_bytes(Ed25519PrivateKey.generate().private_bytes(*pem_format))
    certificate.touch()
    settings = SimpleNamespace(
        name="books", keep_years=5, erase_expired=True, tls_key=key, tls_certificate=certificate
    )

    async def run(operation):
        async with site.running() as books:
            return await operation(books, settings)

    monkeypatch.setattr(commands, "run_with_books", lambda _, work: asyncio.run(run(work)))
    monkeypatch.setattr(purge, "WRITER_WAIT_S", 0)
    return site


@pytest.mark.parametrize("is_large", [False, True])
def test_certificate_reports_a_deferred_scrub(site, monkeypatch, is_large):
    if is_large:
        monkeypatch.setattr(purge, "PROMPT_SCRUB_KEYS_MAX", 0)
    config, certificate = site.folder / "books.toml", site.folder / "erased.json"
    commands.maintain(config, as_json=True)
    with site.open_key_vault() as vault:
        person = vault.get_or_create_person("user:leaver")
        key = vault.keys.read(lambda keys: fetch_keys(keys, [person]))[person]

    def is_key_on_disk() -> bool:
        return any(key in path.read_bytes() for path in site.folder.glob("people-keys*"))

    commands.erase("user:leaver", config, certificate, yes=True)
    notice = json.loads(certificate.read_text())["notice"]
    assert ("keys can be recovered" in notice) == is_key_on_disk() == is_large
    commands.maintain(config)
    assert not is_key_on_disk()
    with site.open_key_vault() as vault:
        secrets = set(vault.get_search_secrets())
        commands.purge(config)
        vault.clear_cache()
        assert secrets.isdisjoint(vault.get_search_secrets())
