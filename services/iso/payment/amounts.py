"""Converts a message's amount to the ledger's minor units, whose scale may differ from ISO 4217."""

from collections.abc import Mapping

from tallystick.common.errors import fail_invariant
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation, Return
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.money import asset_decimals
from tallystick.services.iso.messages.payment_status import (
    NEEDS_COVER,
    Verdict,
    gateway_rejection_status,
)


def resolve_ledger_amount(message: Message, exponents: Mapping[str, int]) -> Amount | Verdict:
    """Return a message's amount in the ledger's minor units, or the reason why it cannot be paid.

    `exponents` maps each asset of the network to its number of decimal places.
    """
    match message.content:
        case CustomerTransfer(settlement_method="COVE"):
            return NEEDS_COVER
        case CustomerTransfer(amount=amount) | BankTransfer(amount=amount) | Return(amount=amount):
            return to_ledger_amount(amount, exponents)
        case Initiation(batches=(batch,)) if batch.orders:
            order = batch.orders[0]
            if order.paid_in != order.amount.currency:
                return gateway_rejection_status(
                    "AM03",
                    "Currency conversion is not supported. State the amount in the currency of "
                    "transfer.",
                )
            return to_ledger_amount(order.amount, exponents)
    return fail_invariant("tried to pay a message that is not a payment", name=message.name)


def get_currency(message: Message) -> str:
    """Return the currency of a single payment."""
    match message.content:
        case CustomerTransfer(amount=amount) | BankTransfer(amount=amount) | Return(amount=amount):
            return amount.currency
        case Initiation(batches=(batch,)) if batch.orders:
            return batch.orders[0].amount.currency
    return fail_invariant("a message that is not a payment has no currency", name=message.name)


def to_ledger_amount(amount: Amount, exponents: Mapping[str, int]) -> Amount | Verdict:
    """Convert an amount to the ledger's minor units, or return why the ledger cannot represent
    it.
    """
    exponent = exponents.get(amount.currency)
    if exponent is None:
        return gateway_rejection_status(
            "AM03", f"Currency {amount.currency} is not supported on this network."
        )
    minor, remainder = divmod(amount.minor * 10**exponent, 10 ** asset_decimals(amount.currency))
    if remainder:
        return gateway_rejection_status(
            "AM12", f"Too many decimal places: {amount.currency} has {exponent} on this network."
        )
    if minor > AMOUNT_MINOR_MAX:
        return gateway_rejection_status(
            "AM12", "The amount exceeds the maximum that the ledger supports."
        )
    return Amount(amount.currency, minor)
