"""Reads one day of interbank payments from a CSV, xlsx or ods file.

The file names the payer and payee of each payment, or it is one bank's view: a counterparty with a
direction or a signed amount. `wallet.tabular` handles the formats, encodings and amounts.
"""

import re
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, timedelta
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple

from tallystick.cli.liquidity.payment_times import parse_row_time, place_in_time
from tallystick.network.iso20022.identifier_codes import normalize_bic
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.money import decimals_of, parse_amount
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Priority
from tallystick.services.fraud.history.cells import result_of
from tallystick.services.fraud.history.columns import find_columns, unused_headers, word_of
from tallystick.services.fraud.payment_record import PaymentResult
from tallystick.wallet.core.payment_table import tables_in
from tallystick.wallet.tabular.amount_parser import DecimalSign, decimal_sign, plain_amount
from tallystick.wallet.tabular.cell_amounts import amount_in_cell
from tallystick.wallet.tabular.rows import Row, Table, bare
from tallystick.wallet.tabular.typed_times import DATE, DateOrder, infer_date_order

PAYMENTS_MAX: Final = 100_000
"""The most rows in a file. It is about the peak day of a mid-sized RTGS system."""
BANKS_MAX: Final = 200
"""The most banks in a file, so that one netting pass can read every queue."""
TOTAL_MINOR_MAX: Final = 10**18
"""The most value in a file, so that every balance fits the ledger's 63 bits."""
DAY_MS: Final = 86_400_000
OWN_BANK: Final = "own bank"
"""The name of the bank whose file lists only counterparties."""

_HEADER_ROWS_MAX: Final = 30
_PARTY_ENDINGS: Final = ("", "bank", "bic", "agent", "account", "id", "name")
_COLUMNS: Final = {
    "time": [
        "time",
        "timestamp",
        "datetime",
        "submitted",
        "submissiontime",
        "entrytime",
        "paymenttime",
        "senttime",
    ],
    "date": ["valuedate", "businessdate", "settlementdate", "date", "businessday", "day"],
    **{
        column: [name + ending for ending in _PARTY_ENDINGS for name in names.split()]
        for column, names in (
            ("payer", "payer from sender sending debtor"),
            ("payee", "payee to receiver receiving creditor recipient beneficiary"),
            ("counterparty", "counterparty"),
        )
    },
    "direction": ["direction", "inout", "debitcredit", "creditdebit", "dc", "drcr"],
    "amount": ["amount", "settlementamount", "value"],
    "asset": ["asset", "currency", "ccy"],
    "priority": ["priority"],
    "status": ["status"],
}
"""The headers of each column. If a file has several, the first one in the list is used."""
_IS_OUTGOING: Final = dict.fromkeys(
    ("out", "outgoing", "sent", "debit", "d", "dr", "dbit"), True
) | (dict.fromkeys(("in", "incoming", "received", "credit", "c", "cr", "crdt"), False))
_PRIORITIES: Final = {"": Priority.NORMAL, "norm": Priority.NORMAL, "urgt": Priority.URGENT} | {
    each.name.lower(): each for each in Priority
}
_NEGATIVE: Final = re.compile(r"[-−](.+)|(.+\d)[-−]|\((.+)\)")


class DayPayment(NamedTuple):
    """One payment. Banks are positions in `PaymentDay.banks`."""

    time_ms: int
    payer: int
    payee: int
    amount_minor: int
    priority: int = Priority.NORMAL


@dataclass(frozen=True, slots=True)
class PaymentDay:
    """A day's payments in one asset, sorted by time."""

    banks: Sequence[str]
    payments: Sequence[DayPayment]
    asset: str = ""
    """The asset code, or an empty string if the file names none."""
    decimals: int = 2
    warnings: Sequence[str] = ()
    """What the reader ignored or assumed."""


@dataclass(frozen=True, slots=True)
class DayOptions:
    """What a payment file may not reveal about itself."""

    columns: Mapping[str, str] = field(default_factory=dict)
    """Headers by column, for those that are not recognized. An empty header ignores the column."""
    date_order: DateOrder = ""
    opens: timedelta | None = None
    """The time of day at which the business day opens, possibly on the evening before."""


