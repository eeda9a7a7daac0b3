"""The refusal texts of released servers are decoded."""

from tallystick.network.wire import refusal_details
from tallystick.network.wire.reason_codes import RejectReason


def test_refused_field_must_start_the_detail():
    parse = refusal_details.parse_refused_field
    assert parse("payment_request: Extra inputs are not permitted") == "payment_request"
    assert parse("The payment_request is invalid: it has expired.") is None


def test_second_signature_needs_its_code_and_prefix():
    detail = "One signature is not enough: the amount exceeds the limit."
    assert refusal_details.needs_second_signature(RejectReason.WRONG_KEYS, detail)
    assert not refusal_details.needs_second_signature(RejectReason.BAD_FIELD, detail)
    assert not refusal_details.needs_second_signature(RejectReason.WRONG_KEYS, "Unknown key.")
