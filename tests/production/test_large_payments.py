"""A payment above the gateway's signing limits is approved, declined or recalled."""

from typing import Any

from localnet.hub_messages import Order
from localnet.payment_hub import Status
from localnet.production import ProductionNetwork
from localnet.production_approvals import find_approval
from localnet.production_bank import LISTED, ProductionBank
from localnet.waiting import wait_until
from tests.production.pages import sign_in

LARGE = "12000.00"


def send_large(payer: ProductionBank, payee: ProductionBank) -> tuple[Order, dict[str, Any]]:
    customers = (
        payer.hub.new_customer("Achterberg Machinery"),
        payee.hub.new_customer("Fontaine Steel"),
    )
    order = payer.hub.send(*customers, LARGE, text="Invoice 4711")
    payer.hub.wait_for_status(order, "PDNG")
    return order, find_approval(payer.staff["ben"], order)


def approve(bank: ProductionBank, approval: dict[str, Any]) -> None:
    bank.staff["ben"].run("approval", "approve", approval["id"], signs=True, exit_code=(0, 3))


def test_approved_payment_and_its_return_keep_their_messages(production: ProductionNetwork) -> None:
    payer, payee = production.banks
    before_minor = payee.fetch_balance_minor()
    order, approval = send_large(payer, payee)
    page = sign_in(payer, payer.staff["ben"].token).open("/approvals")
    assert "Achterberg Machinery → Fontaine Steel Invoice 4711" in page.text
    assert payee.fetch_balance_minor() == before_minor
    approve(payer, approval)
    assert payer.hub.wait_for_status(order) == Status("ACSC")
    assert payee.hub.wait_for_incoming(order).find("Dbtr/Nm") == "Achterberg Machinery"
    assert payee.fetch_balance_minor() == before_minor + order.amount_minor

    payment_return = payee.hub.send_return(order)
    payee.hub.wait_for_status(payment_return, "PDNG")
    approval = find_approval(payee.staff["ben"], payment_return)
    assert approval["terms"]["Reason for return"] == "AC04"
    approve(payee, approval)
    assert payee.hub.wait_for_status(payment_return) == Status("ACSC")
    payer.hub.wait_for_incoming(payment_return)
    assert payee.fetch_balance_minor() == before_minor


def test_declined_payment_is_rejected_and_not_delivered(production: ProductionNetwork) -> None:
    payee, payer = production.banks
    before_minor = payer.fetch_balance_minor()
    order, approval = send_large(payer, payee)
    anna = payer.staff["anna"]
    anna.run("approval", "decline", approval["id"], "--reason", "Unknown supplier")
    assert payer.hub.wait_for_status(order) == Status("RJCT", "DS04")
    assert anna.query("approval", "status", approval["id"])["state"] == "declined"
    assert not any(
        b"supplier" in reply.content for reply in payer.hub.find_messages("out", order.uetr)
    )
    assert not payee.hub.find_messages("received", order.uetr)
    assert payer.fetch_balance_minor() == before_minor


def test_recalled_payment_can_no_longer_be_approved(production: ProductionNetwork) -> None:
    payer, payee = production.banks
    before_minor = payer.fetch_balance_minor()
    order, approval = send_large(payer, payee)
    payer.hub.recall(order)
    assert payer.hub.wait_for_resolution(order) == "CNCL"
    assert payer.hub.wait_for_status(order) == Status("RJCT", "DS02")
    payer.staff["ben"].run("approval", "approve", approval["id"], signs=True, exit_code=4)
    assert payer.fetch_balance_minor() == before_minor


def test_approved_payment_is_screened_with_its_names(production: ProductionNetwork) -> None:
    payer, payee = production.banks
    olga, before_minor = payer.staff["olga"], payee.fetch_balance_minor()
    order = payer.hub.send(payer.hub.new_customer(), payee.hub.new_customer(LISTED), LARGE)
    approve(payer, find_approval(payer.staff["ben"], order))

    def find_hits() -> list[dict[str, Any]]:
        hits = olga.query("hits", "list")["hits"]
        return [hit for hit in hits if (hit["screened_name"], hit["state"]) == (LISTED, "open")]

    (hit,) = wait_until(find_hits, "the approved payment has no hit")
    olga.run("hits", "confirm", str(hit["case"]), hit["id"], "--reason", "Same company")
    assert payer.hub.wait_for_status(order, "BLCK") == Status("BLCK")
    assert payee.fetch_balance_minor() == before_minor
