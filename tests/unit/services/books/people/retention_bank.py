"""A bank whose clock the tests of retention and erasure advance."""

import pytest

from tallystick.common.time_units import DAY_MS
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.people.retention import RetentionRun
from tallystick.services.iso.store.needed_messages import has_needed_messages
from tests.books.hub_customers import BAKER, ERIKA, make_order, open_hub_bank

YEAR_MS = 367 * DAY_MS


@pytest.fixture
async def bank(database, tmp_path, request):
    """A bank whose customer Erika has paid the baker."""
    level = getattr(request, "param", NEWEST)
    async with open_hub_bank(database, tmp_path, level=level) as bank:
        await pay(bank, ERIKA)
        yield bank


async def pay(bank, debtor, creditor=BAKER) -> None:
    order = make_order(debtor, 10, creditor)
    await bank.pay(order)
    await bank.answer(order, "ACSC")


async def advance(bank, duration_ms=YEAR_MS) -> None:
    bank.ledger.now_ms += duration_ms
    bank.ledger.seal()
    await bank.catch_up()


def build_run(bank, check=has_needed_messages, **options) -> RetentionRun:
    return RetentionRun(bank.books, KINDS, check, 1, bank.ledger.now_ms, **options)
