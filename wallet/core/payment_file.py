"""Parses a payment file: a table with the columns id, creditor, amount and asset, and optionally
account and settle_by.

The whole file is validated before anything is signed. All errors are reported together, each with
its line and column. A file can be resubmitted after an interruption, because a payment with the
same id is not repeated.

`payment_table` selects the table and `payment_columns` parses the header. `wallet.tabular` parses
amounts and times.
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

__all__ = [
    "FILE_BYTES_MAX",
    "LINES_MAX",
    "OPTIONAL",
    "REQUIRED",
    "Fault",
    "Line",
    "PaymentFile",
    "parse",
]

T = TypeVar("T")

LINES_MAX: Final = 200_000
"""Maximum number of payments in one file."""

FIELD_LENGTH_MAX: Final = 256
_SHORTENED: Final = re.compile(r"\d([.,]\d+)?E\+\d+")
_ACCOUNT: Final = re.compile("(0[xX])?[0-9a-fA-F]{40}")
_ERRORS: Final = re.compile(
    r"#(NULL!|DIV/0!|VALUE!|REF!|NAME\?|NUM!|N/A|SPILL!|CALC!|WERT!|BEZUG!|NV|NOM\?|VALEUR!|#+)|Err:[0-9]+"
)
"""Matches spreadsheet formula errors (ECMA-376 part 1, section 18.17.3), including their German and
French forms.
"""

_STRUCK: Final = "struck out: delete the row, or remove the strikethrough if it should be paid"
_AS_TEXT: Final = "format the column as text and enter it again"


@dataclass(frozen=True, slots=True)
class Line:
    """One valid payment from a payment file."""

    number: int
    """The 1-based line number in the file, counting the header."""
    id: PaymentId
    id_text: str
    """The id as written in the file."""
    account: AccountId
    creditor: AccountId
    asset: str
    amount: str
    """The amount, normalized to digits with at most one decimal point."""
    amount_minor: int
    settle_by_ms: int
    payee: str = ""
    """The payee's name, IBAN, or bank and account number as written in the file. Empty if the file
    gives an account id.
    """


PayeeOf: TypeAlias = Callable[[str], AccountId]
"""Resolves a payee's name, IBAN or account number to a ledger account. Raises `Refused` if there is
no unique match.
"""


@dataclass(frozen=True, slots=True)
class PaymentFile:
    """A parsed payment file: its valid payments (`lines`) and the errors in all other rows
    (`faults`).
    """

    lines: tuple[Line, ...]
    faults: tuple[Fault, ...]
    columns: tuple[str, ...] = ()
    """The column names from the header."""
    remarks: tuple[str, ...] = ()
    """Warnings for the user that do not invalidate any line."""
    in_sheet: bool = False
    """Whether the file is a workbook."""

    def fault(self, line: int, column: str, sentence: str) -> Fault:
        """Create an error located at the given line and column."""
        return Fault(line, column, self.position(column), sentence, self.in_sheet)

    def position(self, column: str) -> int:
        """Return a column's 1-based position, or 0 if the file has no such column."""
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
    """Parse a payment file in text or workbook format. Invalid content is reported in the result
    and never raises.

    Args:
        account: The paying account for lines that do not specify one.
        ignored: Names of columns to ignore.
        sheet: The worksheet to read, for a workbook.
        local: Adds the UTC offset to times that lack one. Without it, such times are errors.
        payee_of: Resolves creditors that are not account ids. Without it, such creditors are
            errors.
    """
    try:
        table, header = chosen_table(content, sheet)
        meant = _ParseContext(terms, account, local, payee_of or parse_account)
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
    """Yield a warning for each other sheet of the workbook that uses some of the same payment ids
    as the sheet being paid.

    For example, December's salaries would be treated as already paid if they reused November's ids.
    """
    ids = {line.id_text for line in lines}
    for table in tables_in(content):
        header = None if table.name == chosen.name else find_header(table)
        if header is None or "id" not in header.places:
            continue
        theirs = {_texts(row, header.places).get("id") for row in table.rows()}
        if shared := len(ids & theirs):
            yield (
                f"{shared} of these ids also appear in the sheet {table.name!r}. Each id is "
                "paid only once, so payments made from that sheet count as already paid here. "
                "If these are different payments, give them new ids"
            )


@dataclass(frozen=True, slots=True)
class _ParseContext:
    """The context needed to interpret a payment file's cells."""

    terms: Terms
    account: AccountId | None
    local: Local | None
    payee_of: PayeeOf


def _read(
    table: Table, header: Header, meant: _ParseContext, ignored: Collection[str]
) -> PaymentFile:
    """Parse a table into payments and errors. Raises `Refused` if the file is corrupt."""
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
    remarks = [] if rows else ["there are no payments below the header row"]
    return PaymentFile(tuple(lines), tuple(faults), header.names, tuple(remarks))


def _lines(
    table: Table,
    header: Header,
    rows: Sequence[Row],
    faults: list[Fault],
    meant: _ParseContext,
) -> list[Line]:
    """Return the valid payments in `rows`, and append the errors of the other rows to `faults`."""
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
        ):  # normalize the full-width characters that Japanese keyboards produce
            texts[name] = normalize("NFKC", text)
    return texts


