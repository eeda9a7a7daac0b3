"""Every field of a payment message is screened, or exempt for a stated reason."""

import pytest

from tallystick.network.iso20022.field_formats import FORMATS
from tallystick.network.iso20022.structure_notation import Group
from tallystick.services.fraud.screening.decision import collect_evidence
from tallystick.services.fraud.screening.embargoes import build_embargo_match
from tallystick.services.fraud.screening.entries import Document, ListEntry
from tallystick.services.fraud.screening.free_text import PhraseFinder
from tallystick.services.fraud.screening.loaded_lists import IndexedList, LoadedLists
from tallystick.services.fraud.screening.name_index import NameIndex
from tallystick.services.iso.screening.named_parties import extract_parties
from tallystick.services.iso.screening.screened_fields import EXEMPT_TAGS, PAYMENTS

SCREENED_TAGS = """
AddtlInf AddtlRmtInf AdmstnZn AdmstnZone AdrLine AdrTp AnyBIC BIC BICFI BICOrBEI BldgNb BldgNm Cd
CdtDbtInd CertId ChanlTp ChqNb ChqTp ChrgBr ClrChanl ClrSysRef Ctgy CtgyDtls CtrctId Ctry CtryOfRes
DbtCdtRptgInd DbtrSts Dept Desc ElctrncAdr ElctrncSgntr EmailAdr EmailPurp EndToEndId Flr FrmsCd
IBAN Id Inf InstrForDbtrAgt InstrId InstrInf InstrPrty Issr JobTitl LEI MemoFld MmbId MndtId MsgId
Mtd Nb Nm NmPrfx OrgnlClrSysRef OrgnlEndToEndId OrgnlInstrId OrgnlMndtId OrgnlMsgId OrgnlMsgNmId
OrgnlTxId Othr PlcAndNm PmtInfId PmtMtd PrefrdMtd PrtLctn Prtry PstBx PstCd RateTp Ref RefNb RegnId
RgnlClrZone RmtId RmtLctnElctrncAdr RmtLctnMtd Room Rsn Rspnsblty RtrId SchmeNm SeqTp Sgntr StrtNm
SttlmMtd SttlmPrty SubDept TaxId TaxTp Titl Tp TxId Ustrd
"""
NAME = "Drovenhal Shipping"
CODES = {
    "bic": "DROVFRPP",
    "bic_2009": "DROVFRPP",
    "lei": "DROV0000000000000012",
    "iban": "FR1420041010050500013M02606",
}
ENTRIES = (
    ListEntry("1", "organization", NAME, identifiers=tuple(CODES.values())),
    ListEntry(
        "2",
        "person",
        "VARNIK, Oskel Yurievich",
        documents=(Document("Passport", "X1234567"), Document("Tax ID", "12345")),
    ),
    ListEntry("3", "organization", "Business Centre LLC", aliases=("San Mateo", "Meadow")),
    ListEntry("4", "vessel", "HARVEST", aliases=("PARK LANE",)),
    ListEntry("5", "organization", "AL-QORVA", aliases=("THE BASE", "CONE S.A.", "B-FINANCE")),
    ListEntry("6", "organization", "T.Q.G. ENGINEERING", aliases=("OOO BALVEK",)),
    ListEntry("7", "person", "TREVAK, Mullah"),
)
EMBARGOES = {"KP": build_embargo_match(ListEntry("KP", "other", "KP"))}
INDEX = IndexedList(NameIndex({"test": ENTRIES}), PhraseFinder(ENTRIES), EMBARGOES)
LISTS = LoadedLists({("test", b""): INDEX}, b"", 80)


def iter_fields(group, path=()):
    for tag, part in group.parts.items():
        if isinstance(part.content, Group) and not part.content.free:
            yield from iter_fields(part.content, (*path, tag))
        elif tag not in EXEMPT_TAGS:
            yield (*path, tag), part.content


