"""A request without a UETR does not find another payment of a recurring series."""

import pytest

from tallystick.network.iso20022.messages import iter_messages
from tallystick.services.iso.inquiries.payment_search import matches_request
from tests.unit.network.iso20022.samples import DAY, UETR, parse_single_message, sample_document

NEXT_MONTH = "2021-01-24"


def build_request(amount, day, has_uetr=False):
    reference = (
        f'<OrgnlTxRef><IntrBkSttlmAmt Ccy="EUR">{amount}</IntrBkSttlmAmt>'
        f"<IntrBkSttlmDt>{day}</IntrBkSttlmDt></OrgnlTxRef>"
    )
    text = sample_document("pacs.028.001.03").replace("M-0", "NOTPROVIDED")
    if not has_uetr:
        text = text.replace(f"<OrgnlUETR>{UETR}</OrgnlUETR>", "")
    request = parse_single_message(text.replace("</TxInf>", f"{reference}</TxInf>"))
    return request.content.payments[0]


@pytest.mark.parametrize(
    ("name", "amount"), [("pacs.008.001.08", "1250.75"), ("pain.001.001.09", "20.50")]
)
def test_end_to_end_id_finds_no_payment_with_another_amount_or_date(name, amount):
    payment, *_ = iter_messages([sample_document(name).encode()])
    assert matches_request(payment, build_request(amount, DAY))
    assert not matches_request(payment, build_request(amount, NEXT_MONTH))
    assert not matches_request(payment, build_request("9.00", DAY))


def test_uetr_finds_its_payment_whatever_the_date():
    payment = parse_single_message(sample_document())
    assert matches_request(payment, build_request("1250.75", NEXT_MONTH, has_uetr=True))
