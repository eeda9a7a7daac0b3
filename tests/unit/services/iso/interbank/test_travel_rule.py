"""When a payment needs the payer's address (Regulation 2023/1113, Articles 4 and 5)."""

import pytest

from tallystick.services.iso.interbank.travel_rule import missing_in
from tests.unit.network.iso20022.samples import document, one

ADDRESS = "<PstlAdr><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr>"
BIRTH = (
    "<Id><PrvtId><DtAndPlcOfBirth><BirthDt>1970-01-02</BirthDt><CityOfBirth>Ulm</CityOfBirth>"
    "<CtryOfBirth>DE</CtryOfBirth></DtAndPlcOfBirth></PrvtId></Id>"
)


@pytest.mark.parametrize(
    ("instructed", "creditor_agent", "payer", "missing"),
    [
        ("BANKFRPP", "BANKFRPP", "", []),
        ("BANKNOKK", "BANKNOKK", "", []),
        ("BANKCHZZ", "BANKCHZZ", "", ["RR02"]),
        ("BANKGB2L", "BANKFRPP", "", ["RR02"]),
        ("BANKCHZZ", "BANKCHZZ", ADDRESS, []),
        ("BANKCHZZ", "BANKCHZZ", BIRTH, []),
    ],
)
def test_only_a_payment_that_leaves_the_eea_needs_address_or_birth(
    instructed: str, creditor_agent: str, payer: str, missing: list[str]
) -> None:
    text = document().replace(ADDRESS, payer).replace(">BANKFRPP<", f">{creditor_agent}<")
    payment = one(text.replace("BANKFRPPXXX", instructed)).content
    assert [each.code for each in missing_in(payment)] == missing