@dataclass(frozen=True, slots=True)
class _Row:
    """One row being parsed, and the list that collects its errors."""

    row: Row
    places: dict[str, int]
    texts: dict[str, str]
    """Cell text by column name. Columns that the row lacks are omitted."""
    faults: list[Fault]

    def text(self, name: str) -> str:
        """Return the text in column `name`, or an empty string if the row has no such cell."""
        return self.texts.get(name, "")

    def kind(self, name: str) -> Kind | None:
        """Return the workbook's type for the cell in column `name`, or None for plain text."""
        return self.row.kinds.get(self.places.get(name, -1)) if self.row.kinds else None

    def number(self, name: str) -> Number | None:
        """Return the numeric value of the workbook cell in column `name`, or None for text."""
        return self.row.numbers.get(self.places.get(name, -1)) if self.row.numbers else None

    def read(self, name: str, reader: Callable[[str], T]) -> T | None:
        """Parse the cell in column `name` with `reader`. On failure, record the error and return
        None.
        """
        text = self.text(name)
        try:
            if len(text) > FIELD_LENGTH_MAX:
                raise Refused(RejectReason.BAD_FIELD, f"longer than {FIELD_LENGTH_MAX} characters")
            if not text and name in REQUIRED:
                raise Refused(RejectReason.BAD_FIELD, "is empty")
            if self.kind(name) is Kind.FORMULA:
                sentence = (
                    f"the formula {text!r} has no reliable result in the file: open the file in a "
                    "spreadsheet and save it"
                )
                raise Refused(RejectReason.BAD_FIELD, sentence)
            return reader(text)
        except Refused as refused:
            self.fault(name, refused.detail)
            return None

    def fault(self, name: str, sentence: str) -> None:
        position = self.places.get(name, -1) + 1
        self.faults.append(Fault(self.row.number, name if position else "", position, sentence))


def _line(row: _Row, meant: _ParseContext, sign: DecimalSign, shows_points: bool) -> Line | None:
    """Parse a row into a payment, or record all of its errors and return None."""
    terms, account, local = meant.terms, meant.account, meant.local
    if not row.text("creditor") and not row.text("asset"):
        sentence = (
            "not a payment, because creditor and asset are empty: delete the line if it is a "
            "total or a note"
        )
        row.faults.append(Fault(row.row.number, "", 0, sentence))
        return None

    def account_of(text: str) -> AccountId:
        if _SHORTENED.fullmatch(text):
            sentence = f"a spreadsheet has shortened this account to {text!r}: {_AS_TEXT}"
            raise Refused(RejectReason.BAD_FIELD, sentence)
        return parse_account(text)

    def payer_of(text: str) -> AccountId:
        if not text and account is None:
            raise Refused(
                RejectReason.BAD_FIELD,
                "no paying account: fill in the account column or pass --account",
            )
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
        row.fault("creditor", "payer and payee are the same account")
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
    """Return whether `text` looks like an account id, including one that a spreadsheet converted to
    scientific notation.
    """
    return _ACCOUNT.fullmatch(text) is not None or _SHORTENED.fullmatch(text) is not None


def _id(text: str, kind: Kind | None) -> PaymentId:
    """Parse a payment id. Raises `Refused` if a spreadsheet has altered it, because a changed id
    would be paid as a new payment.
    """
    if _SHORTENED.fullmatch(text):
        sentence = (
            f"a spreadsheet has shortened this id to {text!r}, and its digits are lost: {_AS_TEXT}"
        )
        raise Refused(RejectReason.BAD_FIELD, sentence)
    if _ERRORS.fullmatch(text):
        raise Refused(RejectReason.BAD_FIELD, f"{text!r} is a spreadsheet error, not an id")
    if kind is Kind.DATE:
        sentence = f"a spreadsheet has converted this id to the date {text!r}: {_AS_TEXT}"
        raise Refused(RejectReason.BAD_FIELD, sentence)
    if kind is Kind.FORMATTED:
        sentence = (
            f"the cell contains the number {text} but displays it differently: {_AS_TEXT} (a "
            f"spreadsheet keeps {DIGITS_MAX} digits of a number)"
        )
        raise Refused(RejectReason.BAD_FIELD, sentence)
    return parse_id(text)


def _asset(text: str, terms: Terms) -> str:
    """Return the asset code for `text`, accepting lowercase."""
    capitals = text.upper()
    return capitals if capitals in terms.exponents else terms.known_asset(text)


def _amount(
    text: str, row: _Row, terms: Terms, asset: str, sign: DecimalSign, shows_points: bool
) -> tuple[str, int]:
    """Parse an amount, and return it as a plain decimal string and in minor units."""
    decimals = terms.exponents[asset]
    if row.kind("amount") is Kind.DATE:
        sentence = (
            f"a spreadsheet has converted this amount to the date {text!r}: format the column as a "
            "number and enter it again"
        )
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
    row.fault("id", f"the id {line.id_text!r} is already used in {where} for this account")
    return False
