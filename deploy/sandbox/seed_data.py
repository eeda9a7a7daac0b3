"""Gives a new sandbox its sample payments, by acting as both banks' hubs."""

import asyncio
import time
from dataclasses import replace
from decimal import Decimal
from random import Random
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.deploy.sandbox.trigger_values import LISTED_IN_SAMPLE_CASE
from tallystick.hub import Customer, HubClient, HubMessage, build_iban, build_payment
from tallystick.hub.samples import CREDITOR, DEBTOR

PAYMENTS_PER_BANK: Final = 24
SETTLEMENT_S_MAX: Final = 300
_OWN_NAMES: Final = "Lindner Maschinenbau", "Mara Vogt", "Rheinblick Hotel", "Yusuf Demir"
_OTHER_NAMES: Final = "Atelier Fontaine", "Camille Roux", "Librairie du Pont", "Hugo Lambert"


async def seed_payments(sandbox: Sandbox) -> None:
    """Settle payments in both directions, and leave one for an approver and one in a case."""
    rng = Random(0)
    own = _invent_customers(DEBTOR, _OWN_NAMES, "37040044000010")
    other = _invent_customers(CREDITOR, _OTHER_NAMES, "2004101005000000010")

    def build_invoice_payment(debtor: Customer, creditor: Customer, amount: str = "") -> HubMessage:
        value = amount or Decimal(rng.randrange(5_00, 150_00)).scaleb(-2)
        number = rng.randrange(1000, 9999)
        payment = build_payment(debtor, creditor, value, text=f"Invoice {number}")
        return HubMessage(payment.xml.replace(payment.find("EndToEndId"), f"INV{number}"))

    pairs = [(rng.choice(own), rng.choice(other)) for _ in range(PAYMENTS_PER_BANK)]
    outgoing = [build_invoice_payment(debtor, creditor) for debtor, creditor in pairs]
    incoming = [build_invoice_payment(debtor, creditor) for creditor, debtor in pairs]
    (listed,) = _invent_customers(CREDITOR, (LISTED_IN_SAMPLE_CASE,), "2004101005000000020")
    pending = [
        build_invoice_payment(own[0], other[0], "25000.00"),
        build_invoice_payment(own[2], listed, "480.00"),
    ]
    expected = {("out", payment.uetr) for payment in outgoing + pending}
    expected |= {("received", payment.uetr) for payment in incoming}
    expected |= {("booked", payment.uetr) for payment in outgoing + incoming}
    await asyncio.gather(
        _send(sandbox.own.connect_hub(), outgoing + pending),
        _send(sandbox.other.connect_hub(), incoming),
    )
    await _empty_outbox(sandbox.own.connect_hub(), expected)


def _invent_customers(model: Customer, names: tuple[str, ...], prefix: str) -> list[Customer]:
    return [
        replace(model, name=name, iban=build_iban(model.country, f"{prefix}{number:04}"))
        for number, name in enumerate(names)
    ]


async def _send(client: HubClient, payments: list[HubMessage]) -> None:
    file = "".join(payment.xml for payment in payments)
    for response in await asyncio.to_thread(client.send, file):
        if response.status == "RJCT":
            raise OperationalError(f"a sample payment was rejected with {response.reason}")


async def _empty_outbox(client: HubClient, expected: set[tuple[str, str]]) -> None:
    """Acknowledge each expected kind and UETR, so that the user's hub starts with no backlog."""
    deadline_s = time.monotonic() + SETTLEMENT_S_MAX
    while (messages := await asyncio.to_thread(client.fetch, 1)) or expected:
        expected -= {(part.kind, part.uetr) for message in messages for part in message.split()}
        await asyncio.to_thread(client.acknowledge, messages)
        if time.monotonic() > deadline_s:
            raise OperationalError("the sample payments did not settle; see bank-a/run/*.log")
