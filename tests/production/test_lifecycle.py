"""The lifecycle conformance test on the production network. See tests/lifecycle/README.md."""

from functools import partial

import pytest

from tests.lifecycle import conformance
from tests.lifecycle.clients import connect_erc20
from tests.lifecycle.harness import PAYEE_BANK, LifecycleHarness
from tests.lifecycle.histories import ASSET, History
from tests.lifecycle.readers import READERS
from tests.production.hub_sender import HubSender
from tests.production.lifecycle_run import FIXED_NAMES, PLAYABLE_HISTORIES, SENDERS

HUB_HISTORIES = list(filter(HubSender.supports, PLAYABLE_HISTORIES))
BETWEEN_BANKS = [
    row for row in PLAYABLE_HISTORIES if row.order.kind not in ("seizure", "redemption")
]
RECEIPT_READERS = ("python_verifier", "javascript_verifier")
"""These read the books. A node that has pruned a payment no longer knows who its payee was."""
PAYMENT_READERS = ("http_books_payment", "web3_receipt", "payment_page")
"""On any network, these show the payee's bank only the payments that settled."""


def is_shown_to_payee(history: History) -> bool:
    return history.order.kind in ("authorization", "deal") or any(history.payees)


mark_long_histories = partial(conformance.mark_long_histories, ci_names=FIXED_NAMES)


@pytest.mark.parametrize(
    ("interface", "history"),
    mark_long_histories(conformance.sender_cases(PLAYABLE_HISTORIES, SENDERS)),
)
def test_sender_reports_outcomes_and_pays_once(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_sender(harness, interface, history)


@pytest.mark.parametrize(
    ("interface", "history"), mark_long_histories(conformance.reader_cases(PLAYABLE_HISTORIES))
)
def test_reader_reports_status_amounts_and_balances(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_reader(harness, interface, history)


@pytest.mark.parametrize(
    ("interface", "history"),
    mark_long_histories(
        (name, row.name)
        for name, reader in READERS.items()
        for row in HUB_HISTORIES
        if reader.view in ("outcome", "verdict")
    ),
)
def test_reader_reports_gateway_payment(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_reader(harness, interface, history, "hub")


@pytest.mark.parametrize("history", mark_long_histories((row.name,) for row in HUB_HISTORIES))
def test_gateway_payment_is_booked_and_delivered_only_if_it_settled(
    harness: LifecycleHarness, history: str
) -> None:
    sender, payment = harness.senders["hub"], harness.payments["hub", history]
    order, hubs = sender.orders[history], (sender.payer_bank.hub, sender.payee_bank.hub)
    assert sender.balance_changes[history] == sum(step.moved for step in payment.history.payer)
    # An offsetting payee has been made its bank's settlement account.
    kind = "received" if "offset" in payment.history.actions else "credited"
    if payment.outcome.status == "settled":
        incoming = hubs[1].wait_for_message(kind, order.uetr, "pacs.008")
        assert incoming.find("CdtrAcct/Id/IBAN") == order.creditor.iban
        for hub in hubs:
            hub.wait_for_booking(order)
    else:
        for folder in ("received", "credited"):
            assert hubs[1].find_messages(folder, order.uetr, "pacs.008") == []
        assert [hub.find_messages("booked", order.uetr) for hub in hubs] == [[], []]


@pytest.mark.parametrize(
    ("interface", "history"),
    mark_long_histories(
        (reader, row.name)
        for row in filter(is_shown_to_payee, BETWEEN_BANKS)
        for reader in (*RECEIPT_READERS, *(PAYMENT_READERS if any(row.payees) else ()))
    ),
)
def test_payee_bank_gets_same_outcome(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_payee_reader(harness, interface, history)


@pytest.mark.parametrize(
    "history",
    mark_long_histories((row.name,) for row in BETWEEN_BANKS if not is_shown_to_payee(row)),
)
def test_payee_bank_cannot_read_unpaid_payment(harness: LifecycleHarness, history: str) -> None:
    """On a confidential network, it cannot even tell that the payment exists."""
    payment = harness.payments[conformance.READER_SENDER, history]
    site, token = harness.sites[PAYEE_BANK], harness.get_token(PAYEE_BANK)
    for server in (site.node, site.indexer):
        real, invented = (
            server.call("GET", f"/v1/receipts/{payment.payer.id.hex()}/{id_.hex()}", token=token)
            for id_ in (payment.id, bytes(32))
        )
        assert real.status >= 400
        if site.feed_bank:
            assert (real.status, real.code) == (invented.status, invented.code)


def test_web3_supply_includes_other_banks(harness: LifecycleHarness) -> None:
    accounts = {account for payment in harness.payments.values() for account in payment.accounts}
    settlement_balance = harness.senders["hub"].payer_bank.fetch_balance_minor(ASSET)
    supply = harness.get_or_create(connect_erc20, PAYEE_BANK).functions.totalSupply().call()
    assert supply == settlement_balance + sum(sum(account.bookings) for account in accounts)
