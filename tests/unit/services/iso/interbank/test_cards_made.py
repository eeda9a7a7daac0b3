"""A bank signs its gateway descriptor with one or more root keys, and other banks add it to their
gateways.
"""

import json
from types import SimpleNamespace

import pytest
from msgspec import structs

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.iso.interbank.commands import GatewayAdmin
from tallystick.services.iso.interbank.gateway_keys import GatewayKeys
from tallystick.services.iso.interbank.local_identity import LocalGateway
from tallystick.services.iso.interbank.root_keys import RootKeys
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH
from tests.sim.crypto import spend_key, spend_public
from tests.unit.services.iso.interbank.hubs import hubs

ADDRESS = "https://iso.birch.example:7691"


def desk_of(hub, key):
    """Return a gateway's operator desk for the holder of spend key number `key`."""
    folder = hub.folder
    keystore = LocalSigner(spend_key(key).secret).to_keystore("secret", fast=True)
    (folder / f"{key}.json").write_text(json.dumps(keystore))
    (folder / "password").write_text("secret\n")
    settings = SimpleNamespace(
        keystore=folder / f"{key}.json",
        password=folder / "password",
        card=folder / "new-card.json",
        card_keys=folder / "new-keys.json",
    )
    config = SimpleNamespace(tls_certificate=folder / "tls.crt")
    return GatewayAdmin(settings, config, hub.books, hub.cards)


async def test_a_card_that_was_made_is_known_at_another_bank_by_its_file(town, tmp_path):
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        desk = desk_of(birch, BIRCH)
        with pytest.raises(Refused, match="--address is required"):
            await desk.make_card("", new_keys=False, add_to=None)
        card, file, missing = await desk.make_card(ADDRESS, new_keys=False, add_to=None)
        assert (card.bank, card.url, card.tls_key_hash, missing) == (BIRCH, ADDRESS, birch.tls, 0)
        assert desk.settings.card_keys.stat().st_mode & 0o777 == 0o600
        assert LocalGateway(file, desk.settings.card_keys).card == card
        town.now_ms = card.made_ms
        told = await desk_of(alder, ALDER).know(file)
        assert told == (card, "Birch & Sons <Bank>")
        assert await alder.cards.approved_descriptor(BIRCH) == card
        assert (card, "Birch & Sons <Bank>") in await desk_of(alder, ALDER).known()

        again, *_ = await desk.make_card("", new_keys=False, add_to=None)
        assert (again.url, again.sealing_key) == (ADDRESS, card.sealing_key)
        renewed, *_ = await desk.make_card("", new_keys=True, add_to=None)
        assert renewed.sealing_key != card.sealing_key
        assert list(GatewayKeys.load(desk.settings.card_keys).opening) == [
            renewed.sealing_key,
            card.sealing_key,
        ]
        with pytest.raises(Refused, match="not a current key of any bank's root account"):
            await desk_of(birch, 99).make_card(ADDRESS, new_keys=False, add_to=None)


async def test_where_a_bank_needs_two_signatures_a_colleague_adds_his(town, tmp_path, monkeypatch):
    async def two_keys(bank):
        return RootKeys((spend_public(bank), spend_public(55)) if bank == BIRCH else (), 2)

    async with hubs(tmp_path, town, BIRCH) as (birch,):
        monkeypatch.setattr(birch.cards.roots, "of", two_keys)
        desk, colleague = desk_of(birch, BIRCH), desk_of(birch, 55)
        begun, file, missing = await desk.make_card(ADDRESS, new_keys=False, add_to=None)
        assert (missing, desk.settings.card.exists()) == (1, False)
        card, whole, missing = await colleague.make_card("", new_keys=False, add_to=file)
        assert (missing, whole) == (0, desk.settings.card)
        assert card == structs.replace(begun, signatures=card.signatures)
        assert not file.exists()


async def test_secrets_that_others_may_read_are_not_used(town, tmp_path):
    async with hubs(tmp_path, town, BIRCH) as (birch,):
        keys = birch.folder / "hub-keys.json"
        keys.chmod(0o640)
        with pytest.raises(OperationalError, match="chmod 600"):
            GatewayKeys.load(keys)
