"""Monitoring rules and customer limits apply to each customer of a bank's payment hub."""

from localnet.hub_messages import Order
from localnet.payment_hub import Status
from localnet.production import ProductionNetwork
from localnet.production_approvals import find_approval
from localnet.waiting import wait_until
from tests.production.cases import list_cases, wait_for_case
from tests.production.pages import sign_in

SETTLED = Status("ACSC")


def test_structuring_case_is_about_one_customer(production: ProductionNetwork) -> None:
    payee, payer = production.banks
    splitter, other = map(payer.hub.new_customer, ("Ottilie Varga", "Casimir Nowak"))
    for debtor in (splitter, other, other, splitter, splitter):
        assert payer.hub.pay(debtor, payee.hub.new_customer(), "9100.00")[1] == SETTLED
    case = wait_for_case(payer, splitter.name)
    (alert,) = case["alerts"]
    assert "structuring" in alert["title"]
    assert (case["account"], alert["payment"]["amount_minor"]) == (None, "910000")
    assert [flow["total_minor"] for flow in case["flow"]["assets"][0]["sent"]] == ["2730000"]
    assert list_cases(payer, other.name) == []
    assert payer.staff["olga"].fetch(f"/v1/cases?account={payer.settlement_account}")["total"] == 0
    page = sign_in(payer, payer.staff["olga"].token).open(f"/cases/{case['number']}").text
    assert [text for text in (splitter.name, splitter.iban, "27,300.00") if text not in page] == []


def test_limit_rejects_only_the_excess_of_one_customer(production: ProductionNetwork) -> None:
    payer, payee = production.banks
    debtor, creditor = payer.get_limited_customer("reject"), payee.hub.new_customer()
    orders = [payer.hub.send(debtor, creditor, "300.00") for _ in range(5)]
    statuses = sorted(map(payer.hub.wait_for_status, orders))
    assert statuses == [SETTLED] * 3 + [Status("RJCT", "AM14")] * 2
    assert payer.hub.pay(debtor, creditor, "100.00")[1] == SETTLED
    assert payer.hub.pay(payer.hub.new_customer(), creditor, "1000.01")[1] == SETTLED


def test_limit_holds_payment_until_a_reviewer_decides(production: ProductionNetwork) -> None:
    payee, payer = production.banks
    hub, debtor, creditor = payer.hub, payer.get_limited_customer("hold"), payee.hub.new_customer()

    def send_and_decide(amount: str, decision: str) -> Order:
        order = hub.send(debtor, creditor, amount)
        hub.wait_for_status(order, "PDNG")
        if order.amount_minor > 10_000_00:  # an approval does not lift the limit
            approval = find_approval(payer.staff["ben"], order)
            payer.staff["ben"].run(
                "approval", "approve", approval["id"], signs=True, exit_code=(0, 3)
            )
        with payer.staff["olga"].open_wallet() as wallet:
            (held,) = wait_until(wallet.held_payments, "no payment is held")
            getattr(wallet, decision)(held)
        return order

    recalled = hub.send(debtor, creditor, "1000.01")
    hub.wait_for_status(recalled, "PDNG")
    hub.recall(recalled)
    assert hub.wait_for_resolution(recalled) == "CNCL"  # so it no longer counts
    denied = send_and_decide("10000.01", "deny")
    assert hub.wait_for_status(denied) == Status("RJCT", "MS03")
    assert hub.pay(debtor, creditor, "1000.00")[1] == SETTLED
    released = send_and_decide("0.01", "release")
    assert hub.wait_for_status(released) == SETTLED
    payee.hub.wait_for_incoming(released)
    reasons = [alert["reasons"] for alert in wait_for_case(payer, debtor.name)["alerts"]]
    assert ["Sent in 24 hours: 1000.01 EUR (limit: 1000.00 EUR)"] in reasons
    responses = hub.find_messages("out", denied.uetr) + hub.find_messages("out", released.uetr)
    assert not [response for response in responses if b"limit" in response.content]
