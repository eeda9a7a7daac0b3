"""Interprets the accounts, labels and other coded cells of an exported table.

Every function raises `ValueError` for a spelling that it does not know, because a guess would
silently train a model on wrong data.
"""

import re
import unicodedata
from functools import lru_cache
from hashlib import sha256
from typing import Final
from zlib import crc32

from tallystick.network.iso20022.identifier_codes import normalize_bic
from tallystick.services.fraud.payment_record import UNSPECIFIED, CustomerKind, PaymentResult
from tallystick.wallet.tabular.cell_spellings import (
    index_spellings,
    is_null,
    look_up_spelling,
    parse_status,
)
from tallystick.wallet.tabular.column_headers import normalize_word

OTHER_BANK: Final = -2
"""The bank of a statement's counterparty, if no column names it."""

_LEDGER_ID: Final = re.compile(r"(?:0X)?([0-9A-F]{40})")
_SHORTENED: Final = re.compile(r"\d([.,]\d+)?E\+\d+")


_LABELS: Final = index_spellings(
    {
        True: "1 true t yes y x fraud fraudulent confirmed confirmedfraud scam sar laundering "
        "positive truepositive ja j wahr betrug oui vrai fraude si",
        False: "0 false f no n legit legitimate genuine ok normal clean notfraud nofraud nonfraud "
        "negative falsepositive cleared nein falsch keinbetrug non faux",
        None: "unknown suspected suspicious pending open unlabelled unlabeled underreview",
    }
)
_KINDS: Final = index_spellings(
    {
        CustomerKind.PERSON: "person personal individual private retail consumer natural "
        "naturalperson privat privatkunde particulier",
        CustomerKind.BUSINESS: "business company corporate corporation commercial merchant sme "
        "entity legal legalentity legalperson organization organisation soletrader firma "
        "firmenkunde geschaftskunde entreprise",
        CustomerKind.UNKNOWN: "unknown other",
    }
)
_IS_CREDIT: Final = index_spellings(
    {
        True: "c cr crdt credit in incoming inbound h haben",
        False: "d dr dbit debit out outgoing outbound s soll",
    }
)


@lru_cache(maxsize=65_536)
def parse_account(text: str) -> bytes:
    """Return the 20-byte id of an account: a ledger id itself, or a hash of any other identifier,
    such as an IBAN. Case, spaces, NUL padding and Unicode normalization are ignored.
    """
    normalized_text = unicodedata.normalize("NFKC", text).replace("\0", "")
    identifier = "".join(normalized_text.split()).upper()
    if is_null(identifier):
        raise ValueError("an account is empty")
    if _SHORTENED.fullmatch(identifier):
        raise ValueError(
            f"the account {text!r} was shortened by a spreadsheet: export the column as text"
        )
    if ledger_id_match := _LEDGER_ID.fullmatch(identifier):
        return bytes.fromhex(ledger_id_match[1])
    return sha256(identifier.encode()).digest()[:20]


@lru_cache(maxsize=256)
def parse_label(text: str) -> bool | None:
    """Return whether a label means fraud, or None if the case is undecided. An empty label means
    that no fraud was reported.
    """
    if is_null(text):
        return False
    if text in ("-1", "?"):
        return None
    advice = "use 1 or 0, or specify --column pattern=HEADER if the column names types of fraud"
    return look_up_spelling(_LABELS, re.sub(r"[.,]0+$", "", text), "label", advice)


@lru_cache(maxsize=256)
def parse_fraud_pattern(text: str) -> str:
    """Return the type of fraud that a cell names, or "" if it says that there is none."""
    return (
        ""
        if is_null(text) or _LABELS.get(normalize_word(text)) is False
        else " ".join(text.split())
    )


@lru_cache(maxsize=256)
def parse_customer_kind(text: str) -> CustomerKind:
    if is_null(text):
        return CustomerKind.UNKNOWN
    return look_up_spelling(
        _KINDS, text, "kind of customer", "use person or business, or leave it empty"
    )


@lru_cache(maxsize=256)
def parse_result(text: str) -> PaymentResult:
    """Return the outcome that a status names. A payment without a status has settled."""
    return PaymentResult[parse_status(text).upper()]


def is_credit(text: str) -> bool:
    """Return whether a statement's direction cell means an incoming payment."""
    return look_up_spelling(_IS_CREDIT, text, "direction", "use debit or credit")


@lru_cache(maxsize=4_096)
def parse_bank(text: str, default: int = UNSPECIFIED) -> int:
    """Return a bank's number, or a stable number derived from its BIC or name."""
    if is_null(text):
        return default
    if text.isdecimal() and len(text) < 10:
        return int(text)
    return crc32(normalize_word(normalize_bic(text) or text).encode())


def parse_tier(text: str) -> int:
    """Return an account's tier, or `UNSPECIFIED` if the cell is empty."""
    if is_null(text):
        return UNSPECIFIED
    return look_up_spelling(
        {str(tier): tier for tier in range(4)}, text, "tier", "use 0, 1, 2 or 3"
    )
