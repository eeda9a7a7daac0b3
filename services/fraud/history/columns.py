"""Recognizes the columns of an exported table by their headers."""

import re
import unicodedata
from collections.abc import Mapping, Sequence
from typing import Final

from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.tabular.rows import bare

Headers = Mapping[str, Sequence[str]]
"""The usual headers of each field, normalized by `word_of`, with the most specific first."""

_PAYER: Final = "payer debtor dbtr sender originator from source orig auftraggeber zahler"
_PAYEE: Final = (
    "payee creditor cdtr receiver recipient beneficiary to target destination dest empfanger "
    "begunstigter"
)


def _words(text: str) -> list[str]:
    return text.split()


def _of(parties: str, endings: str) -> list[str]:
    return [party + end.strip("-") for end in endings.split() for party in parties.split()]


_ACCOUNT: Final = "iban account accountid accountnumber accountno acct konto id -"
_KIND: Final = "kind type customertype segment"

PAYMENT_HEADERS: Final[Headers] = {
    "time": _words(
        "timestamp datetime timems time transactiontime bookingtime executiontime createdat "
        "bookedat settledat blocktime credttm zeitstempel zeitpunkt uhrzeit zeit heure"
    ),
    "date": _words(
        "date transactiondate bookingdate executiondate paymentdate postingdate buchungstag "
        "buchungsdatum datum fecha valuedate valuta"
    ),
    "payer": [*_of(_PAYER, _ACCOUNT), "nameorig"],
    "payee": [*_of(_PAYEE, _ACCOUNT), "namedest"],
    "account": _words("iban account accountid accountnumber auftragskonto konto kontonummer"),
    "counterparty": [*_of("counterparty", _ACCOUNT), "gegenkonto"],
    "direction": _words("direction debitcredit creditdebit cdtdbtind drcr dc sollhaben"),
    "amount": _words(
        "amount transactionamount paymentamount amountpaid instdamt amt betrag umsatz montant "
        "importe importo bedrag value"
    ),
    "amount_minor": ["amountminor", "amountcents"],
    "asset": _words("asset currency currencycode paymentcurrency ccy wahrung waehrung devise"),
    "label": _words("isfraud fraud fraudflag fraudlabel label islaundering issar betrug fraude"),
    "pattern": _words("pattern typology fraudtype fraudpattern scamtype"),
    "status": ["status", "outcome"],
    "payer_kind": _of(_PAYER, _KIND),
    "payee_kind": _of(_PAYEE, _KIND),
    "payer_bank": _of(_PAYER, "bank bic"),
    "payee_bank": _of(_PAYEE, "bank bic"),
    "payer_tier": ["payertier", "tier"],
    "payee_tier": ["payeetier"],
    "limit": ["limit", "payerlimit", "paymentlimit"],
    "id": _words("id paymentid transactionid txid uetr"),
}
CUSTOMER_HEADERS: Final[Headers] = {
    "account": [*PAYMENT_HEADERS["account"][1:], "iban"],
    "kind": _words("kind customerkind customertype type segment kundenart"),
}

_NOTE: Final = re.compile(r"[(\[].*[)\]]")


def word_of(text: str) -> str:
    """Reduce a header or a label to lowercase letters and digits without accents."""
    return "".join(filter(str.isalnum, unicodedata.normalize("NFKD", text.casefold())))


def unused_headers(header: Sequence[str], columns: Mapping[str, int]) -> str:
    """Return the quoted headers that `find_columns` assigned to no field, or "" if it used all."""
    unused = [name for at, name in enumerate(header) if name.strip() and at not in columns.values()]
    return ", ".join(repr(name[:40]) for name in unused[:40])


def find_columns(
    header: Sequence[str], known: Headers, chosen: Mapping[str, str]
) -> dict[str, int]:
    """Return the position of each field that a header row contains.

    `chosen` maps fields to the headers that the user named; an empty header omits the field.

    Raises:
        OperationalError: Two columns have the header of a field.
    """
    exact = [word_of(bare(each)) for each in header]
    words = [word_of(_NOTE.sub("", bare(each))) for each in header]
    named = {field: word_of(name) for field, name in chosen.items() if name}
    found = {field: exact.index(word) for field, word in named.items() if word in exact}
    free = ["" if at in found.values() else word for at, word in enumerate(words)]
    for field, names in known.items():
        name = next((each for each in names if each in free), None)
        if field in chosen or name is None:
            continue
        if free.count(name) > 1:
            twins = " and ".join(repr(header[at]) for at, each in enumerate(free) if each == name)
            raise OperationalError(f"the columns {twins} could both be `{field}`: rename one")
        found[field] = free.index(name)
    return found
