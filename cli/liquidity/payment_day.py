"""Reads one day of interbank payments from a CSV, xlsx or ods file.

The file names the payer and payee of each payment, or it is one bank's view: a counterparty with a
direction or a signed amount. `wallet.tabular` handles the formats, encodings and amounts.
"""

import re
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, time, timedelta
from itertools import islice
from typing import Final, NamedTuple

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import decimals_of, parse_amount
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Priority
from tallystick.wallet.core.payment_table import tables_in
from tallystick.wallet.tabular.amount_parser import DecimalSign, decimal_sign, plain_amount
from tallystick.wallet.tabular.cell_amounts import amount_in_cell
from tallystick.wallet.tabular.rows import Row, Table, bare
from tallystick.wallet.tabular.typed_times import DATE, date_in, time_of_day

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
_COLUMNS: Final = {
    "time": "time timestamp datetime submitted submissiontime entrytime paymenttime senttime",
    "date": "date valuedate businessdate settlementdate",
    "payer": "payer from sender debtor frombank sendingbank senderbic debtoragent payerbank",
    "payee": "payee to receiver creditor tobank receivingbank receiverbic creditoragent payeebank",
    "counterparty": "counterparty counterpartybank counterpartybic",
    "direction": "direction inout debitcredit creditdebit dc drcr",
    "amount": "amount value settlementamount",
    "asset": "asset currency ccy",
    "priority": "priority",
}
_MEANINGS: Final = {name: column for column, names in _COLUMNS.items() for name in names.split()}
_IS_OUTGOING: Final = dict.fromkeys(
    ("out", "outgoing", "sent", "debit", "d", "dr", "dbit"), True
) | (dict.fromkeys(("in", "incoming", "received", "credit", "c", "cr", "crdt"), False))
_PRIORITIES: Final = {"": Priority.NORMAL, "norm": Priority.NORMAL, "urgt": Priority.URGENT} | {
    each.name.lower(): each for each in Priority
}
_NEGATIVE: Final = re.compile(r"[-−](.+)|(.+\d)[-−]|\((.+)\)")
_OFFSET: Final = re.compile(r"(.+?) ?(Z|UTC|[-+]\d\d:?\d\d)")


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


def read_day(
    content: bytes, asset: str = "", day: date | None = None, sheet: str = ""
) -> PaymentDay:
    """Read the payments of one asset and date. Raises `Refused` with the row number if a row is
    invalid, and if the file mixes assets or days that the arguments do not choose between.
    """
    table, header, places = _find_header(content, sheet)
    rows = list(
        islice((row for row in table.rows() if row.number > header.number), PAYMENTS_MAX + 1)
    )
    if len(rows) > PAYMENTS_MAX:
        raise _refused(f"the file has more than {PAYMENTS_MAX:,} rows; export one day at a time")
    reader = _RowReader(table, header, places)
    rows = [row for row in rows if reader.is_payment(row)]
    assets = sorted({bank_key(reader.cell(row, "asset")).upper() for row in rows} - {""})
    if not asset and len(assets) > 1:
        raise _refused(f"the file has several assets ({', '.join(assets[:10])}); pass --asset")
    asset = asset.strip().upper() or "".join(assets)
    rows = [row for row in rows if bank_key(reader.cell(row, "asset")).upper() in ("", asset)]
    payments = sorted(reader.payments(rows, asset, day), key=lambda each: each.time_ms)
    if not payments:
        which = f"{asset} payments".strip() + (f" on {day}" if day else "")
        raise _refused(f"the file has no {which}")
    if payments[-1].time_ms - payments[0].time_ms > DAY_MS:
        raise _refused("the payments span more than 24 hours; choose one day with --date")
    if sum(each.amount_minor for each in payments) > TOTAL_MINOR_MAX:
        raise _refused("the amounts add up to more than the ledger can hold")
    return PaymentDay(reader.banks, payments, asset, decimals_of(asset))


def bank_key(name: str) -> str:
    """Return the form in which bank names are compared, without case or differences in spacing."""
    return " ".join(unicodedata.normalize("NFKC", name).casefold().split())


