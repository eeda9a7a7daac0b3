"""Follows the customers' money through both hubs' books and the ledger."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from localnet.hub_audit import HubRecords, Transfer
from localnet.hub_messages import Order

SUSPENSE: Final = "suspense"
"""The example hub's account for money that it cannot credit to a customer."""


class BookEntry(NamedTuple):
    """A booking on an account in a hub."""

    kind: str
    uetr: str
    iban: str
    amount_minor: int
    """Negative for a debit."""


class HubBooks(NamedTuple):
    """What a hub has booked since it started."""

    entries: Sequence[BookEntry]
    retained_minor: int
    """The debits that have no final status, such as blocked funds."""


class LedgerMoney(NamedTuple):
    """Where the ledger has put the money."""

    changes_minor: Mapping[str, int]
    """By BIC, the change of the settlement account since the hubs started."""
    direct_credits: Collection[Transfer]
    """The payments to customers' own ledger accounts."""
    blocked_minor: Collection[int]
    """The blocks at the screening bank. Each stopped payment has its own amount."""


def audit_money(
    records: HubRecords, books: Mapping[str, HubBooks], ledger: LedgerMoney
) -> list[str]:
    """Return every discrepancy. Each debit must end as exactly one credit, refund or block, and
    each hub's books must equal its settlement account.
    """
    entries: defaultdict[tuple[str, str, str], list[BookEntry]] = defaultdict(list)
    for bic, hub in books.items():
        for entry in hub.entries:
            entries[bic, entry.kind, entry.uetr].append(entry)
    problems, blocked = list[str](), records.list_blocked_orders()
    withheld_minor: Counter[str] = Counter()
    for order in records.orders:
        transfer = Transfer.from_order(order)
        own = entries.pop((transfer.payer, *transfer[:2]), [])
        credited = entries.pop((transfer.payee, *transfer[:2]), [])
        problems += _compare_entries(order, own, credited)
        endings = ["refund" for entry in own if entry.amount_minor > 0]
        endings += ["credit" for _ in credited]
        if transfer in ledger.direct_credits:
            endings.append("ledger credit")
        has_block = order.currency == "EUR" and order.amount_minor in ledger.blocked_minor
        if order in records.stopped and transfer.payer == records.screening_bic:
            if "refund" in endings and (has_block or order.debtor not in records.frozen):
                problems.append(f"blocked funds refunded: {order}")
            if "refund" not in endings and transfer[:2] in blocked:
                endings.append("block")
        elif order in records.stopped and has_block:
            endings.append("block")
            withheld_minor[transfer.payee] += order.amount_minor
        if len(endings) != 1:
            problems.append(f"money {'doubled' if endings else 'lost'}: {endings} for {order}")
    for key, unmatched in entries.items():  # a debit remains if no gateway got its message
        if any(entry.amount_minor > 0 for entry in unmatched):
            problems.append(f"credited without an order: {key}")
    for bic, hub in books.items():
        expected_minor = ledger.changes_minor[bic] - withheld_minor[bic]
        problems += _reconcile(bic, hub, expected_minor, records.overdue)
    return problems


def _compare_entries(
    order: Order, own: Sequence[BookEntry], credited: Sequence[BookEntry]
) -> Iterator[str]:
    if (count := sum(entry.amount_minor < 0 for entry in own)) != 1:
        yield f"debited {count} times: {order}"
    for customer, entries in (order.debtor, own), (order.creditor, credited):
        for entry in entries:
            is_other_account = entry.iban not in (customer.iban, SUSPENSE)
            if is_other_account or abs(entry.amount_minor) != order.amount_minor:
                yield f"wrong account or amount: {entry} for {order}"


def _reconcile(
    bic: str, hub: HubBooks, expected_minor: int, overdue: Collection[str]
) -> Iterator[str]:
    booked_minor = sum(entry.amount_minor for entry in hub.entries) + hub.retained_minor
    if booked_minor != expected_minor:
        yield f"books differ from the settlement account: {bic} {booked_minor} {expected_minor}"
    suspended = (entry for entry in hub.entries if entry.iban == SUSPENSE)
    if left_minor := sum(entry.amount_minor for entry in suspended if entry.uetr not in overdue):
        yield f"left in suspense: {bic} has {left_minor}"
