"""Determines whose personal data an ISO 20022 message contains (its data subjects, in GDPR terms).

A message is encrypted under the keys of all its data subjects, so erasing any one of them makes it
unreadable. A return, recall or status report may repeat names from the original payment anywhere,
even in free text, so it inherits that payment's data subjects (`store.original_payments`).
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from html import unescape
from typing import Final

from tallystick.network.iso20022.identifier_codes import find_iban_error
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
from tallystick.services.iso.messages.transaction_ids import list_uetrs
from tallystick.services.personal_data.identifiers import (
    ANYBODY,
    NAME,
    account_number_identifier,
    iban_identifier,
    name_identifier,
)
from tallystick.services.personal_data.payee_entry import compact_iban
from tallystick.services.personal_data.record_kinds import Record, list_payment_uetrs
from tallystick.services.personal_data.vault import PersonId, Vault

SubjectsByUetr = Mapping[str, Sequence[PersonId]]
"""The data subjects of earlier payments, by UETR."""

_IBAN: Final = re.compile(r"[A-Z]{2}[0-9]{2}[A-Z0-9]{11,30}")
_QUOTED_PARTY: Final = re.compile(
    rb"<(Dbtr|Cdtr)><Pty><Nm>([^<]*)</Nm>.*?</\1>(?:<\1Acct><Id><IBAN>([^<]*))?", re.DOTALL
)
"""Matches the payer or payee of an original payment that is quoted in a canonical document."""
_INDIRECT_PARTY: Final = re.compile(
    rb"<(?:UltmtDbtr|UltmtCdtr|InitgPty)>(?:<Pty>)?<Nm>([^<]*)</Nm>"
)
"""Matches the name of an ultimate debtor, ultimate creditor or initiating party."""


def resolve_data_subjects(
    vault: Vault, messages: Sequence[tuple[Content, bytes]], originals: SubjectsByUetr
) -> list[tuple[PersonId, ...]]:
    """Return the ids of the people whose personal data each message contains, and register any who
    are not known yet.

    Each message is given as its parsed content and its canonical XML.
    """
    living_ids = vault.filter_not_erased(
        person for people in originals.values() for person in people
    )
    inherited, marks = [], []
    for content, canonical in messages:
        original_subjects = [
            living_ids.intersection(originals.get(uetr, ())) for uetr in referenced_uetrs(content)
        ]
        inherited.append(sorted(person for people in original_subjects for person in people))
        party_marks = _extract_party_identifiers(content)
        if original_subjects and all(original_subjects):
            marks.append(party_marks)
        else:
            marks.append(_add_mentioned_parties(party_marks, canonical))
    person_ids = iter(
        vault.get_or_create_persons(
            [mark_group for message_marks in marks for mark_group in message_marks]
        )
    )
    return [
        tuple(dict.fromkeys([*(next(person_ids) for _ in party_marks), *inherited_ids]))
        for party_marks, inherited_ids in zip(marks, inherited, strict=True)
    ]


def referenced_uetrs(content: Content) -> list[str]:
    """Return the UETRs of the earlier payments that a message refers to."""
    match content:
        case Return():
            originals = [content.original]
        case Recall() | RecallResolution() | StatusRequest() | StatusReport():
            originals = [payment.original for payment in content.payments]
        case _:
            return []
    return [uetr for original in originals for uetr in list_uetrs(original)]


def attribute_record(record: Record, payment_id: bytes, content: Content | None) -> Record:
    """Return a message's record with the parties and payments that tell whose it is."""
    if content is None:
        return record
    parties = tuple(
        (marks[-1], marks[0] if marks[1:] else "")
        for marks in _extract_party_identifiers(content)
        if not marks[-1].startswith(NAME)
    )
    payments = list_payment_uetrs(payment_id).union(referenced_uetrs(content))
    return replace(record, parties=parties, payments=payments)


def bank_identifier(agent: Agent | None) -> str:
    """Return a bank's BIC, or else its clearing system member id, or "" if it has neither."""
    if agent is None:
        return ""
    member = f"{agent.clearing_system}/{agent.member_id}"
    return agent.bic or (member if agent.clearing_system and agent.member_id else "")


def normalize_account(account: Account | None) -> Account | None:
    """Return the account with an IBAN if its other identification is one, however it is spaced."""
    if account is None or account.iban or not account.number:
        return account
    iban = parse_iban(account.number)
    return replace(account, iban=iban, number=None) if iban else account


def parse_iban(number: str) -> str:
    """Return an account number in electronic format if it is an IBAN, or else ""."""
    iban = compact_iban(number)
    return iban if _IBAN.fullmatch(iban) and find_iban_error(iban) is None else ""


def _extract_party_identifiers(content: Content) -> list[list[str]]:
    """Return the identifiers, such as name and IBAN, of a message's payer and payee. Where there is
    no customer, a bank's name is used instead.
    """
    match content:
        case CustomerTransfer():
            return _customer_identifiers(content)
        case BankTransfer(covers=Underlying() as underlying):
            return _customer_identifiers(underlying)
        case BankTransfer():
            return [_agent_identifiers(content.debtor), _agent_identifiers(content.creditor)]
        case Initiation(batches=(batch,)) if batch.orders:
            order = batch.orders[0]
            payee = _party_identifiers(order.creditor, order.creditor_account, order.creditor_agent)
            return [
                _party_identifiers(batch.debtor, batch.debtor_account, batch.debtor_agent),
                payee,
            ]
        case ReportRequest():  # the reports may name any payer or payee
            return [[ANYBODY]]
    return [_agent_identifiers(None)]


def _add_mentioned_parties(marks: list[list[str]], canonical: bytes) -> list[list[str]]:
    """Extend a list of party identifiers with the names and IBANs of any other parties that the XML
    document mentions.
    """
    all_marks = list(marks)
    if b"<Pty>" in canonical:
        for _, name, iban in _QUOTED_PARTY.findall(canonical):
            quoted_marks = [_decode_name_identifier(name)]
            if iban:
                quoted_marks.append(iban_identifier(iban.decode()))
            all_marks.append(quoted_marks)
    known_marks = {mark for party_marks in all_marks for mark in party_marks}
    indirect_names = dict.fromkeys(map(_decode_name_identifier, _INDIRECT_PARTY.findall(canonical)))
    return all_marks + [[name] for name in indirect_names if name not in known_marks]


def _decode_name_identifier(raw_name: bytes) -> str:
    return name_identifier(unescape(raw_name.decode()))


def _customer_identifiers(payment: CustomerTransfer | Underlying) -> list[list[str]]:
    return [
        _party_identifiers(payment.debtor, payment.debtor_account, payment.debtor_agent),
        _party_identifiers(payment.creditor, payment.creditor_account, payment.creditor_agent),
    ]


def _party_identifiers(
    party: Party | None, account: Account | None, agent: Agent | None
) -> list[str]:
    marks = [name_identifier(party.name)] if party is not None and party.name else []
    account = normalize_account(account)
    if account is not None and account.iban:
        marks.append(iban_identifier(account.iban))
    elif account is not None and account.number and (code := bank_identifier(agent)):
        marks.append(account_number_identifier(code, account.number))
    return marks or _agent_identifiers(agent)


def _agent_identifiers(agent: Agent | None) -> list[str]:
    identifier = None if agent is None else agent.bic or agent.member_id or agent.name
    return [name_identifier(identifier or "a bank")]
