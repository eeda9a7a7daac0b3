"""Relates earlier and later message versions to those in `message_definitions`.

Conversions work on canonical XML, in which `<` never occurs inside a text.
"""

import re
from typing import Final

PAIN_001_2009: Final = "pain.001.001.03"

BASE_VERSIONS: Final = {
    f"{base[:-2]}{version:02}": base
    for base, newest in {
        "pacs.002.001.10": 16,
        "pacs.004.001.10": 15,
        "pacs.008.001.08": 14,
        "pacs.009.001.08": 13,
        "pacs.028.001.03": 7,
        "camt.029.001.09": 14,
        "camt.056.001.08": 12,
        "camt.060.001.05": 7,
        "pain.001.001.09": 13,
    }.items()
    for version in range(int(base[-2:]) + 1, newest + 1)
}
"""The later versions that are accepted, each with the version whose definition validates it.

An element that a later version has added or restructured is refused, so none is dropped, or escapes
screening or erasure. Before adding a version, check in its schema that the elements which it shares
with the base version have kept their order and meaning.
"""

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
