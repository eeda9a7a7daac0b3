"""A history file gives the same payments however a bank exports it, or an error with its line."""

import sys
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.history import reader, tables
from tallystick.services.fraud.history.cells import OTHER_BANK, account_of, bank_of
from tallystick.services.fraud.history.reader import HistoryOptions, read_history
from tallystick.services.fraud.payment_record import CustomerKind, LabelledPayment

IBAN = "DE89370400440532013000"
HEAD = "time,payer,payee,amount,currency,label\n"
FIRST, SECOND = datetime(2027, 3, 4, 9, tzinfo=UTC), datetime(2027, 3, 29, 14, 30, tzinfo=UTC)
EXPECTED = [
    (FIRST.timestamp() * 1000, account_of(IBAN), account_of("B"), "EUR", 1_250_00, False),
    (SECOND.timestamp() * 1000, account_of("B"), account_of("C"), "EUR", 9_50, True),
]
GERMAN = (
    "Umsätze März\r\n\r\nBuchungstag;Uhrzeit;Auftraggeber IBAN;Empfänger;Betrag (EUR);Betrug;Text\r\n"
    '29.03.27;16:30;b;c;9,50;ja;"zwei\r\nZeilen"\r\n'
    "04.03.27;10:00;de89 3704 0044 0532 0130 00;B;1.250;nein;\r\n;;;;;;\r\nSumme;;;;1.259,50;;\r\n"
)


def read(folder: Path, content: str | bytes, **options: object) -> list[LabelledPayment]:
    path = folder / "history"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return list(read_history(path, HistoryOptions(**options)))


def values(payments: list[LabelledPayment]) -> list[tuple[object, ...]]:
    return [
        (one.time_ms, one.payer, one.payee, one.asset, one.amount_minor, each.is_fraud)
        for each in payments
        for one in (each.payment,)
    ]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "cp1252"])
def test_a_german_export_in_local_time_is_read_in_every_encoding(tmp_path, encoding):
    found = read(tmp_path, GERMAN.encode(encoding), time_zone="Europe/Berlin")
    assert values(found) == EXPECTED
    assert [(each.payment.position, each.row) for each in found] == [(0, 6), (1, 4)]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("2027-03-04T10:00:00+01:00", "2027-03-29 14:30:00 UTC"),
        ("3/4/2027 9:00 AM", "3/29/2027 2:30 PM"),
        ("04/03/2027 09:00", "29/03/2027 14:30"),
        ("04-MAR-27 09:00:00", '"March 29, 2027 14:30"'),
        ("1804150800", "1806330600000"),
        ("20270304090000", "46475.604166667"),
    ],
)
def test_times_are_read_in_the_usual_formats(tmp_path, first, second):
    rows = f'{first},{IBAN},B,"1,250.0000",eur,FALSE\n{second},B,C,€9.5,EUR,1.0\n'
    assert values(read(tmp_path, HEAD + rows)) == EXPECTED


def test_a_statement_has_the_direction_in_its_sign_and_internal_transfers_twice(tmp_path):
    found = read(
        tmp_path,
        "id|booked at|account|counterparty|amount|fraud type\n"
        f"1|2027-03-04 09:00|B|{IBAN}|+1250.00|\n"
        "2|2027-03-29 14:30|B|C|9.50-|romance\n2|2027-03-29 14:30|C|B|9.50|romance\n",
        asset="eur",
    )
    assert values(found) == EXPECTED
    assert (found[0].payment.bank, found[1].pattern) == (OTHER_BANK, "romance")


ROW = "2027-03-04,A,B,1.00,EUR,0\n"


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (HEAD + ROW + "2027-03-04,A,B,1.00,EUR,maybe\n", "line 3: unknown label 'maybe'"),
        (HEAD + ROW + "2027-03-04,A,,1.00,EUR,0\n", "line 3: an account is empty"),
        (HEAD + ROW + "2027-03-04,A,1.2E+17,1.00,EUR,0\n", "line 3: .* shortened"),
        (HEAD + ROW + "2027-03-04,A,B,-1.00,EUR,0\n", "line 3: .* is negative"),
        (HEAD + ROW + "2027-03-04,A,B,1,50,EUR,0\n", "line 3: found 7 cells"),
        (HEAD + ROW + "2027-03-04,A,B,1.005,EUR,0\n", "line 3: .* more than 2 decimals"),
        (HEAD + ROW + "2027-02-30,A,B,1.00,EUR,0\n", "line 3: .* is not a time"),
        (HEAD + ROW + "2027-03-04T10:00Z,A,B,1.00,EUR,0\n", "line 3: .* --time-zone"),
        (HEAD + '2027-03-04,"A,B,1.00,EUR,0\n' + ROW, "line 2: invalid CSV"),
        (HEAD + "x" * 300_000 + "\n" + ROW, "1 of 2 rows .*\n  line 2: longer than"),
        (HEAD + "03/04/2027,A,B,1.00,EUR,0\n", "line 2: .* --date-order"),
        (HEAD + ROW.replace("1.00", "100") * 101, "--column amount_minor='amount'"),
        ("time,who,payee,amount\n", "no column found for payer; .* --column"),
        ("time,payer,payee,amount\n", "specify --asset"),
        ("time,payer,payee,amount,Amount\n", "could both be `amount`"),
        (HEAD, "no valid payments"),
        ("", "the file is empty"),
        (b"PK\x03\x04", "is a workbook"),
    ],
    ids=lambda each: str(each)[-30:],
)
def test_an_invalid_file_is_refused_with_the_cause(tmp_path, content, error):
    with pytest.raises(OperationalError, match=error):
        read(tmp_path, content)


