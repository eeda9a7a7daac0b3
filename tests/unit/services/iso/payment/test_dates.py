"""No payment is made before its requested date, and one that arrives early is paid on that date."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import iter_messages
from tallystick.services.iso.messages.execution_dates import find_future_date_error
from tallystick.services.iso.payment.pacs008_builder import build_pacs008
from tests.unit.network.iso20022.samples import (
    BODIES,
    DAY,
    agent_xml,
    parse_single_message,
    sample_document,
)
from tests.unit.services.iso.harness import make_uetrs, payment_xml, running_gateway

ZURICH = ZoneInfo("Europe/Zurich")
NOW = datetime(2027, 1, 29, 0, 30, tzinfo=ZURICH)
"""In UTC it is still the 28th."""
PAYMENT_MESSAGES = ("pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09", "pain.001.001.09")
PAYMENT_MESSAGES += ("pacs.004.001.10", "pain.001.001.03")


def find_early_element(text: str) -> str | None:
    """Return the element that makes a message too early at `NOW`, or None."""
    message = parse_single_message(text)
    assert message.faults == ()
    error = find_future_date_error(message, NOW)
    return error and error.element


@pytest.mark.parametrize("name", BODIES)
def test_payment_is_accepted_from_local_midnight(name):
    for day in ("0001-01-01", "2027-01-28", "2027-01-29", " 2027-01-29-12:00 "):
        assert find_early_element(sample_document(name).replace(DAY, day)) is None
    for day in ("2027-01-30", " 2027-01-30+14:00 ", "9999-12-31"):
        assert bool(find_early_element(sample_document(name).replace(DAY, day))) == (
            name in PAYMENT_MESSAGES
        )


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
def test_requested_time_allows_one_minute_of_skew(moment, is_early):
    order = sample_document("pain.001.001.09").replace(
        f"<Dt>{DAY}</Dt>", f"<DtTm> {moment} </DtTm>"
    )
    assert find_early_element(order) == ("PmtInf/ReqdExctnDt" if is_early else None)
    day, clock = moment.split("T")
    time_request = f"{day}</IntrBkSttlmDt><SttlmTmReq><FrTm> {clock} </FrTm></SttlmTmReq>"
    for name in PAYMENT_MESSAGES[:2]:
        transfer = sample_document(name).replace(f"{DAY}</IntrBkSttlmDt>", time_request)
        assert find_early_element(transfer) == ("SttlmTmReq/FrTm" if is_early else None)


async def test_future_dated_return_is_refused_then_paid_once(tmp_path, database):
    early_return = sample_document("pacs.004.001.09").replace(DAY, "2027-01-29")
    file = f"<All>{payment_xml(*make_uetrs(1))}{early_return}</All>"
    async with running_gateway(tmp_path, database, ZURICH) as gateway:

        async def submit_and_collect() -> list[str]:
            (tmp_path / "in" / "payments.xml").write_text(file)
            await gateway.look()
            await gateway.process_due()
            responses = sorted(path.read_text() for path in gateway.out.glob("*.xml"))
            for path in gateway.out.glob("*.xml"):
                path.unlink()
            return responses

        gateway.now_ms = int(NOW.replace(minute=0).timestamp()) * 1_000 - 1
        (refusal,) = await submit_and_collect()
        assert "<RjctgPtyRsn>DT04<" in refusal
        assert "IntrBkSttlmDt (line 1): '2027-01-29' is in the future" in refusal
        assert "Europe/Zurich" in refusal
        assert gateway.payments.paid == []

        gateway.now_ms += 1
        first_responses = await submit_and_collect()
        assert ["<TxSts>ACSC<" in response for response in first_responses] == [True] * 2
        assert await submit_and_collect() == first_responses
        assert len(gateway.payments.paid) == 2


def test_forwarded_order_uses_network_date():
    text = sample_document("pain.001.001.09").replace(
        "<Cdtr>", agent_xml("CdtrAgt", "BANKFRPP") + "<Cdtr>"
    )
    order = next(iter_messages([text.encode()]))
    forwarded = build_pacs008(order, RespondingBank("BANKDEFF", None, None, None), bytes(32), NOW)
    assert forwarded.content.settlement_date == NOW.date()
