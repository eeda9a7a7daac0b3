"""No payment is made before its requested date, and one that arrives early is paid on that date."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from tallystick.network.iso20022.messages import read_in_parts
from tallystick.network.iso20022.status_writer import Writer
from tallystick.services.iso.execution_dates import future_date_error
from tallystick.services.iso.pacs008_builder import pacs008_for_order
from tests.unit.network.iso20022.samples import BODIES, DAY, agent, document, one
from tests.unit.services.iso.gateway.stage import hub, payment, uetrs

ZURICH = ZoneInfo("Europe/Zurich")
NOW = datetime(2027, 1, 29, 0, 30, tzinfo=ZURICH)
"""In UTC it is still the 28th."""
PAYING = ("pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09", "pain.001.001.09")
PAYING += ("pacs.004.001.10", "pain.001.001.03")


def early(text: str) -> str | None:
    """Return the element that makes a message too early at `NOW`, or None."""
    message = one(text)
    assert message.faults == ()
    fault = future_date_error(message, NOW)
    return fault and fault.element


@pytest.mark.parametrize("name", BODIES)
def test_a_payment_is_taken_from_midnight_of_the_networks_day(name):
    for day in ("0001-01-01", "2027-01-28", "2027-01-29", " 2027-01-29-12:00 "):
        assert early(document(name).replace(DAY, day)) is None
    for day in ("2027-01-30", " 2027-01-30+14:00 ", "9999-12-31"):
        assert bool(early(document(name).replace(DAY, day))) == (name in PAYING)


@pytest.mark.parametrize(
    ("moment", "is_early"),
    [
        ("2027-01-29T00:31:00", False),
        ("2027-01-29T00:31:00.001", True),
        ("2027-01-28T23:31:00Z", False),
        ("2027-01-28T23:31:01Z", True),
        ("2027-01-29T08:30:00.123456789+09:00", False),
        ("2027-01-28T19:00:00-05:00", True),
        ("2027-01-28T24:00:00", False),
        ("2027-01-28T24:00:00Z", True),
        ("0001-01-01T00:00:00", False),
        ("0001-01-01T00:00:00+14:00", False),
        ("9999-12-31T24:00:00-14:00", True),
    ],
)
def test_a_time_of_day_counts_with_a_minute_for_clocks_that_differ(moment, is_early):
    order = document("pain.001.001.09").replace(f"<Dt>{DAY}</Dt>", f"<DtTm> {moment} </DtTm>")
    assert early(order) == ("PmtInf/ReqdExctnDt" if is_early else None)
    day, clock = moment.split("T")
    asked = f"{day}</IntrBkSttlmDt><SttlmTmReq><FrTm> {clock} </FrTm></SttlmTmReq>"
    for name in PAYING[:2]:
        transfer = document(name).replace(f"{DAY}</IntrBkSttlmDt>", asked)
        assert early(transfer) == ("SttlmTmReq/FrTm" if is_early else None)


async def test_salaries_for_tomorrow_are_refused_today_and_paid_once_tomorrow(tmp_path, database):
    salaries = document("pain.001.001.09").replace(DAY, "2027-01-29")
    file = f"<All>{payment(*uetrs(1))}{salaries}</All>"
    async with hub(tmp_path, database, ZURICH) as bank:

        async def hand_in() -> list[str]:
            (tmp_path / "in" / "salaries.xml").write_text(file)
            await bank.look()
            await bank.work()
            answers = sorted(each.read_text() for each in bank.out.glob("*.xml"))
            for each in bank.out.glob("*.xml"):
                each.unlink()
            return answers

        bank.now_ms = int(NOW.replace(minute=0).timestamp()) * 1_000 - 1
        (refusal,) = await hand_in()
        assert "<RjctgPtyRsn>DT04<" in refusal
        assert "ReqdExctnDt (line 1): '2027-01-29' is in the future" in refusal
        assert "Europe/Zurich" in refusal
        assert bank.payments.paid == []

        bank.now_ms += 1
        first = await hand_in()
        assert ["<TxSts>ACSC<" in each for each in first] == [True] * 3
        assert await hand_in() == first
        assert len(bank.payments.paid) == 3


def test_an_order_goes_to_the_other_bank_with_the_networks_day():
    text = document("pain.001.001.09").replace("<Cdtr>", agent("CdtrAgt", "BANKFRPP") + "<Cdtr>")
    order = next(read_in_parts([text.encode()]))
    made = pacs008_for_order(order, Writer("BANKDEFF", None, None, None), bytes(32), NOW)
    assert made.content.settlement_date == NOW.date()
