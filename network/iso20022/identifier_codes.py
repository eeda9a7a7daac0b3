"""Validates BICs, LEIs, IBANs, country codes and currency codes.

Sources: ISO 3166-1 (and XK, which banks use for Kosovo), ISO 4217, SWIFT's IBAN registry for ISO
13616, and ISO 7064 (MOD 97-10). Each check returns an error text that starts with a verb, or None.
Status reason codes such as AM04 are in `services.iso.messages.payment_status`.
"""

import re
import unicodedata
from typing import Final

_TYPED_BIC: Final = re.compile(
    r"(?:(?:BIC|SWIFT)(?:[ /-](?:BIC|SWIFT|CODE))?[ :]+)??"
    r"([A-Z0-9]{4})[ .-]*([A-Z]{2})[ .-]*([A-Z0-9]{2})(?:[ .-]*([A-Z0-9]{3}))?"
)


def _parse_code_list(text: str) -> frozenset[str]:
    return frozenset(text.split())


COUNTRIES: Final = _parse_code_list(
    """
    AD AE AF AG AI AL AM AO AQ AR AS AT AU AW AX AZ BA BB BD BE BF BG BH BI BJ BL BM BN BO BQ BR BS BT BV BW BY BZ CA CC CD CF CG CH CI CK CL
    CM CN CO CR CU CV CW CX CY CZ DE DJ DK DM DO DZ EC EE EG EH ER ES ET FI FJ FK FM FO FR GA GB GD GE GF GG GH GI GL GM GN GP GQ GR GS GT GU
    GW GY HK HM HN HR HT HU ID IE IL IM IN IO IQ IR IS IT JE JM JO JP KE KG KH KI KM KN KP KR KW KY KZ LA LB LC LI LK LR LS LT LU LV LY MA MC
    MD ME MF MG MH MK ML MM MN MO MP MQ MR MS MT MU MV MW MX MY MZ NA NC NE NF NG NI NL NO NP NR NU NZ OM PA PE PF PG PH PK PL PM PN PR PS PT
    PW PY QA RE RO RS RU RW SA SB SC SD SE SG SH SI SJ SK SL SM SN SO SR SS ST SV SX SY SZ TC TD TF TG TH TJ TK TL TM TN TO TR TT TV TW TZ UA
    UG UM US UY UZ VA VC VE VG VI VN VU WF WS XK YE YT ZA ZM ZW
    """
)

CURRENCIES: Final = _parse_code_list(
    """
    AED AFN ALL AMD AOA ARS AUD AWG AZN BAM BBD BDT BHD BIF BMD BND BOB BRL BSD BTN BWP BYN BZD CAD CDF CHF CLF CLP CNY COP CRC CUP CVE CZK
    DJF DKK DOP DZD EGP ERN ETB EUR FJD FKP GBP GEL GHS GIP GMD GNF GTQ GYD HKD HNL HTG HUF IDR ILS INR IQD IRR ISK JMD JOD JPY KES KGS KHR
    KMF KPW KRW KWD KYD KZT LAK LBP LKR LRD LSL LYD MAD MDL MGA MKD MMK MNT MOP MRU MUR MVR MWK MXN MYR MZN NAD NGN NIO NOK NPR NZD OMR PAB
    PEN PGK PHP PKR PLN PYG QAR RON RSD RUB RWF SAR SBD SCR SDG SEK SGD SHP SLE SOS SRD SSP STN SVC SYP SZL THB TJS TMT TND TOP TRY TTD TWD
    TZS UAH UGX USD UYU UYW UZS VED VES VND VUV WST XAF XCD XCG XOF XPF YER ZAR ZMW ZWG
    """
)
"""Currencies that can be paid. Metals, funds and test codes (XAU, CHE, XTS) are excluded."""

CURRENCIES_PAST: Final = _parse_code_list(
    """
    ANG ATS BEF BGN BYR CSD CUC CYP DEM EEK ESP FIM FRF GHC GRD HRK IEP ITL LTL LUF LVL MRO MTL MZM NLG PTE ROL SDD SIT SKK SLL SRG STD TMM
    TRL VEB VEF ZMK ZWL
    """
)
"""Currencies withdrawn since 1999, which may still appear in original payments and invoices."""

