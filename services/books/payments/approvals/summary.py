"""Selects the terms on which an approver decides. The page lists all terms under "Details".

A term that is not named here is always shown.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from tallystick.services.books.web.formatting import abbreviate_id
from tallystick.wallet.core.approval_terms import Description, Fact, Label
from tallystick.wallet.history.approval_messages import MessageSummary

_TECHNICAL_LABELS: Final = frozenset(
    {
        Label.ID,
        Label.PAYMENT_DIGEST,
        Label.PAYMENT_REQUEST,
        Label.PAYLOAD,
        Label.MANUAL_REVIEW,
        Label.CUTOFF,
        Label.VALID_UNTIL,
    }
)
_GATEWAY_LABELS: Final = frozenset(
    {Label.END_TO_END_ID, Label.UETR, Label.MESSAGE, Label.FROM, Label.QUEUE, Label.SETTLE_BY}
)
"""What the gateway fills in alike for every payment."""
_MESSAGE_ACCOUNTS: Final = {
    Label.DEBTOR: Label.DEBTOR_ACCOUNT,
    Label.CREDITOR: Label.CREDITOR_ACCOUNT,
}
_PAGE_LABELS: Final[dict[str, str]] = {
    Label.VALID_UNTIL: "Approve by",
    Label.SETTLE_BY: "Once approved, expires",
}


class Term(NamedTuple):
    """One row of the summary."""

    label: str
    value: str
    account: str = ""


def build_title(description: Description, message: MessageSummary) -> str:
    """Return a gateway payment's title, with its creditor in place of the ledger's payee."""
    if description.amount and message.creditor:
        return f"Pay {description.amount} to {message.creditor}"
    return description.title


def list_all_terms(description: Description) -> list[Fact]:
    """Return every term, with each deadline named for what it limits."""
    return [(_PAGE_LABELS.get(label, label), value) for label, value in description.facts]


def iter_main_terms(
    description: Description, message: MessageSummary | None = None
) -> Iterator[Term]:
    """Yield the terms to show first. The account that receives the money is always among them."""
    hidden_labels = set(_TECHNICAL_LABELS)
    values = dict(description.facts)
    if message is not None:
        hidden_labels |= {*_GATEWAY_LABELS, *_MESSAGE_ACCOUNTS, *_MESSAGE_ACCOUNTS.values()}
        for party, account in _MESSAGE_ACCOUNTS.items():
            if party in values or account in values:
                yield Term(party, values.get(party, ""), values.get(account, ""))
    for label, value in description.facts:
        if label in hidden_labels:
            continue
        holder = description.parties.get(label)
        if holder is None or not holder.name:
            yield Term(_PAGE_LABELS.get(label, label), value)
        elif label is Label.TO and message is None:
            yield Term(label, holder.name, holder.id.hex())
        else:
            heading = "Paid through" if label is Label.TO else label
            yield Term(heading, f"{holder.name} · {abbreviate_id(holder.id)}")