def _find_header(content: bytes, sheet: str) -> tuple[Table, Row, dict[str, int]]:
    found = []
    for table in tables_in(content):
        if sheet and bank_key(table.name) != bank_key(sheet):
            continue
        for row in islice(table.rows(), _HEADER_ROWS_MAX):
            names = [re.sub(r"\(.*\)|[\W_]", "", bank_key(cell)) for cell in row.cells]
            meant = [_MEANINGS.get(name, "") for name in names]
            places = {column: at for at, column in enumerate(meant) if column}
            has_banks = {"payer", "payee"} <= places.keys() or "counterparty" in places
            if has_banks and "amount" in places and places.keys() & {"time", "date"}:
                if twice := [column for column in places if meant.count(column) > 1]:
                    raise _refused(
                        f"row {row.number} has two columns for the {twice[0]}; rename one"
                    )
                found.append((table, row, places))
                break
    if not found:
        raise _refused(
            f"no {f'sheet {sheet!r} with a ' if sheet else ''}header row was found; the columns must "
            "be time, amount, and either payer and payee or counterparty"
        )
    if len(found) > 1 and found[0][0].is_grid:
        raise _refused(
            f"several sheets have payments; pass one, such as --sheet {found[0][0].name!r}"
        )
    return found[0]


class _RowReader:
    """Converts the rows below a header to payments, and numbers the banks that they name."""

    def __init__(self, table: Table, header: Row, places: Mapping[str, int]) -> None:
        self._table, self._header, self._places = table, header, places
        self._is_own = not {"payer", "payee"} <= places.keys()
        self._numbers: dict[str, int] = {}
        self._dates: dict[str, date] = {}
        self.banks: list[str] = []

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

    def payments(self, rows: Sequence[Row], asset: str, day: date | None) -> Iterator[DayPayment]:
        sign = decimal_sign((row.number, _unsigned(self.cell(row, "amount"))[0]) for row in rows)
        has_dates = set()
        for row in rows:
            try:
                if any(row.cells[len(self._header.cells) :]) and not self._table.is_grid:
                    raise _refused("it has more cells than the header; quote amounts with commas")
                on, time_ms = self._time(row)
                has_dates.add(on is not None)
                if len(has_dates) > 1:
                    raise _refused("either all rows or none must have a date")
                if day is None or on in (None, day):
                    yield self._payment(row, time_ms, asset, sign)
            except Refused as refused:
                raise _refused(f"row {row.number}: {refused.detail}") from None

    def _payment(self, row: Row, time_ms: int, asset: str, sign: DecimalSign) -> DayPayment:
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
        return DayPayment(time_ms, payer, payee, parse_amount(text, decimals), int(priority))

    def _is_outgoing(self, row: Row, is_negative: bool) -> bool:
        if "direction" not in self._places:
            return is_negative
        found = _IS_OUTGOING.get(self.cell(row, "direction").casefold())
        if found is None or (is_negative and not found):
            raise _refused(
                "the direction must be in or out, and only out can have a negative amount"
            )
        return found

    def _time(self, row: Row) -> tuple[date | None, int]:
        """Return the row's date, if any, and its time in milliseconds from an arbitrary origin."""
        text = self.cell(row, "time" if "time" in self._places else "date")
        text = text.removeprefix("1899-12-30T")  # how a workbook's plain time is read
        inline = DATE.search(text)
        named = inline[0] if inline else self.cell(row, "date")
        if named and named not in self._dates:
            self._dates[named] = date_in(named)
        on, clock = self._dates.get(named), DATE.sub("", text).strip(" ,T")
        offset = timedelta()
        if zoned := _OFFSET.fullmatch(clock):
            clock = zoned[1]
            offset = (
                time.fromisoformat(f"00:00{zoned[2].replace('UTC', 'Z')}").utcoffset() or offset
            )
        if not clock:
            raise _refused("it has no time of day, such as 09:30:00")
        since = timedelta(days=on.toordinal() if on else 0) + time_of_day(clock) - offset
        return on, since // timedelta(milliseconds=1)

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