def read_day(
    content: bytes,
    asset: str = "",
    day: date | None = None,
    sheet: str = "",
    options: DayOptions | None = None,
) -> PaymentDay:
    """Read the payments of one asset and date. Raises `Refused` with the row number if a row is
    invalid, and if the file mixes assets or days that the arguments do not choose between.
    """
    options = options or DayOptions()
    table, header, places = _find_header(content, sheet, options.columns)
    rows = list(
        islice((row for row in table.rows() if row.number > header.number), PAYMENTS_MAX + 1)
    )
    if len(rows) > PAYMENTS_MAX:
        raise _refused(f"the file has more than {PAYMENTS_MAX:,} rows; export one day at a time")
    reader = _RowReader(table, header, places, options)
    rows = [row for row in rows if reader.is_payment(row)]
    assets = sorted({bank_key(reader.cell(row, "asset")).upper() for row in rows} - {""})
    if not asset and len(assets) > 1:
        raise _refused(f"the file has several assets ({', '.join(assets[:10])}); pass --asset")
    asset = asset.strip().upper() or "".join(assets)
    rows = [row for row in rows if bank_key(reader.cell(row, "asset")).upper() in ("", asset)]
    payments = sorted(reader.payments(rows, asset, day), key=lambda each: each.time_ms)
    if not payments:
        which = f"{asset} payments".strip() + (f" on {day}" if day else "")
        raise _refused("; ".join((f"the file has no {which}", *reader.warnings)))
    if payments[-1].time_ms - payments[0].time_ms > DAY_MS:
        raise _refused("the payments span more than 24 hours; choose one day with --date")
    if sum(each.amount_minor for each in payments) > TOTAL_MINOR_MAX:
        raise _refused("the amounts add up to more than the ledger can hold")
    return PaymentDay(reader.banks, payments, asset, decimals_of(asset), reader.warnings)


@lru_cache(maxsize=4 * BANKS_MAX)
def bank_key(name: str) -> str:
    """Return the form in which bank names are compared, without case or differences in spacing.
    All spellings of one BIC have the same form.
    """
    return " ".join(unicodedata.normalize("NFKC", normalize_bic(name) or name).casefold().split())


def _find_header(
    content: bytes, sheet: str, chosen: Mapping[str, str]
) -> tuple[Table, Row, dict[str, int]]:
    if unknown := sorted(chosen.keys() - _COLUMNS.keys()):
        raise _refused(f"unknown field {unknown[0]!r} in --column; use {', '.join(_COLUMNS)}")
    found, named = [], {column for column, name in chosen.items() if name}
    for table in tables_in(content):
        if sheet and bank_key(table.name) != bank_key(sheet):
            continue
        for row in islice(table.rows(), _HEADER_ROWS_MAX):
            try:
                places = find_columns(row.cells, _COLUMNS, chosen)
            except OperationalError as error:
                raise _refused(f"row {row.number}: {error}") from None
            has_banks = {"payer", "payee"} <= places.keys() or "counterparty" in places
            if (
                has_banks
                and {"amount", *named} <= places.keys()
                and places.keys() & {"time", "date"}
            ):
                found.append((table, row, places))
                break
    if not found:
        headers = "".join(f", with {chosen[column]!r}" for column in sorted(named))
        raise _refused(
            f"no {f'sheet {sheet!r} with a ' if sheet else ''}header row was found{headers}; the "
            "columns must be time, amount, and either payer and payee or counterparty. Name other "
            "headers with --column FIELD=HEADER"
        )
    if len(found) > 1 and found[0][0].is_grid:
        raise _refused(
            f"several sheets have payments; pass one, such as --sheet {found[0][0].name!r}"
        )
    return found[0]


