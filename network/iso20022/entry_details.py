"""What a payment's message tells of the entry that it makes in an account: ids, who pays whom, and what for."""

from dataclasses import dataclass
from typing import Final

from tallystick.network.iso20022 import values
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Account, Agent, Party, PaymentIds, Reason, Remittance

NO_IDS: Final = PaymentIds(None, None, None, None)


@dataclass(frozen=True, slots=True)
class Details:
    """The payment behind an entry, as far as anybody knows it."""

    ids: PaymentIds = NO_IDS
    message_id: str | None = None
    batch_id: str | None = None
    debtor: Agent | Party | None = None
    debtor_account: Account | None = None
    debtor_agent: Agent | None = None
    creditor: Agent | Party | None = None
    creditor_account: Account | None = None
    creditor_agent: Agent | None = None
    purpose: str | None = None
    remittance: Remittance | None = None
    returned: Reason | None = None
    """Why money came back."""
    family: str = "DMCT"
    """Sub-family of the bank transaction code: DMCT a customer's transfer, FICT a bank's, RRTN a return, BOOK within one bank, OTHR."""


def details_of(message: Message, order: int = 1) -> Details:
    """What a message says of its payment. `order` counts those of a pain.001 from 1 on, and says nothing where it holds one alone."""
    content = message.content
    match content:
        case values.CustomerTransfer() | values.BankTransfer():
            return Details(
                content.ids,
                content.message_id,
                None,
                content.debtor,
                content.debtor_account,
                content.debtor_agent,
                content.creditor,
                content.creditor_account,
                content.creditor_agent,
                content.purpose,
                content.remittance,
                family="DMCT" if isinstance(content, values.CustomerTransfer) else "FICT",
            )
        case values.Return():
            return Details(
                content.original.ids,
                content.message_id,
                debtor_agent=content.instructing,
                creditor_agent=content.instructed,
                returned=content.reasons[0] if content.reasons else Reason(None, ()),
                family="RRTN",
            )
        case values.Initiation():
            orders = [(batch, each) for batch in content.batches for each in batch.orders]
            batch, ordered = orders[order - 1 if len(orders) > 1 else 0]
            return Details(
                ordered.ids,
                content.message_id,
                batch.batch_id,
                batch.debtor,
                batch.debtor_account,
                batch.debtor_agent,
                ordered.creditor,
                ordered.creditor_account,
                ordered.creditor_agent,
                ordered.purpose,
                ordered.remittance,
            )
        case _:
            raise TypeError(f"a {message.name} pays nobody")
