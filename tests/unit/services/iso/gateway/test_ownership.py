"""A store belongs to one bank and to one running gateway of that bank."""

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.books.database import open_database
from tallystick.services.iso import store, store_ownership
from tallystick.services.iso.identity import Identity
from tallystick.services.iso.store_ownership import LEASE_MS
from tests.unit.services.iso.gateway.stage import hub, payment, uetrs

A, B, A_SECOND = Identity(1, b"a" * 20), Identity(2, b"b" * 20), Identity(1, b"s" * 20)
NOW_MS = 1_798_000_000_000


@pytest.fixture
async def bank(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with hub(tmp_path, database) as made:
        yield made
    await database.close()


async def start(bank, identity: Identity, holder: bytes = b"here", after_ms: int = 0) -> None:
    others = {each.account for each in (A, B) if each.bank != identity.bank}
    await bank.database.keep(store_ownership.acquire, identity, others, holder, NOW_MS + after_ms)


async def signed_by_an_earlier_release(bank, identity: Identity, uetr: str) -> None:
    await bank.take(payment(uetr))
    row = (await bank.database.read(store.due, bank.now_ms, 10))[-1]
    transfer = Transfer(1, 0, identity.account, row.key, 1, bytes(32), bytes(20), "EUR", 1)
    await bank.database.keep(store.sign, {row.number: encode(transfer)})


async def test_after_a_crash_only_the_same_gateway_starts_before_the_lease_expires(bank):
    await start(bank, A)
    await start(bank, A)
    with pytest.raises(OperationalError, match="another gateway is using"):
        await start(bank, A, b"there", LEASE_MS - 1)
    await start(bank, A, b"there", LEASE_MS)
    assert not await bank.database.write(store_ownership.renew, b"here", NOW_MS)


async def test_the_account_changes_only_while_no_message_is_open(bank):
    await start(bank, A)
    await bank.take(payment(*uetrs(1)))
    with pytest.raises(OperationalError, match="unfinished messages"):
        await start(bank, A_SECOND)
    await bank.work()
    await start(bank, A_SECOND)
    assert await bank.database.read(store_ownership.owner) == A_SECOND


async def test_a_store_of_an_earlier_release_goes_to_the_bank_that_signed_its_payments(bank):
    await signed_by_an_earlier_release(bank, A, *uetrs(1))
    with pytest.raises(OperationalError, match="another bank's gateway"):
        await start(bank, B)
    await start(bank, A)


async def test_a_store_that_two_banks_shared_is_refused_while_messages_are_open(bank):
    for identity, uetr in zip((A, B), uetrs(2), strict=True):
        await signed_by_an_earlier_release(bank, identity, uetr)
    for identity in (A, B):
        with pytest.raises(OperationalError, match="unfinished messages"):
            await start(bank, identity)
    await bank.work()
    await start(bank, B)
