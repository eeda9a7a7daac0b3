"""The limits that a bank sets for the customers of its payment hub, and how they are looked up."""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import asset_decimals, format_amount, parse_amount
from tallystick.services.personal_data.identifiers import (
    account_number_identifier,
    iban_identifier,
    ledger_account_identifier,
    normalize_account_number,
)
from tallystick.services.personal_data.payee_entry import compact_iban, parse_payee_query
from tallystick.wallet.tabular.amount_parser import infer_decimal_separator, normalize_amount

_AMOUNT_FIELDS: Final = ("per_payment", "per_day")
_LEDGER_ACCOUNT: Final = re.compile(r"(?:0x)?([0-9a-f]{40})")
_IBAN: Final = re.compile(r"[A-Z]{2}[0-9]{2}[A-Z0-9]{11,30}")


@dataclass(frozen=True, slots=True)
class CustomerLimit:
    """One `[[customer_limit]]` table."""

    asset: str
    """The currency, such as EUR."""
    per_payment: str = ""
    """The maximum amount per payment. If empty, the amount is unlimited."""
    per_day: str = ""
    """The maximum total in 24 hours. If empty, the total is unlimited."""
    action: Literal["reject", "hold"] = "reject"
    """Whether a payment above a limit is rejected, or held for a reviewer."""
    customer: str = ""
    """The IBAN, account number or ledger account of the customer to whom these limits apply. If
    empty, they are the default limits for all other customers.
    """


class Limit(NamedTuple):
    """A parsed `CustomerLimit`. Amounts are in the minor units of ISO 4217."""

    asset: str
    per_payment: int | None
    per_day: int | None
    action: str

    def explain_excess(self, amount_minor: int, earlier_minor: int, exponent: int) -> str | None:
        """Return which limit a payment exceeds, or None. `earlier_minor` is the customer's total in
        the last 24 hours. Both amounts have the ledger's `exponent`.
        """
        decimals = asset_decimals(self.asset)
        for label, observed, limit in (
            ("Amount", amount_minor, self.per_payment),
            ("Sent in 24 hours", earlier_minor + amount_minor, self.per_day),
        ):
            if limit is not None and observed * 10**decimals > limit * 10**exponent:
                return (
                    f"{label}: {format_amount(observed, exponent)} {self.asset} "
                    f"(limit: {format_amount(limit, decimals)} {self.asset})"
                )
        return None


class LimitTable:
    """All customer limits of one bank."""

    def __init__(self, tables: Sequence[CustomerLimit] = (), bank_code: str = "") -> None:
        """Parse the settings. `bank_code` is the bank's BIC or clearing system member id."""
        self.limits: dict[tuple[str, str], Limit] = {}
        """The limits by asset and customer identifier, which is empty for a default."""
        self.errors: list[tuple[str, str]] = []
        """The name of each invalid setting, and what is wrong with it."""
        for index, table in enumerate(tables):
            asset = table.asset.strip().upper()
            amounts: list[int | None] = []
            for name in _AMOUNT_FIELDS:
                try:
                    amounts.append(_parse_limit(getattr(table, name).strip(), asset))
                except Refused as error:
                    self._report(index, name, error.detail)
                    amounts.append(None)
            try:
                identifier = _parse_customer(table.customer.strip(), bank_code)
            except ValueError as error:
                self._report(index, "customer", str(error))
                continue
            if (asset, identifier) in self.limits:
                subject = "this customer's limits" if identifier else "the default"
                self._report(index, "asset", f"an earlier table already sets {subject} in {asset}")
            self.limits[asset, identifier] = Limit(asset, amounts[0], amounts[1], table.action)

    def find(self, asset: str, identifiers: Iterable[str]) -> Limit | None:
        """Return the limits of the first of these identifiers that has any, or the default."""
        matches = (self.limits.get((asset, identifier)) for identifier in (*identifiers, ""))
        return next(filter(None, matches), None)

    def find_all(self, asset: str, identifiers: Iterable[str]) -> list[Limit]:
        """Return the limits of all of these identifiers, or the default if they have none."""
        own = [limit for mark in identifiers if (limit := self.limits.get((asset, mark)))]
        default = self.limits.get((asset, ""))
        return own or ([default] if default else [])

    def _report(self, index: int, name: str, message: str) -> None:
        self.errors.append((f"customer_limit[{index}].{name}", message))


def normalize_customer_limits(document: dict[str, Any]) -> dict[str, Any]:
    """Accept a single `[customer_limit]` table, and numbers without quotation marks."""
    if isinstance(document.get("customer_limit"), dict):
        document["customer_limit"] = [document["customer_limit"]]
    for table in _iter_tables(document.get("customer_limit")):
        table |= {name: str(value) for name, value in table.items() if type(value) is int}
    return document


def _iter_tables(value: object) -> Iterator[dict[str, Any]]:
    if isinstance(value, list):
        yield from (table for table in value if isinstance(table, dict))


def _parse_limit(text: str, asset: str) -> int | None:
    if not text:
        return None
    decimals = asset_decimals(asset)
    separator = infer_decimal_separator([(0, text)])
    return parse_amount(normalize_amount(text, asset, decimals, separator), decimals, 0)


def _parse_customer(text: str, bank_code: str) -> str:
    """Return the identifier of a customer, or "" for none. Raise `ValueError` if it is invalid."""
    if not text:
        return ""
    if match := _LEDGER_ACCOUNT.fullmatch(text.lower()):
        return ledger_account_identifier(bytes.fromhex(match[1]))
    query = parse_payee_query(text)
    if _IBAN.fullmatch(iban := compact_iban(text)):
        if query.error:
            raise ValueError(f"the IBAN {query.error}")
        return iban_identifier(iban)
    if not normalize_account_number(text):
        raise ValueError("expected an IBAN, an account number or a ledger account, and not a name")
    at_other_bank = (mark for mark in query.identifiers if mark.startswith("number:"))
    return next(at_other_bank, account_number_identifier(bank_code, text))