def is_hit(path, text):
    for tag in reversed(path):
        text = f"<{tag}>{text}</{tag}>"
    parties = extract_parties(f'<Document xmlns="urn:x">{text}</Document>'.encode())
    matches = collect_evidence(LISTS, LISTS.expand_free_text_parties(parties), True).matches
    assert all(party.marks for party in matches)  # or the hit could not be stored
    return bool(matches)


def test_new_field_needs_an_entry():
    """Add it to `SCREENED_TAGS`, after choosing its treatment in `screened_fields`."""
    tags = {path[-1] for document in PAYMENTS for path, _ in iter_fields(document)}
    assert tags - {"Envlp"} == set(SCREENED_TAGS.split())


def test_listed_value_is_a_hit_in_every_field():
    values = {id(FORMATS[name]): text for name, text in (CODES | {"country": "KP"}).items()}
    fields = {path[-6:]: kind for document in PAYMENTS for path, kind in iter_fields(document)}
    assert len(fields) > 1_000
    assert [path for path in fields if not is_hit(path, values.get(id(fields[path]), NAME))] == []


@pytest.mark.parametrize(
    ("path", "text", "is_expected"),
    [
        ("Cdtr/PstlAdr/AdrLine", f"c/o {NAME} Ltd, 4 Quay Road", True),
        ("Cdtr/PstlAdr", "<AdrLine>for Oskel Yurievich</AdrLine><AdrLine>Varnik</AdrLine>", True),
        ("Cdtr/PstlAdr/AdrLine", f"{NAME}, 12 Rue Haute", True),
        ("Cdtr/PstlAdr/AdrLine", f"{NAME} Rue Haute 12", True),
        ("Cdtr/PstlAdr/AdrLine", f"{NAME} 4 Quay Road", True),
        ("Cdtr/PstlAdr/AdrLine", f"4 Quay Road {NAME}", True),
        ("Cdtr/PstlAdr/AdrLine", f"12 Rue {NAME}", False),
        ("Cdtr/PstlAdr/AdrLine", f"4 {NAME} Road, Meadow", False),
        ("Cdtr/Id/PrvtId/Othr/Id", "x 1234567", True),
        ("CdtrAcct/Id/Othr/Id", "FR14 2004 1010 0505 0001 3M02 606", True),
        ("Envlp", f'<a xmlns="urn:y" owner="{NAME}"></a>', True),
        ("Envlp/Amt", NAME, True),
        ("Grnshee/Nm", "Drovenhol Shipping", True),
        ("Cdtr/Id/PrvtId/Othr/Id", "12345", False),
        ("Cdtr/PstlAdr/AdrLine", "Unit 4, Business Centre, San Mateo", False),
        ("Cdtr/PstlAdr/StrtNm", "Oskel Varnik", False),
        ("Cdtr/PstlAdr/StrtNm", "Meadow", False),
        ("Cdtr/PstlAdr/StrtNm", "Park Lane", False),
        ("Cdtr/PstlAdr/TwnNm", "San Mateo", False),
        ("CdtrAcct/Nm", "Harvest", False),
        ("Ustrd", "gift to al Qor'va, March", True),
        ("Ustrd", "goods of Cone SA", True),
        ("Ustrd", "for T.Q.G. Engineering", True),
        ("Ustrd", "для ООО «Балвек»", True),
        ("Ustrd", "for Mullah Trevak", True),
        ("Ustrd", "bunkers M/V Harvest", True),
        ("Cdtr/PstlAdr/AdrLine", "c/o Al Qorva, 4 Quay Road", True),
        ("Cdtr/PstlAdr/AdrLine", "4 Al Qorva Road", False),
        ("Ustrd", "the base fee, cone sale, plan B finance, engineering, Trevak, Méadow", False),
    ],
)
def test_names_are_hits_and_ordinary_words_are_not(path, text, is_expected):
    assert is_hit(path.split("/"), text) is is_expected
