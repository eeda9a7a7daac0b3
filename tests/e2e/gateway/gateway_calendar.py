"""A network with a business calendar, gateways that can be restored, and their messages."""

import itertools
import shutil
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tallystick.common.clock import unix_ms
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions.queues import BusinessDay, date_to_number
from tallystick.services.iso.messages.payment_status import PENDING, Verdict
from tests.e2e.gateway.gateway_network import GatewayNetwork, run_gateway_network
from tests.e2e.gateway.stepped_gateway import (
    build_message,
)
from tests.unit.network.iso20022.samples import DAY, UETR, to_sepa

CUSTOMER, BANK, RETURN = "pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09"
RECALL, STATUS = "camt.056.001.08", "pacs.028.001.03"
HOUR_MS = 3_600_000
TODAY = datetime.now(UTC).date()


def business_day(offset: int, opens_h: float, cutoff_h: float, closes_h: float) -> BusinessDay:
    """Return the business day `offset` days from today. Its times are hours from now."""
    hours = opens_h, cutoff_h, cutoff_h, closes_h
    instants = (unix_ms() + int(hour * HOUR_MS) for hour in hours)
    return BusinessDay(date_to_number(TODAY + timedelta(days=offset)), *instants)


def payment_on(uetr: str, offset: int, name: str = CUSTOMER, currency: str = "EUR") -> str:
    text = build_message(uetr, name).replace(DAY, str(TODAY + timedelta(days=offset)))
    return text.replace("EUR", currency)


def about(uetr: str, name: str, payment: str = CUSTOMER) -> str:
    """Return a new status request or recall for a payment."""
    return build_message(uetr, name).replace(CUSTOMER, payment).replace("M-1", uuid.uuid4().hex)


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayNetwork]:
    """A network on which today is open in euros, and past its cut-offs in dollars."""
    folder = tmp_path_factory.mktemp("attempts") / "network"
    parameters = Parameters(window_ms=1_000, idle_block_ms=500)
    with run_gateway_network(folder, parameters=parameters) as network:
        network.start_books()
        for bank, currency in (("bank-a", "EUR"), ("bank-a", "USD"), ("bank-b", "EUR")):
            network.fund(network.settlement(bank), "100.00", currency)
        with network.blocking_wallet("central-bank") as issuer:
            for currency, cutoff_h in (("EUR", 2), ("USD", -1)):
                days = [business_day(0, -2, cutoff_h, 3), business_day(1, 4, 5, 6)]
                assert issuer.set_calendar(issuer.plan_calendar(currency, days))
        yield network


@pytest.fixture
def new_gateway_dir(net: GatewayNetwork, tmp_path: Path) -> Callable[..., Path]:
    """Return a function that restores a gateway's folder, by default from an empty backup."""
    numbers = itertools.count()

    def restore(backup: Path = net.folder / "hubs" / "bank-a") -> Path:
        return Path(shutil.copytree(backup, tmp_path / f"gateway-{next(numbers)}"))

    return restore


@pytest.fixture
def uetr() -> str:
    return str(uuid.uuid4())


@pytest.fixture
def txid() -> str:
    return f"T-{uuid.uuid4().hex[:20]}"


def sepa_payment(txid: str, uetr: str | None = None, offset: int = 0) -> str:
    return to_sepa(payment_on(UETR, offset), txid, uetr).replace("M-1", uuid.uuid4().hex)


def sepa_about(name: str, txid: str, uetr: str | None = None) -> str:
    return to_sepa(about(UETR, name), txid, uetr)


async def postpone_routing(_, messages):
    return [Verdict(PENDING)] * len(messages)
