"""A gateway pays only the messages that its own bank instructs."""

import pytest

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.services.iso.payment.payment_processor import _is_instructing_agent
from tests.unit.network.iso20022.samples import parse_single_message, sample_document


@pytest.mark.parametrize(
    ("bic", "ours"), [("BANKDEFF", True), ("BANKDEFFXXX", True), ("BANKFRPP", False)]
)
def test_gateway_handles_only_payments_instructed_by_its_own_bank(bic: str, ours: bool) -> None:
    for name in ("pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09"):
        assert (
            _is_instructing_agent(
                parse_single_message(sample_document(name)), RespondingBank(bic, None, None, None)
            )
            is ours
        )
    orders = parse_single_message(sample_document("pain.001.001.09"))
    assert _is_instructing_agent(orders, RespondingBank(bic, None, None, None))
