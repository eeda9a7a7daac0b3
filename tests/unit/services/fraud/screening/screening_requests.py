"""Fixtures for a screening bank and its parties, and a helper that requests a screening."""

from types import SimpleNamespace

import pytest

from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.compliance.screening.requests import (
    ScreeningRequest,
    add_requests,
    outgoing_request_key,
)
from tallystick.services.iso.messages.data_subjects import resolve_data_subjects
from tallystick.services.iso.screening.named_parties import extract_parties
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import ALDER, BIRCH, FakeLedger
from tests.unit.network.iso20022.samples import parse_single_message
from tests.unit.services.fraud.screening.screening_bank import screening_bank

CREDITOR_IBAN = "FR1420041010050500013M02606"


@pytest.fixture(scope="module")
def parties():
    fake_ledger = FakeLedger()
    customer, (payee, twin) = (
        fake_ledger.open(ALDER),
        (fake_ledger.open(BIRCH), fake_ledger.open(BIRCH)),
    )
    roots = {
        "gateway": fake_ledger.get_root_holder(ALDER),
        "birch": fake_ledger.get_root_holder(BIRCH),
    }
    return SimpleNamespace(fake_ledger=fake_ledger, own=customer, payee=payee, twin=twin, **roots)


@pytest.fixture
async def bank(parties, tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with screening_bank(database, parties.fake_ledger, tmp_path) as instance:
        yield instance
    await database.close()


async def request_screening(bank, parties, text: str, position: int | None = None) -> None:
    """Request the screening of a message as the gateway does. With a `position`, store the request
    that a gateway up to 0.6.0 left for a payment which it had already delivered.
    """
    message, account = parse_single_message(text), parties.gateway.account
    (subjects,) = resolve_data_subjects(bank.vault, [(message.content, message.canonical)], {})
    key = outgoing_request_key(account, bytes(32)) if position is None else position.to_bytes(8)
    until_ms = parties.fake_ledger.now_ms if position is None else 0
    named = extract_parties(message.canonical)
    request = ScreeningRequest(key, ALDER, account, position, until_ms, subjects, named)
    if await bank.database.read(list_versions, ALDER):
        await bank.database.write_durably(add_requests, bank.vault, [request])
