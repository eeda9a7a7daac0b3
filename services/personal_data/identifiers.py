"""Marks: by what a person is found. Each is one text, equal for everything that people type for the same thing.

account:HEX    an account on the ledger       iban:DE89…    an IBAN
number:BIC/N   an account number at a bank    name:…        a name, which several people may have
"""

import re
from typing import Final
from unicodedata import normalize

from tallystick.network.wire.text_checks import plain

NAME: Final = "name:"
"""How marks begin that several people may have."""
NUMBER_MARK: Final = "number:"
ACCOUNT: Final = "account:"
USER: Final = "user:"
"""Prefix of the mark of a user of the books service: the subject of their token."""
ANYBODY: Final = "anybody:"
"""Stands for whoever may be named in a copy that can be made again, such as a report. Its key goes with every erasure."""
HEAD_OFFICE: Final = "X" * 3
"""How a BIC of 11 letters ends that names no branch."""
_FOLDED_MAX: Final = 280


def account_mark(account: bytes) -> str:
    return f"account:{account.hex()}"


def iban_mark(iban: str) -> str:
    """Of an IBAN as it is written anywhere: in groups, in small letters."""
    return f"iban:{_pressed(iban)}"


def number_mark(bic: str, number: str) -> str:
    """Of an account number at a bank. Whether a BIC names the head office by 8 letters or by 11 does not matter."""
    bank = _pressed(bic)
    return (
        f"number:{bank.removesuffix(HEAD_OFFICE) if len(bank) == 11 else bank}/{_pressed(number)}"
    )


def name_mark(name: str) -> str:
    """Of a name, whose case, width and spaces do not count."""
    return NAME + folded(name)


def folded(text: str) -> str:
    """The form in which names and references are compared: case, width, stray spaces and characters that nobody sees do not count."""
    return " ".join(normalize("NFKC", plain(text)).casefold().split())[:_FOLDED_MAX]


def marks_typed(text: str) -> list[str]:
    """The marks that somebody may mean who types this: an account of the ledger, an IBAN, `BIC/number`, and always a name."""
    found = [name_mark(text), USER + text.strip().removeprefix("token:")]
    pressed = _pressed(text)
    bank, slash, number = text.partition("/")
    if re.fullmatch(r"(0X)?[0-9A-F]{40}", pressed):
        found.insert(0, account_mark(bytes.fromhex(pressed[-40:])))
    elif re.fullmatch(r"[A-Z]{2}[0-9]{2}[A-Z0-9]{8,30}", pressed):
        found.insert(0, iban_mark(text))
    if slash and _pressed(bank) and _pressed(number):
        found.insert(0, number_mark(bank, number))
    return found


def number_typed(text: str) -> str:
    """An account number without its bank, as it stands in marks; empty for what is none."""
    pressed = _pressed(text)
    return pressed if any(each.isdecimal() for each in pressed) else ""


def _pressed(text: str) -> str:
    return re.sub(r"[\W_]", "", normalize("NFKC", text)).upper()
