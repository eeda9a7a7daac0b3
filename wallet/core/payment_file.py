"""Reads a file of payments: a table with the columns id, creditor, amount, asset and, optionally, account and
settle_by.

The whole file is read and checked before anything is signed. Each fault names its line and column, and all are reported
at once. A file may be submitted again after an interruption: the same id is the same payment, which is answered and not
repeated.

Decided here: what a line means. Not here: which table of a file is read (`payment_table`), headers (`columns`), amounts
(`wallet.tabular.cell_amounts`, `wallet.tabular.amount_parser`) and times (`wallet.tabular.date_parser`).
"""

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeAlias, TypeVar
from unicodedata import normalize

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.payment_columns import (
    OPTIONAL,
    REQUIRED,
    Fault,
    Header,
    find_header,
    header_faults,
    hidden_faults,
    row_fault,
    slipped_decimals,
)
from tallystick.wallet.core.payment_table import FILE_BYTES_MAX, chosen_table, tables_in
from tallystick.wallet.core.tx_builder import Terms, parse_account, parse_id
from tallystick.wallet.tabular.amount_parser import DecimalSign, decimal_sign, plain_amount
from tallystick.wallet.tabular.cell_amounts import amount_in_cell
from tallystick.wallet.tabular.date_parser import Local, moment_ms
from tallystick.wallet.tabular.number_formats import DIGITS_MAX
from tallystick.wallet.tabular.rows import Kind, Number, Row, Table, bare, letters_of

__all__ = ["FILE_BYTES_MAX", "LINES_MAX", "OPTIONAL", "REQUIRED", "Fault", "Line", "PaymentFile", "parse"]  # fmt: skip

T = TypeVar("T")

LINES_MAX: Final = 200_000
"""Payments in one file."""

FIELD_LENGTH_MAX: Final = 256
_SHORTENED: Final = re.compile(r"\d([.,]\d+)?E\+\d+")
_ACCOUNT: Final = re.compile("(0[xX])?[0-9a-fA-F]{40}")
_ERRORS: Final = re.compile(
    r"#(NULL!|DIV/0!|VALUE!|REF!|NAME\?|NUM!|N/A|SPILL!|CALC!|WERT!|BEZUG!|NV|NOM\?|VALEUR!|#+)|Err:[0-9]+"
)
"""What a spreadsheet shows for a formula without a result (ECMA-376 part 1, section 18.17.3), also in German and French."""

_STRUCK: Final = "struck out: if it is not to be paid, delete the row; if it is, take the line away that runs through it"
_AS_TEXT: Final = "format the column as text and enter it again"


@dataclass(frozen=True, slots=True)
class Line:
    """One valid payment."""

    number: int
    """Number of the line in the file, counted from 1, the header included."""
    id: PaymentId
    id_text: str
    """The id as it is in the file."""
    account: AccountId
    creditor: AccountId
    asset: str
    amount: str
    """Digits and at most one point, however the file has it."""
    amount_minor: int
    settle_by_ms: int
    payee: str = ""
    """By what the file names the payee, if not by his account: a name, an IBAN, or a bank and a number."""


PayeeOf: TypeAlias = Callable[[str], AccountId]
"""Says whose account a name, an IBAN or a number means. Raises `Refused` if that is not sure."""


@dataclass(frozen=True, slots=True)
class PaymentFile:
    """The content of a payment file. Every line is either in `lines` or in `faults`."""

    lines: tuple[Line, ...]
    faults: tuple[Fault, ...]
    columns: tuple[str, ...] = ()
    """The columns' names from the header."""
    remarks: tuple[str, ...] = ()
    """Things that are not faults but that the user should know."""
    in_sheet: bool = False
    """True if the file is a workbook."""

    def fault(self, line: int, column: str, sentence: str) -> Fault:
        """Return a fault of a line's cell."""
        return Fault(line, column, self.position(column), sentence, self.in_sheet)

    def position(self, column: str) -> int:
        """Return a column's position, counted from 1; 0 if there is no such column."""
        return self.columns.index(column) + 1 if column in self.columns else 0


def parse(
    content: bytes,
    terms: Terms,
    account: AccountId | None,
    ignored: Collection[str] = (),
    sheet: str = "",
    local: Local | None = None,
    payee_of: PayeeOf | None = None,
) -> PaymentFile:
    """Read a file, either text with separated cells or a workbook, and return its payments and faults. Never raises
    because of its content.

    `account` pays where a line names no account. `ignored` names columns of the file that do not matter. `sheet` names the one to read of a
    workbook. `local` makes a moment of a time that has no offset from UTC; without it, such times are faults.
    `payee_of` is asked for each creditor that is no account; without it, such creditors are faults.
    """
    try:
        table, header = chosen_table(content, sheet)
        meant = _Meant(terms, account, local, payee_of or parse_account)
        file = _read(table, header, meant, ignored)
        if sheet:
            file = replace(file, remarks=(*file.remarks, *_shared_ids(content, table, file.lines)))
    except Refused as refused:
        return PaymentFile((), (Fault(0, "", 0, refused.detail),))
    if not table.is_grid:
        return file
    faults = tuple(replace(each, in_sheet=True) for each in file.faults)
    return replace(file, faults=faults, in_sheet=True)