_IBAN_STRUCTURES: Final = {
    country: structure
    for structure, countries in {
        "11n": "NO",
        "12n": "BE",
        "14n": "AX DK FI FO GL SD",
        "16n": "AT BA EE LT MN XK",
        "17n": "HR",
        "18n": "CR DE ME RS VA",
        "15n": "SI",
        "19n": "AE IL SO TL",
        "20n": "CZ ES SE SK TN",
        "21n": "AO CV LY MZ PT ST",
        "22n": "DZ IR IS",
        "23n": "BI CF CG CM DJ GA GQ KM MG MR TD",
        "24n": "HU MA PL",
        "25n": "EG",
        "8n12c": "AD",
        "8n16c": "AL CY",
        "4a20c": "AZ",
        "2c22n": "BF BJ ML",
        "4a6n8c": "BG",
        "4a14c": "BH",
        "10n11c2n": "BL FR GF GP MC MF MQ NC PF PM RE TF WF YT",
        "23n1a1c": "BR",
        "4c4n16c": "BY",
        "5n12c": "CH LI",
        "2a22n": "CI NE SN TG",
        "4c20n": "DO",
        "2a12n": "FK",
        "4a14n": "GB GG IE IM JE",
        "2a16n": "GE",
        "4a15c": "GI",
        "7n16c": "GR",
        "24c": "GT",
        "2c19n": "GW",
        "4a20n": "HN NI SV",
        "4a15n": "IQ",
        "1a10n12c": "IT SM",
        "4a4n18c": "JO YE",
        "4a22c": "KW",
        "3n13c": "KZ LU",
        "4n20c": "LB",
        "4a24c": "LC",
        "4a13c": "LV",
        "20c": "MD",
        "3n10c2n": "MK",
        "4a5n18c": "MT",
        "4a19n3a": "MU",
        "4a10n": "NL",
        "3n16c": "OM",
        "4a16c": "PK RO",
        "4a21c": "PS QA",
        "14n15c": "RU",
        "2n18c": "SA",
        "4a20n3a": "SC",
        "6n16c": "TR",
        "6n19c": "UA",
        "4a16n": "VG",
    }.items()
    for country in countries.split()
}
"""The IBAN format after the check digits, by country: n digits, a uppercase, c alphanumeric."""

_CLASSES: Final = {"n": "[0-9]", "a": "[A-Z]", "c": "[A-Za-z0-9]"}
_IBAN_PATTERNS: Final = {
    country: re.compile(
        "".join(f"{_CLASSES[kind]}{{{n}}}" for n, kind in re.findall(r"(\d+)([nac])", structure))
    )
    for country, structure in _IBAN_STRUCTURES.items()
}
_IBAN_LENGTHS: Final = {
    country: 4 + sum(map(int, re.findall(r"\d+", structure)))
    for country, structure in _IBAN_STRUCTURES.items()
}


def mod_97(text: str) -> int:
    """Return the ISO 7064 MOD 97-10 remainder of ASCII letters and digits. Letters count 10 to
    35.
    """
    return int("".join(str(int(letter, 36)) for letter in text)) % 97


def list_possible_ibans(bban: str) -> list[str]:
    """Return the IBAN that a compact account number has in each country whose format it fits."""
    return [
        f"{country}{98 - mod_97(f'{bban}{country}00'):02}{bban}"
        for country, length in _IBAN_LENGTHS.items()
        if length == len(bban) + 4 and _IBAN_PATTERNS[country].fullmatch(bban)
    ]


def find_bic_error(text: str) -> str | None:
    """Check the country code of a syntactically valid BIC, and return an error text or None."""
    if text[4:6] not in COUNTRIES:
        return f"is not a BIC: {text[4:6]} is not a country code"
    return None


def parse_free_form_bic(text: str) -> str | None:
    """Return the BIC in a text such as "deut de ff", "DEUT-DE-FF-500" or "BIC: DEUTDEFF", or None
    if the text is not a BIC.
    """
    match = _TYPED_BIC.fullmatch(unicodedata.normalize("NFKC", text).strip().upper())
    bic = "".join(match.groups("")) if match else ""
    return bic if bic and not find_bic_error(bic) else None


def normalize_bic(text: str) -> str | None:
    """Like `parse_free_form_bic`, but omit the head office's branch code, so that BICs compare."""
    bic = parse_free_form_bic(text)
    return bic[:8] if bic and bic[8:] == 3 * "X" else bic


def find_lei_error(text: str) -> str | None:
    """Check the check digits of a syntactically valid LEI, and return an error text or None."""
    return None if mod_97(text) == 1 else "is not an LEI: its check digits are wrong (MOD 97)"


def find_iban_error(text: str) -> str | None:
    """Check an IBAN's country, length, format and check digits, and return an error text or
    None.
    """
    country = text[:2]
    pattern = _IBAN_PATTERNS.get(country)
    if pattern is None:
        return f"is not an IBAN: {country} is not an IBAN country"
    if len(text) != _IBAN_LENGTHS[country]:
        return (
            f"is not an IBAN: it has {len(text)} characters, but {country} requires "
            f"{_IBAN_LENGTHS[country]}"
        )
    if not pattern.fullmatch(text, 4):
        return f"is not an IBAN: its letters and digits do not match the format for {country}"
    if mod_97(text[4:] + text[:4]) != 1:
        return "is not an IBAN: its check digits are wrong (MOD 97)"
    return None


def find_country_error(text: str) -> str | None:
    return None if text in COUNTRIES else "is not an ISO 3166 country code"


def find_currency_error(code: str, allow_withdrawn: bool = False) -> str | None:
    """Check a currency code, and return an error text or None. `allow_withdrawn` allows withdrawn
    currencies.
    """
    if code in CURRENCIES or (allow_withdrawn and code in CURRENCIES_PAST):
        return None
    if code in CURRENCIES_PAST:
        return "is a withdrawn currency"
    return "is not an ISO 4217 currency that can be used for payments"
