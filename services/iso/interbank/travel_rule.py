"""Checks the travel rule: a payment must identify the payer, the payee and their accounts.

In the EU, this is Articles 4 and 5 of Regulation 2023/1113. A cross-border payment also needs the
payer's address, an identification number, or the date and place of birth (Article 4), unless all of
its banks are in the European Economic Area (Article 5).

Banks that pay on their own behalf are identified by the names or codes that message validation
already requires. No thresholds apply: the data is required for every payment, however small.
"""

from typing import Final, NamedTuple

from tallystick.network.iso20022.values import (
    Account,
    Agent,
    BankTransfer,
    Content,
    CustomerTransfer,
    Underlying,
)

EEA: Final = frozenset(
    """
    AT BE BG CY CZ DE DK EE ES FI FR GR HR HU IE IS IT LI LT LU LV MT NL NO PL PT RO SE SI SK
    AX GF GP MF MQ RE YT
    """.split()  # noqa: SIM905
)
"""The European Economic Area, and the parts of the EU that have their own country codes."""


class MissingField(NamedTuple):
    """A required piece of information that a payment message lacks."""

    code: str
    """The ISO 20022 reason code."""
    message: str


_PAYER: Final = MissingField("RR02", "the payer's name is missing (Dbtr/Nm)")
_PAYER_ACCOUNT: Final = MissingField("RR01", "the payer's account is missing (DbtrAcct)")
_PAYER_ADDRESS: Final = MissingField(
    "RR02",
    "the payer's address is missing (Dbtr/PstlAdr with Ctry and the town, or an identifier or "
    "the date and place of birth in Dbtr/Id); it is optional only for domestic and intra-EEA "
    "payments",
)
_PAYEE: Final = MissingField("RR03", "the payee's name is missing (Cdtr/Nm)")
_PAYEE_ACCOUNT: Final = MissingField("AC03", "the payee's account is missing (CdtrAcct)")


def find_missing_fields(content: Content) -> tuple[MissingField, ...]:
    """Return the travel rule data that a message lacks. Only customer payments are checked."""
    match content:
        case CustomerTransfer():
            return _list_missing_party_fields(content, content.instructing, content.instructed)
        case BankTransfer(covers=Underlying() as underlying):
            return _list_missing_party_fields(underlying, content.instructing, content.instructed)
        case _:
            return ()


def _list_missing_party_fields(
    payment: CustomerTransfer | Underlying, *settling_agents: Agent
) -> tuple[MissingField, ...]:
    payer, payee = payment.debtor, payment.creditor
    countries = {
        _bank_country(payment.debtor_agent, payment.debtor_account),
        _bank_country(payment.creditor_agent, payment.creditor_account),
    }
    is_domestic = len(countries) == 1 and None not in countries
    settling_countries = {agent.bic[4:6] for agent in settling_agents if agent.bic}
    in_eea = (countries | settling_countries) <= EEA
    has_address = payer.country and (payer.town or payer.has_address_lines)
    is_identified = has_address or payer.bic or payer.lei or payer.other_ids
    requirements = (
        (_PAYER, payer.name or payer.bic or payer.lei),
        (_PAYER_ACCOUNT, payment.debtor_account),
        (_PAYER_ADDRESS, is_identified or payer.birth or is_domestic or in_eea),
        (_PAYEE, payee.name or payee.bic or payee.lei),
        (_PAYEE_ACCOUNT, payment.creditor_account),
    )
    return tuple(missing for missing, is_present in requirements if not is_present)


def _bank_country(agent: Agent, account: Account | None) -> str | None:
    """Return a bank's country, from its BIC or else from its customer's IBAN."""
    if agent.bic is not None:
        return agent.bic[4:6]
    return account.iban[:2] if account is not None and account.iban else None
