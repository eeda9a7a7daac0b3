"""Generates a day of ISO 20022 messages between four banks. Customers, invoices and amounts are the
same on every run; only the date changes.

Names and addresses are fictitious, and every IBAN has valid check digits. The services that process
the messages are in `demos.bank`.
"""

import random
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import chain
from typing import Final
from xml.sax.saxutils import escape

NAMESPACE: Final = "urn:iso:std:iso:20022:tech:xsd:"
BICS: Final = ("ALDRDEFF", "BRCHFRPP", "CEDRATWW", "DOGWESMM")
"""The BICs of bank-a to bank-d."""

_COUNTRIES: Final = {"DE": ("Bonn", 18), "FR": ("Lyon", 23), "AT": ("Graz", 16), "ES": ("Vigo", 20)}
"""For each country, a town and the number of IBAN digits after the check digits."""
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
class Customer:
    """A bank customer who sends or receives payments."""

    name: str
    town: str
    country: str
    iban: str
    bic: str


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
        country = bic[4:6]
        town, digits = _COUNTRIES[country]
        number = "".join(self._random.choices("0123456789", k=digits))
        name = f"{_FIRST_NAMES[index]} {self._random.choice(_LAST_NAMES)}"
        return Customer(name, town, country, build_iban(country, number), bic)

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
        return f'<?xml version="1.0" encoding="UTF-8"?>\n<Messages>\n{"".join(self._render_transfers(payments))}</Messages>\n'

    def _render_transfers(self, payments: Sequence[DemoPaymentOrder]) -> Iterator[str]:
        for payment in payments:
            reference = payment.uetr[:8].upper()
            yield (
                f'<Document xmlns="{NAMESPACE}pacs.008.001.08"><FIToFICstmrCdtTrf><GrpHdr><MsgId>M{reference}</MsgId>'
                f"<CreDtTm>{self.now:%Y-%m-%dT%H:%M:%SZ}</CreDtTm><NbOfTxs>1</NbOfTxs><SttlmInf><SttlmMtd>INDA</SttlmMtd></SttlmInf></GrpHdr>"
                f"<CdtTrfTxInf><PmtId><InstrId>I{reference}</InstrId><EndToEndId>E{reference}</EndToEndId><UETR>{payment.uetr}</UETR></PmtId>"
                f'<IntrBkSttlmAmt Ccy="EUR">{format_amount(payment.amount_minor)}</IntrBkSttlmAmt><IntrBkSttlmDt>{self.now:%Y-%m-%d}</IntrBkSttlmDt><ChrgBr>SHAR</ChrgBr>'
                f"{_render_agent('InstgAgt', payment.payer.bic)}{_render_agent('InstdAgt', payment.payee.bic)}"
                f"{_render_party('Dbtr', payment.payer)}{_render_agent('DbtrAgt', payment.payer.bic)}{_render_agent('CdtrAgt', payment.payee.bic)}{_render_party('Cdtr', payment.payee)}"
                f"<RmtInf><Ustrd>{escape(payment.text)}</Ustrd></RmtInf></CdtTrfTxInf></FIToFICstmrCdtTrf></Document>\n"
            )


def build_iban(country: str, number: str) -> str:
    """Return the IBAN for an account number, with its check digits (ISO 7064 MOD 97-10)."""
    digits = "".join(str(int(char, 36)) for char in f"{number}{country}00")
    return f"{country}{98 - int(digits) % 97:02}{number}"


def format_amount(minor: int) -> str:
    return f"{minor // 100}.{minor % 100:02}"


def _render_agent(tag: str, bic: str) -> str:
    return f"<{tag}><FinInstnId><BICFI>{bic}</BICFI></FinInstnId></{tag}>"


def _render_party(tag: str, customer: Customer) -> str:
    address = f"<PstlAdr><TwnNm>{customer.town}</TwnNm><Ctry>{customer.country}</Ctry></PstlAdr>"
    return f"<{tag}><Nm>{escape(customer.name)}</Nm>{address}</{tag}><{tag}Acct><Id><IBAN>{customer.iban}</IBAN></Id></{tag}Acct>"
