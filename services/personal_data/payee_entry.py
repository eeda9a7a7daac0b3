"""A payee as a bank's directory has him, and the texts that name him: a name, an IBAN, or his bank and his number there.

Decided here: which spellings are the same. Not here: who is in the directory (`payee_directory`), and whose account it is.
"""

import re
from dataclasses import dataclass
from typing import Final

from tallystick.network.card_numbers import holds_card_number
from tallystick.network.iso20022.identifier_codes import bic_fault, iban_fault
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_printable, plain
from tallystick.services.personal_data.identifiers import (
    HEAD_OFFICE,
    account_mark,
    iban_mark,
    name_mark,
    number_mark,
)

NAME_MAX: Final = 140
"""Characters of a name: what a payment message of ISO 20022 has room for."""
NUMBER_MAX: Final = 34
"""Characters of an account's number, as there."""
BIC_MAX: Final = 11
TEXT_MAX: Final = 256
"""Characters of a text that may name a payee."""

_IBAN: Final = re.compile(r"[A-Z]{2}[0-9]{2}[A-Z0-9]{1,30}")
_BIC: Final = r"[A-Z0-9]{4}[A-Z]{2}[A-Z0-9]{2}(?:[A-Z0-9]{3})?"
_MEMBER: Final = r"[A-Z]{5}/[A-Z0-9]{1,28}"
_BANK: Final = re.compile(f"{_BIC}|{_MEMBER}")
_AT_BANK: Final = re.compile(rf"({_MEMBER}|{_BIC})(?:\s*[/,;:]\s*|\s+)(\S.*)")


@dataclass(frozen=True, slots=True)
class Payee:
    """Somebody who is paid at a ledger account. `payee_of` makes one of what people type."""

    name: str
    account: AccountId
    iban: str = ""
    bic: str = ""
    """His bank: its BIC, or its number in a clearing system, as in `USABA/021000021`."""
    number: str = ""
    """Of his account there, if it has no IBAN."""

    @property
    def is_bank(self) -> bool:
        """Whether this is a bank's own account, which a BIC alone leads to."""
        return bool(self.bic) and not self.iban and not self.number

    @property
    def own_marks(self) -> tuple[str, ...]:
        """What nobody else in a directory may have."""
        if self.is_bank:
            return (bank_mark(self.bic),)
        marks = [iban_mark(self.iban)] if self.iban else []
        return (*marks, number_mark(self.bic, self.number)) if self.number else tuple(marks)

    @property
    def marks(self) -> tuple[str, ...]:
        """Everything that he is found by."""
        return (name_mark(self.name), *self.own_marks, account_mark(self.account))


@dataclass(frozen=True, slots=True)
class Reading:
    """What a text may name."""

    marks: tuple[str, ...]
    fault: str
    """What is wrong with it if nobody is found: such as wrong check digits. Empty: nothing that one can see."""


def payee_of(
    name: str, account: AccountId, iban: str = "", bic: str = "", number: str = ""
) -> Payee:
    """The payee that somebody typed. `Refused(BAD_FIELD)` says why not; its facts `field` and `sentence` say so apart."""
    name = plain(name)
    if not name or len(name) > NAME_MAX or not is_printable(name):
        raise _refused("name", f"it has 1 to {NAME_MAX} characters that show")
    if holds_card_number(name):
        raise _refused("name", "it holds the number of a payment card, which is not kept here")
    iban, bic, number = compact(iban), bank_code(bic), plain(number)
    if iban and (fault := _iban_fault(iban)):
        raise _refused("iban", f"{iban} {fault}")
    if bic and (fault := _bank_fault(bic)):
        raise _refused("bic", f"{bic} {fault}")
    if number and not bic:
        raise _refused("number", "the BIC of the bank is missing, without which it says nothing")
    if len(number) > NUMBER_MAX or (number and not _bare(number)):
        raise _refused(
            "number", f"{number!r} is not an account number of 1 to {NUMBER_MAX} characters"
        )
    return Payee(name, account, iban, bic, number)


def reading_of(text: str) -> Reading:
    """Everything that a text may mean. A name can look like a BIC, so no reading excludes another one."""
    text = plain(text[:TEXT_MAX])
    marks, fault = [name_mark(text)], ""
    if _IBAN.fullmatch(iban := compact(text)):
        fault = iban_fault(iban) or ""
        marks += [] if fault else [iban_mark(iban)]
    capitals = text.upper()
    if _BANK.fullmatch(capitals) and not _bank_fault(bank := bank_code(capitals)):
        marks.append(bank_mark(bank))
    elif (both := _AT_BANK.fullmatch(capitals)) and any(map(str.isdigit, both[2])):
        marks += [] if _bank_fault(both[1]) else [number_mark(bank_code(both[1]), both[2])]
    return Reading(tuple(marks), fault)


def compact(text: str) -> str:
    """An IBAN as machines write it: `IBAN de89 3704…` becomes `DE893704…`."""
    return "".join(plain(text).upper().split()).removeprefix("IBAN").removeprefix(":")


def bank_code(text: str) -> str:
    """A bank's code in capitals; of a BIC without the ending that means its head office."""
    code = "".join(plain(text).upper().split())
    is_long = len(code) == BIC_MAX and "/" not in code
    return code.removesuffix(HEAD_OFFICE) if is_long else code


def bank_mark(bic: str) -> str:
    """Of a bank itself, whose own account its BIC leads to."""
    return f"bank:{bank_code(bic)}"


def _bare(number: str) -> str:
    return "".join(filter(str.isalnum, plain(number).upper()))


def _iban_fault(iban: str) -> str | None:
    return (
        iban_fault(iban)
        if _IBAN.fullmatch(iban)
        else "is not an IBAN, such as DE89 3704 0044 0532 0130 00"
    )


def _bank_fault(code: str) -> str | None:
    if not _BANK.fullmatch(code):
        return "is neither a BIC, such as DEUTDEFF, nor a clearing system's number, such as USABA/021000021"
    return None if "/" in code else bic_fault(code)


def _refused(field: str, sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, f"{field}: {sentence}", field=field, sentence=sentence)
