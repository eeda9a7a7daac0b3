"""Both banks' pages show a gateway payment, and the money in their settlement accounts."""

from localnet.payment_hub import Status
from localnet.production import ProductionNetwork
from localnet.waiting import wait_until
from tests.books.page_client import PageClient
from tests.production.pages import sign_in


def read_payment_page(user: PageClient, uetr: str, last_step: str) -> str:
    def read_when_complete() -> str:
        location = user.open(f"/search?q={uetr}").headers.get("location")
        text = user.open(location).text if location else ""
        return text if last_step in text else ""

    return wait_until(read_when_complete, f"the page of {uetr} lacks {last_step!r}")


def test_both_banks_see_a_gateway_payment_and_their_money(production: ProductionNetwork) -> None:
    payer, payee = production.banks
    debtor, creditor = (
        payer.hub.new_customer("Edda Vossberg"),
        payee.hub.new_customer("Remy Calvet"),
    )
    order, status = payer.hub.pay(debtor, creditor, "731.19")
    assert status == Status("ACSC")
    payee.hub.wait_for_incoming(order)
    steps_by_bank = {
        payer.name: [
            "Message received from your payment hub",
            f"Message delivered to {payee.name}",
            "Screened",
            "Settled",
            "Reported to your payment hub",
        ],
        payee.name: [
            "Message received from the debtor's bank",
            "Settled",
            "Screened",
            "Delivered to your payment hub",
        ],
    }
    for bank in production.banks:
        user, steps = sign_in(bank, bank.staff["olga"].token), steps_by_bank[bank.name]
        page = read_payment_page(user, order.uetr, steps[-1])
        assert "Edda Vossberg paid 731.19 EUR to Remy Calvet" in page
        timeline = page.partition("Timeline")[2].partition("ISO 20022 message")[0]
        assert sorted(steps, key=timeline.index) == steps
        assert "Waiting for" not in timeline
        (trace,) = bank.query("iso", "trace", order.uetr, "--config", str(bank.iso_config))[
            "payments"
        ]
        titles = [step["title"] for step in trace["steps"] if step["title"] in steps]
        assert (titles, trace["waiting_for"]) == (steps, None)

        payments = user.open("/payments").text
        assert payments.count(f"UETR {order.uetr[:8]}") == 1
        assert "731.19 EUR Settled Edda Vossberg" in payments

        treasury = user.open("/treasury").text
        assert f"Settlement account {bank.settlement_account}" in treasury
        assert (creditor if bank is payer else debtor).name in treasury
        balance = f"{bank.fetch_balance_minor() / 100:,.2f}"
        assert balance in treasury.partition("Recent activity")[2]


def test_both_banks_see_a_recall_on_its_payment_only(production: ProductionNetwork) -> None:
    payer, payee = production.banks
    customers = payer.hub.new_customer(), payee.hub.new_customer()
    (order, _), (other, _) = (payer.hub.pay(*customers, amount) for amount in ("7.00", "8.00"))
    payee.hub.wait_for_incoming(order)
    sender, receiver = (sign_in(bank, bank.staff["ben"].token) for bank in production.banks)
    assert payer.hub.recall(order) == "PDCR"
    assert "No final answer yet" in read_payment_page(
        sender, order.uetr, "Recalled by your payment"
    )
    read_payment_page(receiver, order.uetr, "Recalled by the debtor's bank")
    for user in (sender, receiver):
        assert "Recall" not in read_payment_page(user, other.uetr, "Settled")
    path = sender.open(f"/search?q={order.uetr}").headers["location"]
    payee.hub.send_return(order)
    assert payer.hub.wait_for_resolution(order) == "CNCL"
    assert "Recall accepted" in sender.open(path).text
