"""Converts elements of pain.001.001.03 (2009) to their form in the 2019 message versions.

Input and output are canonical XML, in which `<` never occurs inside a text.
"""

import re
from typing import Final

PAIN_001_2009: Final = "pain.001.001.03"

_RENAMED: Final = {
    "BIC": "BICFI",
    "BICOrBEI": "AnyBIC",
    "AdmstnZn": "AdmstnZone",
    "RmtLctnMtd": "Mtd",
    "RmtLctnElctrncAdr": "ElctrncAdr",
    "RmtLctnPstlAdr": "PstlAdr",
}
_OLD_TAG: Final = re.compile(rf"<(/?)({'|'.join(_RENAMED)})>")
_RESTRUCTURED: Final = tuple(
    (re.compile(pattern, re.DOTALL), replacement)
    for pattern, replacement in (
        (r"<AdrTp>([A-Z]+)</AdrTp>", r"<AdrTp><Cd>\1</Cd></AdrTp>"),
        (
            r"<Othr>([^<]+)</Othr></CtctDtls>",
            r"<Othr><ChanlTp>OTHR</ChanlTp><Id>\1</Id></Othr></CtctDtls>",
        ),
        (r"<(DscntApldAmt|TaxAmt)( Ccy=[^<]*)</\1>", r"<\1><Amt\2</Amt></\1>"),
        # The method was optional in 2009. Derive it from the kind of address.
        (
            r"(<RltdRmtInf>|</RmtId>)(<RmtLctnElctrncAdr>[^<@]*@)",
            r"\1<RmtLctnMtd>EMAL</RmtLctnMtd>\2",
        ),
        (r"(<RltdRmtInf>|</RmtId>)(<RmtLctnElctrncAdr>)", r"\1<RmtLctnMtd>URID</RmtLctnMtd>\2"),
        (r"(<RltdRmtInf>|</RmtId>)(<RmtLctnPstlAdr>)", r"\1<RmtLctnMtd>POST</RmtLctnMtd>\2"),
        (r"(<RmtLctnMtd>.*?)</RltdRmtInf>", r"<RmtLctnDtls>\1</RmtLctnDtls></RltdRmtInf>"),
    )
)


def convert_from_2009(elements: str) -> str:
    """Return parties, agents, tax and remittance information in their 2019 form."""
    for pattern, replacement in _RESTRUCTURED:
        elements = pattern.sub(replacement, elements)
    return _OLD_TAG.sub(lambda match: f"<{match[1]}{_RENAMED[match[2]]}>", elements)
