"""When a payment needs the payer's address (Regulation 2023/1113, Articles 4 and 5)."""

import pytest

from tallystick.services.iso.interbank.travel_rule import find_missing_fields
from tests.unit.network.iso20022.samples import parse_single_message, sample_document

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
def test_address_or_birth_date_is_required_only_outside_eea(
    instructed: str, creditor_agent: str, payer: str, missing: list[str]
) -> None:
    text = sample_document().replace(ADDRESS, payer).replace(">BANKFRPP<", f">{creditor_agent}<")
    payment = parse_single_message(text.replace("BANKFRPPXXX", instructed)).content
    assert [error.code for error in find_missing_fields(payment)] == missing
