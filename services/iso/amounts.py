"""What a message pays, in the units of the ledger: a network may give a currency other decimals than ISO 4217 does."""

from collections.abc import Mapping

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation, Return
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.errors import broken
from tallystick.network.wire.money import decimals_of
from tallystick.services.iso.payment_status import Verdict, refused


def amount_of(message: Message, exponents: Mapping[str, int]) -> Amount | Verdict:
    """Return what a message pays in the ledger's minor units, or why it cannot be paid. `exponents`: the decimals of the network's assets."""
    match message.content:
        case CustomerTransfer(settlement_method="COVE"):
            return refused(
                "AG03", "A cover payment settles this one: send the pacs.009 that covers it."
            )
        case CustomerTransfer(amount=amount) | BankTransfer(amount=amount) | Return(amount=amount):
            return on_ledger(amount, exponents)
        case Initiation(batches=(batch,)) if batch.orders:
            order = batch.orders[0]
            if order.paid_in != order.amount.currency:
                return refused("AM03", "Amounts are not converted: order what is to arrive.")
            return on_ledger(order.amount, exponents)
    return broken("a message that does not pay was to be paid", name=message.name)


def on_ledger(amount: Amount, exponents: Mapping[str, int]) -> Amount | Verdict:
    """Return the same money in the ledger's minor units, or why the ledger cannot hold it."""
    exponent = exponents.get(amount.currency)
    if exponent is None:
        return refused("AM03", f"{amount.currency} is not on this network.")
    minor, rest = divmod(amount.minor * 10**exponent, 10 ** decimals_of(amount.currency))
    if rest:
        return refused("AM12", f"{amount.currency} has {exponent} decimals on this network.")
    if minor > AMOUNT_MINOR_MAX:
        return refused("AM12", "The amount is above the largest that the ledger has.")
    return Amount(amount.currency, minor)
