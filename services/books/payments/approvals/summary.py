"""Selects the terms on which an approver decides. The page lists all terms under "Details".

The labels serve as keys, as they do in the JSON output of `tallystick approval`. A term that is not
named here is always shown.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from tallystick.services.books.web.formatting import abbreviate_id
from tallystick.wallet.core.approval_terms import Description, Fact
from tallystick.wallet.history.approval_messages import MessageSummary

_TECHNICAL_LABELS: Final = frozenset(
    {
        "ID",
        "Payment digest",
        "Payment request",
        "Request or message",
        "Manual review",
        "Cut-off",
        "Valid until",
    }
)
_GATEWAY_LABELS: Final = frozenset(
    {"End-to-end ID", "UETR", "Message", "From", "Queue", "Settle by"}
)
"""What the gateway fills in alike for every payment."""
_MESSAGE_ACCOUNTS: Final = {"Debtor": "Debtor's account", "Creditor": "Creditor's account"}
_OWN_ACCOUNT_LABELS: Final = ("From", "On behalf of", "Payer")
_PAGE_LABELS: Final = {"Valid until": "Approve by", "Settle by": "Once approved, expires"}


class Term(NamedTuple):
    """One row of the summary."""

    label: str
    value: str
    account: str = ""


def build_title(description: Description, message: MessageSummary) -> str:
    """Return a gateway payment's title, with its creditor in place of the ledger's payee."""
    action, _, payee = description.title.partition(" to ")
    return f"{action} to {message.creditor or payee}"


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
        name, separator, account = value.rpartition(", account ")
        if not separator or label not in ("To", *_OWN_ACCOUNT_LABELS):
            yield Term(_PAGE_LABELS.get(label, label), value)
        elif label == "To" and message is not None:
            yield Term("Paid through", f"{name} · {abbreviate_id(bytes.fromhex(account))}")
        elif label == "To":
            yield Term(label, name, account)
        else:
            yield Term(label, f"{name} · {abbreviate_id(bytes.fromhex(account))}")
