"""A gateway pays only the messages that its own bank instructs."""

import pytest

from tallystick.network.iso20022.status_writer import Writer
from tallystick.services.iso.payment_processor import _is_instructed_by
from tests.unit.network.iso20022.samples import document, one


@pytest.mark.parametrize(("bic", "ours"), [("BANKDEFF", True), ("BANKDEFFXXX", True), ("BANKFRPP", False)])  # fmt: skip
def test_a_payment_of_another_bank_is_not_paid_here(bic: str, ours: bool) -> None:
    for name in ("pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09"):
        assert _is_instructed_by(one(document(name)), Writer(bic, None, None, None)) is ours
    orders = one(document("pain.001.001.09"))
    assert _is_instructed_by(orders, Writer(bic, None, None, None))