def _shared_ids(content: bytes, chosen: Table, lines: Sequence[Line]) -> Iterator[str]:
    """Yield a remark for each other sheet that has ids of these lines: December's salaries under November's ids would count as paid."""
    ids = {line.id_text for line in lines}
    for table in tables_in(content):
        header = None if table.name == chosen.name else find_header(table)
        if header is None or "id" not in header.places:
            continue
        theirs = {_texts(row, header.places).get("id") for row in table.rows()}
        if shared := len(ids & theirs):
            yield (
                f"{shared} of these ids also stand in the sheet {table.name!r}. An id pays once, so what was paid from there counts as"
                " already paid here: if these are other payments, give them ids of their own"
            )


@dataclass(frozen=True, slots=True)
class _Meant:
    """What cells mean beside what stands in them."""

    terms: Terms
    account: AccountId | None
    local: Local | None
    payee_of: PayeeOf


def _read(table: Table, header: Header, meant: _Meant, ignored: Collection[str]) -> PaymentFile:
    """Return the table's payments and faults. Raises `Refused` for a damaged file."""
    above: list[Row] = []
    rows: list[Row] = []
    for row in table.rows(frozenset(header.places.values())):
        if row.number != header.line:
            (above if row.number < header.line else rows).append(row)
        if len(rows) > LINES_MAX:
            sentence = f"more than {LINES_MAX} payments: split the file"
            return PaymentFile((), (Fault(row.number, "", 0, sentence),), header.names)
    if faults := header_faults(header, above, ignored) + hidden_faults(header, rows):
        return PaymentFile((), tuple(faults), header.names)
    lines = _lines(table, header, rows, faults, meant)
    remarks = [] if rows else ["there are no payments below the line that names the columns"]
    return PaymentFile(tuple(lines), tuple(faults), header.names, tuple(remarks))


def _lines(
    table: Table,
    header: Header,
    rows: Sequence[Row],
    faults: list[Fault],
    meant: _Meant,
) -> list[Line]:
    """Return the valid payments, and add the faults of the others to `faults`."""
    places = header.places
    fitting: list[_Row] = []
    for row in rows:
        if sentence := row.fault or row_fault(header, row.cells, is_grid=table.is_grid):
            faults.append(Fault(row.number, "", 0, sentence))
        elif not row.struck_cells.isdisjoint(places.values()):
            faults.append(Fault(row.number, "", 0, _STRUCK))
        elif not table.is_grid and (sentence := slipped_decimals(header, row.cells)):
            faults.append(Fault(row.number, "amount", places["amount"] + 1, sentence))
        else:
            fitting.append(_Row(row, places, _texts(row, places), faults))
    written = (
        (each.row.number, each.text("amount")) for each in fitting if not each.kind("amount")
    )
    sign = decimal_sign(written)
    lines: list[Line] = []
    seen: dict[tuple[bytes, bytes], int] = {}
    for each in fitting:
        line = _line(each, meant, sign, table.shows_points)
        if line is not None and _is_new(line, seen, each, table.is_grid):
            lines.append(line)
    faults.sort(key=lambda fault: fault.line)
    return lines


def _texts(row: Row, places: dict[str, int]) -> dict[str, str]:
    cells = row.cells
    texts = {name: bare(cells[place]) for name, place in places.items() if place < len(cells)}
    for name, text in texts.items():
        if (
            name != "id" and not text.isascii()
        ):  # wide letters and digits, as Japanese keyboards write them
            texts[name] = normalize("NFKC", text)
    return texts


@dataclass(frozen=True, slots=True)
class _Row:
    """One line's cells, and the list to which its faults are added."""

    row: Row
    places: dict[str, int]
    texts: dict[str, str]
    """The cells' texts by column, without columns that the line lacks."""
    faults: list[Fault]

    def text(self, name: str) -> str:
        """Return the cell's text; empty if the line has no such column."""
        return self.texts.get(name, "")

    def kind(self, name: str) -> Kind | None:
        """Return what a workbook says about the cell; None for plain text."""
        return self.row.kinds.get(self.places.get(name, -1)) if self.row.kinds else None

    def number(self, name: str) -> Number | None:
        """Return the number that a workbook's cell holds; None for text."""
        return self.row.numbers.get(self.places.get(name, -1)) if self.row.numbers else None

    def read(self, name: str, reader: Callable[[str], T]) -> T | None:
        """Return the cell's value as `reader` gives it; if that refuses, note the fault and return None."""
        text = self.text(name)
        try:
            if len(text) > FIELD_LENGTH_MAX:
                raise Refused(RejectReason.BAD_FIELD, f"longer than {FIELD_LENGTH_MAX} characters")
            if not text and name in REQUIRED:
                raise Refused(RejectReason.BAD_FIELD, "is empty")
            if self.kind(name) is Kind.FORMULA:
                sentence = f"the formula {text!r} has no sure result in the file: open it in a spreadsheet and save it"
                raise Refused(RejectReason.BAD_FIELD, sentence)
            return reader(text)
        except Refused as refused:
            self.fault(name, refused.detail)
            return None

    def fault(self, name: str, sentence: str) -> None:
        position = self.places.get(name, -1) + 1
        self.faults.append(Fault(self.row.number, name if position else "", position, sentence))


