"""JSON fields and text lines for instructions, their resolutions, and redemptions."""

from collections.abc import Iterator, Mapping
from typing import Any

from tallystick.network.proofs.payment_details import Payment
from tallystick.network.wire.transactions import Instruction, Priority, Redeem, Resolve
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.wallet.core.deal import DealLeg
from tallystick.wallet.core.display_text import format_timestamp
from tallystick.wallet.core.tx_builder import Terms


def build_instruction_fields(
    transaction: Instruction | Resolve | Redeem, terms: Terms, moved_minor: int | None = None
) -> dict[str, Any]:
    """Return the details of a transaction as JSON fields.

    `moved_minor` is the amount that an outcome moved, which for a capture is the payment's amount.
    """
    if not isinstance(transaction, Instruction):
        fields = {
            "amount": terms.text(transaction.amount_minor, transaction.asset),
            "asset": transaction.asset,
        }
        if isinstance(transaction, Redeem):
            return {"type": "redemption"} | fields
        action = ResolveAction(transaction.action).name.lower()
        return {"decides": action, "payment": transaction.payment.hex()} | fields
    legs = [
        {
            "payer": leg.debtor.hex(),
            "payee": leg.creditor.hex(),
            "amount": terms.text(leg.amount_minor, leg.asset),
            "asset": leg.asset,
        }
        for leg in transaction.legs
    ]
    document: dict[str, Any] = {
        "type": _classify_instruction(transaction),
        "settle_by_ms": transaction.settle_by_ms,
    }
    if transaction.is_authorization:
        document |= {"capturer": transaction.capturer.hex(), "authorized": legs[0]["amount"]}
        if moved_minor is not None:
            legs[0]["amount"] = terms.text(moved_minor, transaction.legs[0].asset)
    if transaction.options & InstructionOption.MAY_QUEUE:
        document |= {
            "priority": Priority(transaction.priority).name.lower(),
            "earliest_ms": transaction.earliest_ms,
            "for_customer": bool(transaction.options & InstructionOption.FOR_CUSTOMER),
        }
    if len(legs) == 1:
        document |= legs[0] | {"creditor": legs[0]["payee"]}
    elif transaction.counterparty is None:
        totals = transaction.totals_by_asset()
        if len(totals) == 1:
            asset, total_minor = next(iter(totals.items()))
            total = terms.text(total_minor, asset)
            document |= {"payer": transaction.account.hex(), "amount": total, "asset": asset}
    return document | {"legs": legs}


def format_instruction_lines(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the lines that an outcome's text output adds for these transaction types."""
    if document.get("type") == "redemption":
        yield "This transaction redeems the amount, which reduces the asset's supply."
    if "authorized" in document:
        amount = f"{document['authorized']} {document['asset']}"
        if document.get("outcome") in ("rejected", "expired"):
            yield f"The authorization was for {amount}. Nothing is reserved."
        else:
            yield f"Authorized {amount} for capture by {document['capturer']}."
    legs = document.get("legs", ())
    if len(legs) > 1:
        for index, leg in enumerate(legs):
            yield f"leg {index}  {format_leg(leg)}"
    if document.get("state") == "queued" and "settle_by_ms" in document:
        if document.get("earliest_ms"):
            yield f"It cannot settle before {format_timestamp(document['earliest_ms'])}."
        deadline = format_timestamp(document["settle_by_ms"])
        yield f"No funds are reserved. It expires after {deadline}."
    elif document.get("was_queued") and document.get("outcome") == "settled":
        yield "It settled from the queue, finally and for its full amount."
    elif document.get("settle_by_ms") and document.get("outcome") == "interim":
        yield f"The reserved funds return after {format_timestamp(document['settle_by_ms'])}."


def format_leg(leg: Mapping[str, str]) -> str:
    return f"{leg['amount']} {leg['asset']} from {leg['payer']} to {leg['payee']}"


def build_leg_document(leg: Payment | DealLeg) -> dict[str, str]:
    """Convert one leg to a JSON object."""
    parties = {"payer": leg.payer.hex(), "payee": leg.payee.hex()}
    return parties | {"amount": f"{leg.amount:f}", "asset": leg.asset}


def _classify_instruction(instruction: Instruction) -> str:
    if instruction.is_authorization:
        return "authorization"
    if instruction.counterparty is not None:
        return "deal"
    return "split" if len(instruction.legs) > 1 else "payment"
