"""Determines whose personal data an ISO 20022 message contains (its data subjects, in GDPR terms).

A message is encrypted under the keys of all its data subjects, so erasing any one of them makes it
unreadable. A return, recall or status report may repeat names from the original payment anywhere,
even in free text, so it inherits that payment's data subjects (`interbank.original_payments`).
"""

import re
from collections.abc import Mapping, Sequence
from html import unescape
from typing import Final

from tallystick.network.iso20022.values import (
    Account,
    Agent,
    BankTransfer,
    Content,
    CustomerTransfer,
    Initiation,
    Party,
    Recall,
    RecallResolution,
    ReportRequest,
    Return,
    StatusReport,
    StatusRequest,
    Underlying,
)
from tallystick.services.personal_data.identifiers import ANYBODY, iban_mark, name_mark, number_mark
from tallystick.services.personal_data.vault import PersonId, Vault

Originals = Mapping[str, Sequence[PersonId]]
"""The data subjects of earlier payments, by UETR."""

_NAMED: Final = re.compile(
    rb"<(Dbtr|Cdtr)><Pty><Nm>([^<]*)</Nm>.*?</\1>(?:<\1Acct><Id><IBAN>([^<]*))?", re.DOTALL
)
"""Matches the payer or payee of an original payment that is quoted in a canonical document."""
_INDIRECT_PARTY: Final = re.compile(
    rb"<(?:UltmtDbtr|UltmtCdtr|InitgPty)>(?:<Pty>)?<Nm>([^<]*)</Nm>"
)
"""Matches the name of an ultimate debtor, ultimate creditor or initiating party."""


def data_subjects_of(
    vault: Vault, messages: Sequence[tuple[Content, bytes]], originals: Originals
) -> list[tuple[PersonId, ...]]:
    """Return the ids of the people whose personal data each message contains, and register any who
    are not known yet.

    Each message is given as its parsed content and its canonical XML.
    """
    living = vault.living(person for some in originals.values() for person in some)
    inherited, marks = [], []
    for content, canonical in messages:
        known = [living.intersection(originals.get(each, ())) for each in referenced_uetrs(content)]
        inherited.append(sorted(person for some in known for person in some))
        own = _marks(content)
        marks.append(own if known and all(known) else _with_named(own, canonical))
    found = iter(vault.persons([one for each in marks for one in each]))
    return [
        tuple(dict.fromkeys([*(next(found) for _ in own), *others]))
        for own, others in zip(marks, inherited, strict=True)
    ]


def referenced_uetrs(content: Content) -> list[str]:
    """Return the UETRs of the earlier payments that a message refers to."""
    match content:
        case Return():
            originals = [content.original]
        case Recall() | RecallResolution() | StatusRequest() | StatusReport():
            originals = [each.original for each in content.payments]
        case _:
            return []
    return [each.ids.uetr for each in originals if each.ids.uetr]


def code_of(agent: Agent | None) -> str:
    """Return a bank's BIC, or else its clearing system member id, or "" if it has neither."""
    if agent is None:
        return ""
    member = f"{agent.clearing_system}/{agent.member_id}"
    return agent.bic or (member if agent.clearing_system and agent.member_id else "")


def _marks(content: Content) -> list[list[str]]:
    """Return the identifiers, such as name and IBAN, of a message's payer and payee. Where there is
    no customer, a bank's name is used instead.
    """
    match content:
        case CustomerTransfer():
            return _customers(content)
        case BankTransfer(covers=Underlying() as covered):
            return _customers(covered)
        case BankTransfer():
            return [_bank(content.debtor), _bank(content.creditor)]
        case Initiation(batches=(batch,)) if batch.orders:
            order = batch.orders[0]
            payee = _party(order.creditor, order.creditor_account, order.creditor_agent)
            return [_party(batch.debtor, batch.debtor_account, batch.debtor_agent), payee]
        case ReportRequest():  # the reports may name any payer or payee
            return [[ANYBODY]]
    return [_bank(None)]


def _with_named(marks: list[list[str]], canonical: bytes) -> list[list[str]]:
    """Extend a list of party identifiers with the names and IBANs of any other parties that the XML
    document mentions.
    """
    found = list(marks)
    for _, name, iban in _NAMED.findall(canonical) if b"<Pty>" in canonical else ():
        found.append([_name(name), iban_mark(iban.decode())] if iban else [_name(name)])
    had = {mark for each in found for mark in each}
    behind = dict.fromkeys(map(_name, _INDIRECT_PARTY.findall(canonical)))
    return found + [[name] for name in behind if name not in had]


def _name(written: bytes) -> str:
    return name_mark(unescape(written.decode()))


def _customers(payment: CustomerTransfer | Underlying) -> list[list[str]]:
    return [
        _party(payment.debtor, payment.debtor_account, payment.debtor_agent),
        _party(payment.creditor, payment.creditor_account, payment.creditor_agent),
    ]


def _party(party: Party | None, account: Account | None, agent: Agent | None) -> list[str]:
    marks = [name_mark(party.name)] if party is not None and party.name else []
    if account is not None and account.iban:
        marks.append(iban_mark(account.iban))
    elif account is not None and account.number and (code := code_of(agent)):
        marks.append(number_mark(code, account.number))
    return marks or _bank(agent)


def _bank(agent: Agent | None) -> list[str]:
    known = None if agent is None else agent.bic or agent.member_id or agent.name
    return [name_mark(known or "a bank")]
