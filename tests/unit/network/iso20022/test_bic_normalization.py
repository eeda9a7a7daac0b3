"""BICs are recognized as users type them."""

import pytest

from tallystick.network.iso20022.identifier_codes import normalize_bic, parse_free_form_bic
from tallystick.network.wire.ids import AccountId
from tallystick.services.personal_data.payee_entry import build_payee, parse_payee_query


@pytest.mark.parametrize(
    "text", ["deutdeff", " DEUT DE FF XXX", "DEUT-DE-FF", "SWIFT code: DEUTDEFFXXX", "DEUT\xa0DEFF"]
)
def test_entered_bic_is_normalized_to_head_office(text: str) -> None:
    payee = build_payee("A bank", AccountId(bytes(20)), bic=text)
    assert normalize_bic(text) == payee.bic == "DEUTDEFF"
    assert payee.unique_identifiers[0] in parse_payee_query(text).identifiers


def test_branch_code_is_kept() -> None:
    assert normalize_bic("deut de ff 500") == "DEUTDEFF500"
    assert parse_free_form_bic("deutdeffxxx") == "DEUTDEFFXXX"


@pytest.mark.parametrize("text", ["", "DEUTDEF", "DEUTDEFF50", "DEUTQQFF", "Bank of England"])
def test_other_text_is_not_a_bic(text: str) -> None:
    assert parse_free_form_bic(text) is None
