"""The scene of the `production` demo in which monitoring tells the hub's customers apart."""

from demos.production_day import ProductionDay
from localnet.waiting import wait_until


def open_structuring_case(demo: ProductionDay) -> None:
    demo.console.begin_chapter(
        "Monitor each customer",
        "Five payments just below the reporting threshold leave bank-a's settlement account. One "
        "customer has sent three of them, and another has sent two.",
    )
    payer, payee = demo.production.banks
    splitter, other = map(payer.hub.new_customer, ("Jonas Achterberg", "Mirela Vasquez"))
    creditor, officer = payee.hub.new_customer(), payer.staff["olga"]
    for debtor, amount in (
        (splitter, "9400.00"),
        (other, "9100.00"),
        (other, "8750.00"),
        (splitter, "9650.00"),
        (splitter, "9900.00"),
    ):
        payer.hub.wait_for_status(payer.hub.send(debtor, creditor, amount), "ACSC")
        demo.console.print_line(f"{debtor.name} paid {creditor.name} {amount} EUR")

    def list_cases() -> dict[str | None, int]:
        return {
            case.get("customer_name"): case["number"]
            for case in officer.fetch("/v1/cases")["cases"]
            if any("structuring" in count["title"] for count in case["counts"])
        }

    cases = wait_until(list_cases, "bank-a has no structuring case")
    claim = "one structuring case is open, about that customer"
    demo.expect(list(cases), [splitter.name], claim, "structuring")
    (alert,) = officer.fetch(f"/v1/cases/{cases[splitter.name]}")["alerts"]
    for reason in alert["reasons"]:
        demo.console.print_line(reason)