def test_an_account_is_the_same_with_padding_or_decomposed_accents():
    assert account_of("Zo\u00eb 1") == account_of("ZOE\u03081\0\0") != account_of("Zoe 1")


def test_invalid_rows_can_be_skipped_and_are_reported(tmp_path):
    skipped = []
    assert len(read(tmp_path, HEAD + "x,A,B,1,EUR,0\n" + ROW, on_bad_row=skipped.append)) == 1
    assert [each[:7] for each in skipped] == ["line 2:"]


def test_a_file_larger_than_the_buffers_is_sorted_and_keeps_multiline_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(reader, "RUN_ROWS", 7)
    monkeypatch.setattr(tables, "PART_ROWS", 25)
    order = [number * 37 % 100 for number in range(100)]
    rows = "".join(f'{1_804_150_800 + at},A,B,{at + 1},EUR,"a\nb\nc"\n' for at in order)
    found = read(tmp_path, "time,payer,payee,amount_minor,currency,text\n" + rows)
    assert [each.payment.amount_minor for each in found] == list(range(1, 101))
    assert [each.row for each in found] == [2 + 3 * order.index(at) for at in range(100)]
    assert not any(each.is_labelled for each in found)


def test_settings_supply_the_threshold_and_the_kinds_that_the_file_omits(tmp_path):
    path = tmp_path / "history.csv"
    path.write_text("date,from,to,amount,ccy,payer type\n2027-03-04,A,B,5,JPY,Retail\n")
    kinds = dict.fromkeys(map(account_of, "AB"), CustomerKind.BUSINESS)
    (found,) = read_history(path, settings=FeatureSettings({"JPY": 2_000_000}, kinds))
    payment = found.payment
    assert (payment.amount_minor, payment.threshold_minor) == (5, 2_000_000)
    assert (payment.payer_kind, payment.payee_kind) == (CustomerKind.PERSON, CustomerKind.BUSINESS)


@pytest.mark.parametrize("amounts", [[9.5, 1250.0000000000002], [Decimal("9.500"), Decimal(1250)]])
def test_parquet_gives_the_same_payments(tmp_path, amounts):
    arrow, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    table = {
        "timestamp": arrow.array([SECOND, FIRST], arrow.timestamp("ns", "Europe/Berlin")),
        "payer": ["B", IBAN],
        "payee": ["C", "B"],
        "amount": amounts,
        "currency": arrow.array(["EUR", "EUR"]).dictionary_encode(),
        "is_fraud": [True, None],
    }
    parquet.write_table(arrow.table(table), tmp_path / "source")
    content = (tmp_path / "source").read_bytes()
    assert values(read(tmp_path, content)) == EXPECTED
    with pytest.raises(OperationalError, match="Parquet file is damaged"):
        read(tmp_path, content[:-20])


def test_parquet_without_pyarrow_names_the_extra(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(OperationalError, match=r"requires pyarrow.*\[parquet\]"):
        read(tmp_path, b"PAR1")


def test_int96_times_are_instants_in_any_time_zone(tmp_path: Path) -> None:
    columns = {"time": [FIRST], "payer": ["A"], "payee": ["B"], "amount": [1.5], "asset": ["EUR"]}
    path = tmp_path / "spark.parquet"
    pq.write_table(
        pa.table(columns), path, use_deprecated_int96_timestamps=True, store_schema=False
    )
    (row,) = read_history(path, HistoryOptions(time_zone="new york"))
    assert row.payment.time_ms == FIRST.timestamp() * 1_000


def test_unrecognized_label_column_gives_a_warning(tmp_path: Path) -> None:
    text, warnings = HEAD.replace("label", "chargeback") + "2027-03-04 9.00,A,B,1.50,EUR,1\n", []
    (row,) = read(tmp_path, text, on_warning=warnings.append)
    assert (row.is_labelled, row.payment.time_ms) == (False, FIRST.timestamp() * 1_000)
    assert "'chargeback'. Specify --column label=HEADER" in warnings.pop()
    for header, is_fraud in (("chargeback", True), ("", False)):
        (row,) = read(tmp_path, text, columns={"label": header}, on_warning=warnings.append)
        assert (row.is_fraud, warnings) == (is_fraud, [])


def test_spellings_of_one_bic_are_one_bank() -> None:
    assert bank_of("deut de ff") == bank_of("DEUTDEFFXXX") != bank_of("DEUTDEFF500")
