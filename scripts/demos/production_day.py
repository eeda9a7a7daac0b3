"""The ordinary scenes of the `production` demo's business day, and what every scene can use."""

import random
from collections import Counter
from itertools import permutations

from demos.network import Demo, format_money
from localnet.hub_messages import Order, format_amount, generate_customer
from localnet.payment_hub import Status
from localnet.production import ProductionNetwork


class ProductionDay(Demo):
    """What a scene gets. `demos.production` starts the banks and reconciles the day."""

    production: ProductionNetwork
    held_back_minor: Counter[str]
    """By bank, the EUR that are in its settlement account but were not delivered to its hub."""
    direct_uetrs: frozenset[str] = frozenset()
    """The payments that went to a customer's own ledger account."""


def pay_both_ways(demo: ProductionDay) -> None:
    count, rng = 5 if demo.options.quick else 50, random.Random(20022)
    demo.console.begin_chapter(
        "Pay in both directions",
        f"Each hub sends {count} pacs.008 messages. Every payment is screened, and moves money "
        "between the settlement accounts.",
    )
    sent = [
        (
            payer.hub,
            payee.hub,
            payer.hub.send(*customers, format_amount(rng.randrange(500, 90_000))),
        )
        for payer, payee in permutations(demo.production.banks)
        for customers in [
            (payer.hub.new_customer(), payee.hub.new_customer()) for _ in range(count)
        ]
    ]
    statuses = Counter(hub.wait_for_status(order).code for hub, _, order in sent)
    demo.expect(statuses, {"ACSC": 2 * count}, f"all {2 * count} payments settled", "payments")
    for _, hub, order in sent:
        hub.wait_for_incoming(order)
    demo.console.print_success("each message reached the other bank's hub")


def return_payment(demo: ProductionDay) -> None:
    demo.console.begin_chapter(
        "Return a payment", "The creditor's account is closed, so bank-b sends a pacs.004."
    )
    demo.expect(_send_back(demo, _pay(demo, "730.15")), "ACSC", "the return settled", "return")


def recall_payment(demo: ProductionDay) -> None:
    demo.console.begin_chapter(
        "Recall a payment",
        "bank-a has paid an invoice twice, and sends a camt.056. bank-b agrees to return the money.",
    )
    payer, payee = (bank.hub for bank in demo.production.banks)
    order = _pay(demo, "1840.00")
    demo.expect(payer.recall(order), "PDCR", "the payment has settled, so the recall is forwarded")
    payee.wait_for_message("received", order.uetr, "camt.056")
    _send_back(demo, order, "FOCR")
    demo.expect(payer.wait_for_resolution(order), "CNCL", "the money is back", "recall")


def reject_payment(demo: ProductionDay) -> None:
    demo.console.begin_chapter("Reject a payment", "The creditor's bank is not on this network.")
    hub = demo.production.bank_b.hub
    creditor = generate_customer("Noor Fontaine", "BANKESMM", random.Random(1))
    _, status = hub.pay(hub.new_customer(), creditor, "960.00")
    demo.expect(status, Status("RJCT", "RC04"), "the hub gets RJCT with the reason", "rejection")


def onboard_customer(demo: ProductionDay) -> None:
    demo.console.begin_chapter(
        "Open a customer's account",
        "bank-b's account opener signs with its own key. The root keys stay offline.",
    )
    payer, payee = demo.production.banks
    shop = payee.hub.new_customer("Corner Shop")
    account, _ = payee.open_customer_account(shop.name, shop.iban)
    payer.wait_for_books()
    payer.run("payees", "add", shop.name, account, "--iban", shop.iban, "--as", "payees")
    order, _ = payer.hub.pay(payer.hub.new_customer(), shop, "12.50")
    demo.direct_uetrs |= {order.uetr}
    payee.hub.wait_for_message("credited", order.uetr, "pacs.008")
    balance = f"{format_money(payee.fetch_balance_minor(account=account))} EUR"
    demo.expect(balance, "12.50 EUR", "a pacs.008 pays the new account directly", "customer")


def _pay(demo: ProductionDay, amount: str) -> Order:
    """Pay from bank-a to bank-b, and wait until the message has arrived."""
    payer, payee = (bank.hub for bank in demo.production.banks)
    order = payer.send(payer.new_customer(), payee.new_customer(), amount)
    payer.wait_for_status(order, "ACSC")
    payee.wait_for_incoming(order)
    demo.console.print_line(f"{order.debtor.name} paid {order.creditor.name} {amount} EUR")
    return order


def _send_back(demo: ProductionDay, order: Order, reason: str = "AC04") -> str:
    """Return a payment from bank-b, wait until bank-a has the pacs.004, and return its status."""
    payer, payee = (bank.hub for bank in demo.production.banks)
    payment_return = payee.send_return(order, reason)
    status = payee.wait_for_status(payment_return, "ACSC")
    payer.wait_for_incoming(payment_return)
    return status.code
