"""Derives a UETR for an interbank payment that has none, as is usual in SEPA.

It takes the place of the UETR in the ledger id, and is never written into the message. See
`status.other_form` for resends that add or drop a UETR.
"""

import re
from dataclasses import replace
from hashlib import sha256
from typing import Final
from uuid import UUID

from tallystick.network.iso20022.business_rules import NO_TRANSACTION_IDS
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import (
    Agent,
    BankTransfer,
    Content,
    CustomerTransfer,
    Original,
)

_UETR_ELEMENT: Final = re.compile(rb"<UETR>[^<]*</UETR>")


def derive_transaction_uetr(payment: Content | Original | None) -> str | None:
    """Return the UETR that is derived from the `TxId` of a pacs.008, a pacs.009 or a reference to
    one, even if it has its own UETR. Return None without a `TxId` or a debtor agent.
    """
    agent: Agent | None
    match payment:
        case CustomerTransfer():
            name, agent = "pacs.008", payment.debtor_agent
        case BankTransfer():
            name, agent = "pacs.009", payment.debtor_agent or payment.debtor
        case Original():
            is_bank_transfer = (payment.message_name or "").startswith("pacs.009")
            name, agent = "pacs.009" if is_bank_transfer else "pacs.008", payment.debtor_agent
        case _:
            return None
    transaction_id = payment.ids.transaction
    if agent is None or not (agent.bic or agent.member_id) or transaction_id in NO_TRANSACTION_IDS:
        return None
    member = f"{agent.clearing_system or ''}/{agent.member_id}"
    code = agent.bic.ljust(11, "X") if agent.bic else member
    digest = sha256(f"tallystick/iso/txid\n{name}\n{code}\n{transaction_id}".encode()).digest()
    return str(UUID(bytes=digest[:16], version=4))


def lacks_uetr(message: Message) -> bool:
    """Return whether a message is a pacs.008 or pacs.009 without a UETR."""
    content = message.content
    return isinstance(content, CustomerTransfer | BankTransfer) and not content.ids.uetr


def list_uetrs(payment: CustomerTransfer | BankTransfer | Original) -> list[str]:
    """Return a payment's own UETR and the derived one, in that order, omitting a missing one."""
    return list(filter(None, (payment.ids.uetr, derive_transaction_uetr(payment))))


def get_ledger_uetr(payment: CustomerTransfer | BankTransfer | Original) -> str:
    """Return the UETR in a payment's ledger id. Validation guarantees that there is one."""
    return payment.ids.uetr or derive_transaction_uetr(payment) or ""


def remove_uetr_element(message: Message) -> Message:
    """Return a payment message whose canonical document lacks the UETR, to compare two forms."""
    return replace(message, canonical=_UETR_ELEMENT.sub(b"", message.canonical, count=1))
