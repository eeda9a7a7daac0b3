"""Generates a day of ISO 20022 messages between four banks. Customers, invoices and amounts are the
same on every run; only the date changes.

Names and addresses are fictitious, and every IBAN has valid check digits. The services that process
the messages are in `demos.bank`.
"""

import random
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import chain
from typing import Final

from localnet.hub_messages import Customer, Order, generate_customer, render_transfer

BICS: Final = ("ALDRDEFF", "BRCHFRPP", "CEDRATWW", "DOGWESMM")
"""The BICs of bank-a to bank-d."""

_FIRST_NAMES: Final = ("Anna", "Émile", "Jörg", "Lucía", "Marek", "Noor", "Pia", "Tomás")
_LAST_NAMES: Final = (
    "Ahlers",
    "Blanc",
    "Čapek",
    "Duarte",
    "Ehrlich",
    "Fontaine",
    "Götz",
    "Herrera",
)


@dataclass(frozen=True, slots=True)
class DemoPaymentOrder:
    """A customer's payment order."""

    uetr: str
    payer: Customer
    payee: Customer
    amount_minor: int
    text: str


class DayGenerator:
    """Generator of customers and payments. The same seed gives the same data, apart from the
    date.
    """

    def __init__(self, seed: int = 20022, bics: Sequence[str] = BICS) -> None:
        self._random = random.Random(seed)
        self.now = datetime.now(UTC)
        self.customers = {
            bic: [self._generate_customer(bic, index) for index in range(8)] for bic in bics
        }

    def _generate_customer(self, bic: str, index: int) -> Customer:
        customer = generate_customer("", bic, self._random)
        return replace(customer, name=f"{_FIRST_NAMES[index]} {self._random.choice(_LAST_NAMES)}")

    def payments(self, bic: str, count: int) -> list[DemoPaymentOrder]:
        """Return `count` payments from one bank's customers to customers of the other banks."""
        customers = chain.from_iterable(self.customers.values())
        payees = [customer for customer in customers if customer.bic != bic]
        return [
            DemoPaymentOrder(
                str(uuid.UUID(int=self._random.getrandbits(128), version=4)),
                self._random.choice(self.customers[bic]),
                self._random.choice(payees),
                self._random.randrange(5_00, 900_00),
                f"Invoice {self.now:%Y}-{self._random.randrange(1, 9_999):04}",
            )
            for _ in range(count)
        ]

    def file(self, payments: Sequence[DemoPaymentOrder]) -> str:
        """Return an XML file with one pacs.008 message per payment, in a single envelope."""
        orders = (
            Order(payment.uetr, payment.payer, payment.payee, payment.amount_minor, payment.text)
            for payment in payments
        )
        messages = "".join(render_transfer(order, self.now.date()) for order in orders)
        return f'<?xml version="1.0" encoding="UTF-8"?>\n<Messages>\n{messages}</Messages>\n'