class _RowReader:
    """Converts the rows below a header to payments, and numbers the banks that they name."""

    def __init__(
        self, table: Table, header: Row, places: Mapping[str, int], options: DayOptions
    ) -> None:
        self._table, self._header, self._places = table, header, dict(places)
        self._options, self._is_own = options, not {"payer", "payee"} <= places.keys()
        self._numbers: dict[str, int] = {}
        self.banks: list[str] = []
        unused = unused_headers(header.cells, places)
        self.warnings = [f"these columns are ignored: {unused}"] if unused else []

    def cell(self, row: Row, column: str) -> str:
        at = self._places.get(column, len(row.cells))
        return bare(row.cells[at]) if at < len(row.cells) else ""

    def is_payment(self, row: Row) -> bool:
        """Return False for a repeated header, and for a total or a note, which names no bank."""
        if row.fault:
            raise _refused(f"row {row.number}: {row.fault}")
        if list(row.cells) == list(self._header.cells):
            return False
        names_bank = any(self.cell(row, each) for each in ("payee", "counterparty"))
        return names_bank or any(map(str.isdigit, self.cell(row, "time")[:2]))

    def payments(self, rows: Sequence[Row], asset: str, day: date | None) -> list[DayPayment]:
        """Return the payments of `day`, or of all days, in the order of the file."""
        sign = decimal_sign((row.number, _unsigned(self.cell(row, "amount"))[0]) for row in rows)
        self._ignore_day_label(rows)
        texts = (self.cell(row, column) for row in rows for column in ("date", "time"))
        order = self._options.date_order or infer_date_order(texts)
        # A workbook's timestamp at midnight reads like a date.
        has_clocks = self._table.is_grid and any("T" in self._time_cells(row)[0] for row in rows)
        payments, times, has_dates, rejected = [], [], set(), 0
        for row in rows:
            try:
                if any(row.cells[len(self._header.cells) :]) and not self._table.is_grid:
                    raise _refused("it has more cells than the header; quote amounts with commas")
                if self._is_rejected(row):
                    rejected += 1
                    continue
                time = parse_row_time(*self._time_cells(row), order)
                if time.clock is None and not (has_clocks and self._time_cells(row)[0]):
                    raise _refused("it has no time of day, such as 09:30:00")
                has_dates.add(time.value_date is not None)
                if len(has_dates) > 1:
                    raise _refused("either all rows or none must have a date")
                if day is None or time.value_date in (None, day):
                    payments.append(self._payment(row, asset, sign))
                    times.append(time)
            except Refused as refused:
                raise _refused(f"row {row.number}: {refused.detail}") from None
        instants, warning = place_in_time(times, self._options.opens)
        if rejected:
            self.warnings.append(f"rejected or cancelled payments that are left out: {rejected:,}")
        if warning:
            self.warnings.append(warning)
        return [
            payment._replace(time_ms=ms) for payment, ms in zip(payments, instants, strict=True)
        ]

    def _ignore_day_label(self, rows: Sequence[Row]) -> None:
        """Ignore a column `day` that numbers or names one day. Refuse one that has several."""
        is_day = "date" in self._places and word_of(self.cell(self._header, "date")).endswith("day")
        labels = sorted({self.cell(row, "date") for row in rows}) if is_day else []
        if labels and not any(map(DATE.search, labels)):
            if len(labels) > 1:
                raise _refused(
                    f"the file has several days ({', '.join(map(repr, labels[:10]))}); export one, "
                    "or write them as dates and pass --date"
                )
            del self._places["date"]

    def _time_cells(self, row: Row) -> tuple[str, str]:
        if "time" not in self._places:
            return self.cell(row, "date"), ""
        return self.cell(row, "time"), self.cell(row, "date")

    def _is_rejected(self, row: Row) -> bool:
        try:
            return result_of(self.cell(row, "status")) is PaymentResult.REFUSED
        except ValueError as error:
            raise _refused(f"{error}, or ignore the column with --column status=") from None

    def _payment(self, row: Row, asset: str, sign: DecimalSign) -> DayPayment:
        text, is_negative = _unsigned(self.cell(row, "amount"))
        decimals, number = decimals_of(asset), row.numbers.get(self._places["amount"])
        if number is None:
            text = plain_amount(text, asset, decimals, sign, shows_points=self._table.shows_points)
        else:
            text, is_negative = f"{abs(number.held):.{decimals}f}", number.held < 0
            if not is_negative:
                text = amount_in_cell(number, asset, decimals)
        if self._is_own:
            banks = self._bank(OWN_BANK), self._bank(self.cell(row, "counterparty"))
            payer, payee = banks if self._is_outgoing(row, is_negative) else banks[::-1]
        elif is_negative:
            raise _refused("the amount is negative; swap the payer and the payee instead")
        else:
            payer, payee = self._bank(self.cell(row, "payer")), self._bank(self.cell(row, "payee"))
        if payer == payee:
            raise _refused("the payer and the payee are the same bank; remove internal transfers")
        priority = _PRIORITIES.get(self.cell(row, "priority").casefold())
        if priority is None:
            raise _refused(
                f"the priority {self.cell(row, 'priority')!r} is not normal, high or urgent"
            )
        return DayPayment(0, payer, payee, parse_amount(text, decimals), int(priority))

    def _is_outgoing(self, row: Row, is_negative: bool) -> bool:
        if "direction" not in self._places:
            return is_negative
        found = _IS_OUTGOING.get(self.cell(row, "direction").casefold())
        if found is None or (is_negative and not found):
            raise _refused(
                "the direction must be in or out, and only out can have a negative amount"
            )
        return found

    def _bank(self, name: str) -> int:
        if not name:
            raise _refused("a bank's name is missing")
        number = self._numbers.setdefault(bank_key(name), len(self.banks))
        if number == len(self.banks):
            if number == BANKS_MAX:
                raise _refused(
                    f"the file names more than {BANKS_MAX} banks; group the smallest ones"
                )
            self.banks.append(name)
        return number


def _unsigned(text: str) -> tuple[str, bool]:
    """Return an amount without its sign, and whether it is negative."""
    found = _NEGATIVE.fullmatch(text)
    return (text.removeprefix("+"), False) if found is None else ("".join(found.groups("")), True)


def _refused(detail: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, detail)
