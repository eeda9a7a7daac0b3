"""The scene of the `production` demo in which screening blocks an incoming payment."""

from typing import Any

from demos.network import format_money
from demos.production_day import ProductionDay
from localnet.waiting import wait_until


def block_incoming_payment(demo: ProductionDay) -> None:
    payer, payee = demo.production.banks
    demo.console.begin_chapter(
        "Block an incoming payment",
        f"Only bank-b's list names {payee.listed_name}, so its payment settles. bank-b holds the "
        "message back from its hub, and blocks the amount on its settlement account.",
    )
    officer, debtor = payee.staff["olga"], payer.hub.new_customer(payee.listed_name)
    order = payer.hub.send(debtor, payee.hub.new_customer(), "4820.00")
    payer.hub.wait_for_status(order, "ACSC")
    demo.held_back_minor[payee.name] += order.amount_minor

    def list_hits() -> list[dict[str, Any]]:
        return list(officer.query("hits", "list")["hits"])

    def read_blocked_minor() -> int:
        restrictions = officer.fetch("/v1/restrictions")["restrictions"]
        return sum(int(restriction["amount_minor"]) for restriction in restrictions)

    blocked_minor = wait_until(read_blocked_minor, "bank-b has blocked nothing")
    (hit,) = wait_until(list_hits, "bank-b has no hit")
    officer.run("hits", "confirm", str(hit["case"]), hit["id"], "--reason", "The listed company.")
    claim = f"{officer.name} confirms the hit, and the amount stays blocked"
    demo.expect(f"{format_money(blocked_minor)} EUR", "4,820.00 EUR", claim, "blocked_incoming")
    note = payee.hub.wait_for_booking(order).find("AddtlNtryInf")
    demo.console.print_line(f"camt.054: {note}")
    delivered = payee.hub.find_messages("received", order.uetr)
    demo.expect(len(delivered), 0, "the hub has no message with which to credit a customer")
    for bank in demo.production.banks:
        demo.console.print_command(f"{bank.name}$ tallystick iso trace {order.uetr}")
        trace = bank.run("iso", "trace", order.uetr, "--config", str(bank.iso_config))
        demo.console.print_output(trace)
        demo.summary[f"trace at {bank.name}"] = trace
