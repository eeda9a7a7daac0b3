"""A store belongs to one bank and to one paying account."""

import pytest

from tallystick.common.errors import OperationalError
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.iso.identity import Identity
from tallystick.services.iso.store import message_store, store_ownership
from tallystick.services.sql.connections import open_database
from tests.unit.services.iso.harness import make_uetrs, payment_xml, running_gateway

A, B, A_SECOND = Identity(1, b"a" * 20), Identity(2, b"b" * 20), Identity(1, b"s" * 20)


@pytest.fixture
async def gateway(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with running_gateway(tmp_path, database) as harness:
        yield harness
    await database.close()


async def acquire_store(bank, identity: Identity) -> None:
    other_accounts = {candidate.account for candidate in (A, B) if candidate.bank != identity.bank}
    await bank.database.write_durably(store_ownership.acquire, identity, other_accounts)


async def store_legacy_payment(gateway, identity: Identity, uetr: str) -> None:
    await gateway.take(payment_xml(uetr))
    row = (await gateway.database.read(message_store.read_due_messages, gateway.now_ms, 10))[-1]
    transfer = Transfer(1, 0, identity.account, row.key, 1, bytes(32), bytes(20), "EUR", 1)
    await gateway.database.write_durably(message_store.store_signed, {row.number: encode(transfer)})


async def test_gateway_account_can_change_only_without_pending_messages(gateway):
    await acquire_store(gateway, A)
    await gateway.take(payment_xml(*make_uetrs(1)))
    with pytest.raises(OperationalError, match="unfinished messages"):
        await acquire_store(gateway, A_SECOND)
    await gateway.process_due()
    await acquire_store(gateway, A_SECOND)
    assert await gateway.database.read(store_ownership.owner) == A_SECOND


async def test_legacy_store_is_assigned_to_bank_that_signed_its_payments(gateway):
    await store_legacy_payment(gateway, A, *make_uetrs(1))
    with pytest.raises(OperationalError, match="another bank's gateway"):
        await acquire_store(gateway, B)
    await acquire_store(gateway, A)


async def test_shared_legacy_store_is_refused_with_open_messages(gateway):
    for identity, uetr in zip((A, B), make_uetrs(2), strict=True):
        await store_legacy_payment(gateway, identity, uetr)
    for identity in (A, B):
        with pytest.raises(OperationalError, match="unfinished messages"):
            await acquire_store(gateway, identity)
    await gateway.process_due()
    await acquire_store(gateway, B)