def _line(row: _Row, meant: _Meant, sign: DecimalSign, shows_points: bool) -> Line | None:
    """Return the line's payment, or None after noting all its faults."""
    terms, account, local = meant.terms, meant.account, meant.local
    if not row.text("creditor") and not row.text("asset"):
        sentence = "no payment, since creditor and asset are empty: delete the line if it is a total or a note"
        row.faults.append(Fault(row.row.number, "", 0, sentence))
        return None

    def account_of(text: str) -> AccountId:
        if _SHORTENED.fullmatch(text):
            sentence = f"a spreadsheet has shortened this account to {text!r}: {_AS_TEXT}"
            raise Refused(RejectReason.BAD_FIELD, sentence)
        return parse_account(text)

    def payer_of(text: str) -> AccountId:
        if not text and account is None:
            raise Refused(RejectReason.BAD_FIELD, "no paying account: fill it in or give --account")
        return account_of(text) if text or account is None else account

    def creditor_of(text: str) -> AccountId:
        return account_of(text) if _is_account(text) else meant.payee_of(text)

    id_ = row.read("id", lambda text: _id(text, row.kind("id")))
    payer = row.read("account", payer_of)
    creditor = row.read("creditor", creditor_of)
    asset = row.read("asset", lambda text: _asset(text, terms))
    amount = row.read(
        "amount",
        lambda text: _amount(text, row, terms, asset, sign, shows_points) if asset else ("", 0),
    )
    settle_by_ms = row.read("settle_by", lambda text: moment_ms(text, local) if text else 0)
    if payer is not None and payer == creditor:
        row.fault("creditor", "payer and receiver are the same account")
        return None
    if id_ is None or payer is None or creditor is None or asset is None:
        return None
    if amount is None or settle_by_ms is None:
        return None
    return Line(
        number=row.row.number,
        id=id_,
        id_text=row.text("id"),
        account=payer,
        creditor=creditor,
        asset=asset,
        amount=amount[0],
        amount_minor=amount[1],
        settle_by_ms=settle_by_ms,
        payee="" if _is_account(row.text("creditor")) else row.text("creditor"),
    )


def _is_account(text: str) -> bool:
    """Whether this can only be an account, also one whose digits a spreadsheet has shortened."""
    return _ACCOUNT.fullmatch(text) is not None or _SHORTENED.fullmatch(text) is not None


def _id(text: str, kind: Kind | None) -> PaymentId:
    """Return the payment's id. Raises `Refused` if a spreadsheet has changed what was typed: with another id it
    would be another payment, and would be paid again."""
    if _SHORTENED.fullmatch(text):
        sentence = (
            f"a spreadsheet has shortened this id to {text!r}, and its digits are lost: {_AS_TEXT}"
        )
        raise Refused(RejectReason.BAD_FIELD, sentence)
    if _ERRORS.fullmatch(text):
        raise Refused(RejectReason.BAD_FIELD, f"{text!r} is a spreadsheet's error, and no id")
    if kind is Kind.DATE:
        sentence = f"a spreadsheet has made the date {text!r} of this id: {_AS_TEXT}"
        raise Refused(RejectReason.BAD_FIELD, sentence)
    if kind is Kind.FORMATTED:
        sentence = (
            f"the sheet holds the number {text} here and shows it in another way: {_AS_TEXT}"
            f" (a spreadsheet keeps {DIGITS_MAX} digits of a number)"
        )
        raise Refused(RejectReason.BAD_FIELD, sentence)
    return parse_id(text)


def _asset(text: str, terms: Terms) -> str:
    """Return the asset's code, which people also write in small letters."""
    capitals = text.upper()
    return capitals if capitals in terms.exponents else terms.known_asset(text)


def _amount(
    text: str, row: _Row, terms: Terms, asset: str, sign: DecimalSign, shows_points: bool
) -> tuple[str, int]:
    """Return the amount in plain digits, and in minor units."""
    decimals = terms.exponents[asset]
    if row.kind("amount") is Kind.DATE:
        sentence = f"a spreadsheet has made the date {text!r} of this amount: format the column as a number and enter it again"
        raise Refused(RejectReason.BAD_FIELD, sentence)
    if (number := row.number("amount")) is not None:
        plain = amount_in_cell(number, asset, decimals)
    else:
        plain = plain_amount(text, asset, decimals, sign, shows_points=shows_points)
    return plain, terms.minor(plain, asset)


def _is_new(line: Line, seen: dict[tuple[bytes, bytes], int], row: _Row, in_sheet: bool) -> bool:
    first = seen.setdefault((line.account, line.id), line.number)
    if first == line.number:
        return True
    where = f"cell {letters_of(row.places['id'] + 1)}{first}" if in_sheet else f"line {first}"
    row.fault("id", f"the id {line.id_text!r} already stands in {where} for this account")
    return False
