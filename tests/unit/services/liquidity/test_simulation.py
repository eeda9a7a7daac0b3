"""`tallystick liquidity simulate`: reading a day of payments, and playing it on the ledger."""

import json
from datetime import date
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest
from typer.testing import CliRunner

from tallystick.cli.liquidity.commands import liquidity_app
from tallystick.network.wire.errors import Refused
from tallystick.services.liquidity import payment_day
from tallystick.services.liquidity.payment_day import DayPayment, PaymentDay, read_payment_day
from tallystick.services.liquidity.simulation import compute_liquidity_bounds, simulate

HEADER = "time,payer,payee,amount\n"
RING = HEADER + "09:00,A,B,1000.00\n09:10,B,C,1000.00\n09:30,C,A,1000.00\n"


def test_unfunded_payment_cycle_settles_only_with_netting() -> None:
    day = read_payment_day(RING.encode())
    assert compute_liquidity_bounds(day) == ([0, 0, 0], [100_000, 0, 0])
    tight, ample = simulate(day, (0, 100))
    assert (tight.gross.settled_minor, tight.gross.unsettled_payments) == (0, 3)
    assert (tight.netting.settled_minor, tight.netting.used_minor) == (300_000, 0)
    assert tight.netting.delay_s == (30 + 20 + 0) * 60 / 3
    assert ample.gross == ample.netting
    assert (ample.gross.delay_s, ample.gross.used_minor) == (0, 100_000)


def test_urgent_payment_blocks_normal_ones_in_both_modes() -> None:
    rows = "9:00,A,B,50,urgent\n9:00,A,B,10,\n9:10,C,A,40,\n"
    (result,) = simulate(
        read_payment_day(f"time,from,to,value,priority\n{rows}".encode()), (0,), bank=0
    )
    assert (result.gross.delay_s, result.netting.delay_s) == (600, 600)


def test_bank_defers_payments_while_queue_is_full() -> None:
    payments = [DayPayment(0, 0, 1, 1)] * 1_100 + [DayPayment(60_000, 1, 0, 500)] * 2
    (result,) = simulate(PaymentDay("AB", payments), (0,))
    assert (result.netting.settled_minor, result.gross.settled_minor) == (2_100, 100)


@pytest.mark.parametrize(
    "text",
    [
        (
            "Payments\n\nValue date;Time;Sender;Receiver;Amount (EUR)\n31.03.2027;9:00:00 AM;A;B;1.250,50"
            "\n31.03.2027;1:30:00 PM;b ;a;7,00\n;Total;;;1.257,50\n"
        ),
        "timestamp,counterparty,amount\n2027-03-31T13:30:00Z,B,7\n2027-03-31T11:00+02:00,B,-1250.50\n",
        'Time\tCounterparty\tDebit/Credit\tAmount\n09:00\tB\tD\t"1,250.50"\n13:30\tB\tC\t7.00\n',
    ],
)
def test_export_formats_parse_to_same_payments(text: str) -> None:
    first, second = read_payment_day(text.encode("utf-8-sig")).payments
    assert (first[1:4], second[1:4]) == ((0, 1, 125_050), (1, 0, 700))
    assert second.time_ms - first.time_ms == 16_200_000


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no header row"),
        (HEADER, "has no payments"),
        (HEADER + "9:00,A,a,1\n", "row 2: the payer and the payee are the same"),
        (HEADER + "9:00,A,B,-1\n", "row 2: the amount is negative"),
        (HEADER + "9:00,A,B,1,50\n", "row 2: it has more cells"),
        (HEADER + "9:00,A,,1\n", "row 2: a bank's name is missing"),
        (HEADER + "2027-03-31,A,B,1\n", "row 2: it has no time of day"),
        (
            "time,from,to,amount,ccy\n9:00,A,B,1,USD\n9:00,A,B,1,eur\n",
            r"\(EUR, USD\); pass --asset",
        ),
        (HEADER + "".join(f"9:00,A,B{n},1\n" for n in range(200)), "more than 200 banks"),
    ],
)
def test_invalid_file_gives_clear_error(text: str, message: str) -> None:
    with pytest.raises(Refused, match=message):
        read_payment_day(text.encode())


def test_date_selects_one_day_and_rows_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    week = f"{HEADER}2027-03-29 09:00,A,B,1\n2027-03-31 09:00,A,B,2\n".encode()
    with pytest.raises(Refused, match="--date"):
        read_payment_day(week)
    monkeypatch.setattr(payment_day, "PAYMENTS_MAX", 2)
    assert [
        payment.amount_minor for payment in read_payment_day(week, day=date(2027, 3, 31)).payments
    ] == [200]
    with pytest.raises(Refused, match="more than 2 rows"):
        read_payment_day(RING.encode())


def test_simulate_prints_json_and_escapes_names_in_chart(tmp_path: Path) -> None:
    file, chart = tmp_path / "day.csv", tmp_path / "day.svg"
    file.write_text(RING.replace("A", "<A&A>"))
    args = ["simulate", str(file), "--bank", "<a&a>", "--chart", str(chart), "--json"]
    level = json.loads(CliRunner().invoke(liquidity_app, args).stdout)["levels"][0]
    assert (level["gross"]["settled"], level["netting"]["settled"]) == ("0.00", "1000.00")
    assert "from <A&A>" in "".join(ET.parse(chart).getroot().itertext())
