"""Extracts the details of a report entry from a payment message: ids, parties and purpose."""

from dataclasses import dataclass
from typing import Final

from tallystick.network.iso20022 import values
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Account, Agent, Party, PaymentIds, Reason, Remittance

NO_IDS: Final = PaymentIds(None, None, None, None)


@dataclass(frozen=True, slots=True)
class Details:
    """The known details of the payment behind a report entry."""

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
    return_reason: Reason | None = None
    family: str = "DMCT"
    """The sub-family of the bank transaction code: DMCT (customer transfer), FICT (bank transfer),
    RRTN (return), BOOK (within one bank) or OTHR.
    """


def extract_details(message: Message, order_number: int = 1) -> Details:
    """Return the details of a message's payment.

    `order_number` is the 1-based index of an order in a pain.001, and is ignored if there is only
    one.
    """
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
                return_reason=content.reasons[0] if content.reasons else Reason(None, ()),
                family="RRTN",
            )
        case values.Initiation():
            orders = [
                (batch, batch_order) for batch in content.batches for batch_order in batch.orders
            ]
            batch, selected_order = orders[order_number - 1 if len(orders) > 1 else 0]
            return Details(
                selected_order.ids,
                content.message_id,
                batch.batch_id,
                batch.debtor,
                batch.debtor_account,
                batch.debtor_agent,
                selected_order.creditor,
                selected_order.creditor_account,
                selected_order.creditor_agent,
                selected_order.purpose,
                selected_order.remittance,
            )
        case _:
            raise TypeError(f"{message.name} is not a payment message")
