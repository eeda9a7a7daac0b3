"""Generates a day of ISO 20022 messages between four banks. Customers, invoices and amounts are the
same on every run; only the date changes.

Names and addresses are fictitious, and every IBAN has valid check digits. The services that process
the messages are in `localnet.bank_services`.
"""

import random
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final
from xml.sax.saxutils import escape

NAMESPACE: Final = "urn:iso:std:iso:20022:tech:xsd:"
BICS: Final = ("ALDRDEFF", "BRCHFRPP", "CEDRATWW", "DOGWESMM")
"""The BICs of bank-a to bank-d."""
UNKNOWN_BIC: Final = "NOWHITMM"
"""The BIC of a bank that is not on this network."""

_PLACES: Final = {"DE": ("Bonn", 18), "FR": ("Lyon", 23), "AT": ("Graz", 16), "ES": ("Vigo", 20)}
"""For each country, a town and the number of IBAN digits after the check digits."""
_FIRST: Final = ("Anna", "Émile", "Jörg", "Lucía", "Marek", "Noor", "Pia", "Tomás")
_LAST: Final = ("Ahlers", "Blanc", "Čapek", "Duarte", "Ehrlich", "Fontaine", "Götz", "Herrera")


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


class Day:
    """Generator of customers and payments. The same seed gives the same data, apart from the
    date.
    """

    def __init__(self, seed: int = 20022) -> None:
        self._random = random.Random(seed)
        self.now = datetime.now(UTC)
        self.customers = {bic: [self._customer(bic, at) for at in range(8)] for bic in BICS}

    def _customer(self, bic: str, at: int) -> Customer:
        country = bic[4:6]
        town, digits = _PLACES[country]
        number = "".join(self._random.choices("0123456789", k=digits))
        name = f"{_FIRST[at]} {self._random.choice(_LAST)}"
        return Customer(name, town, country, iban(country, number), bic)

    def payments(self, bic: str, count: int) -> list[DemoPaymentOrder]:
        """Return `count` payments from one bank's customers to customers of the other banks."""
        others = [each for other in BICS if other != bic for each in self.customers[other]]
        return [
            DemoPaymentOrder(
                str(uuid.UUID(int=self._random.getrandbits(128), version=4)),
                self._random.choice(self.customers[bic]),
                self._random.choice(others),
                self._random.randrange(5_00, 900_00),
                f"Invoice {self.now:%Y}-{self._random.randrange(1, 9_999):04}",
            )
            for _ in range(count)
        ]

    def file(self, payments: Sequence[DemoPaymentOrder]) -> str:
        """Return an XML file with one pacs.008 message per payment, in a single envelope."""
        return f'<?xml version="1.0" encoding="UTF-8"?>\n<Messages>\n{"".join(self._transfers(payments))}</Messages>\n'

    def _transfers(self, payments: Sequence[DemoPaymentOrder]) -> Iterator[str]:
        for each in payments:
            name = each.uetr[:8].upper()
            yield (
                f'<Document xmlns="{NAMESPACE}pacs.008.001.08"><FIToFICstmrCdtTrf><GrpHdr><MsgId>M{name}</MsgId>'
                f"<CreDtTm>{self.now:%Y-%m-%dT%H:%M:%SZ}</CreDtTm><NbOfTxs>1</NbOfTxs><SttlmInf><SttlmMtd>INDA</SttlmMtd></SttlmInf></GrpHdr>"
                f"<CdtTrfTxInf><PmtId><InstrId>I{name}</InstrId><EndToEndId>E{name}</EndToEndId><UETR>{each.uetr}</UETR></PmtId>"
                f'<IntrBkSttlmAmt Ccy="EUR">{amount(each.amount_minor)}</IntrBkSttlmAmt><IntrBkSttlmDt>{self.now:%Y-%m-%d}</IntrBkSttlmDt><ChrgBr>SHAR</ChrgBr>'
                f"{_agent('InstgAgt', each.payer.bic)}{_agent('InstdAgt', each.payee.bic)}"
                f"{_party('Dbtr', each.payer)}{_agent('DbtrAgt', each.payer.bic)}{_agent('CdtrAgt', each.payee.bic)}{_party('Cdtr', each.payee)}"
                f"<RmtInf><Ustrd>{escape(each.text)}</Ustrd></RmtInf></CdtTrfTxInf></FIToFICstmrCdtTrf></Document>\n"
            )


def iban(country: str, number: str) -> str:
    """Return the IBAN for an account number, with its check digits (ISO 7064 MOD 97-10)."""
    digits = "".join(str(int(each, 36)) for each in f"{number}{country}00")
    return f"{country}{98 - int(digits) % 97:02}{number}"


def amount(minor: int) -> str:
    return f"{minor // 100}.{minor % 100:02}"


def _agent(tag: str, bic: str) -> str:
    return f"<{tag}><FinInstnId><BICFI>{bic}</BICFI></FinInstnId></{tag}>"


def _party(tag: str, who: Customer) -> str:
    place = f"<PstlAdr><TwnNm>{who.town}</TwnNm><Ctry>{who.country}</Ctry></PstlAdr>"
    return f"<{tag}><Nm>{escape(who.name)}</Nm>{place}</{tag}><{tag}Acct><Id><IBAN>{who.iban}</IBAN></Id></{tag}Acct>"
