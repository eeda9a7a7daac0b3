"""The `production` demo's instant payments: one accepted, one refused and one that times out."""

from demos.production_day import ProductionDay


def pay_instantly(demo: ProductionDay) -> None:
    demo.console.begin_chapter(
        "Pay instantly",
        "bank-b's hub accepts one offer, refuses one for a closed account, and ignores the third. "
        "Both hubs get the same final status, and the ledger proves it.",
    )
    _pay_and_prove(demo, "accepted", "", "ACSC")
    _pay_and_prove(demo, "refused", "AC04", "RJCT AC04")
    _pay_and_prove(demo, "timed-out", None, "RJCT AB05")


def _pay_and_prove(demo: ProductionDay, name: str, refusal: str | None, expected: str) -> None:
    payer, payee = demo.production.banks
    order = payer.hub.send_instant(payer.hub.new_customer(), payee.hub.new_customer(), "49.90")
    if refusal is not None:
        payee.hub.answer_offer(order, refusal)
    statuses = payer.hub.wait_for_status(order), payee.hub.wait_for_offer_status(order)
    codes = [" ".join(status).strip() for status in statuses]
    demo.expect(codes, [expected] * 2, f"{name}: both hubs get {expected}", f"{name} instant")
    bank, options = (payee, []) if expected == "ACSC" else (payer, ["--rejection"])
    bank.wait_for_books()
    file = f"{name}.proof"
    for command in (
        ("iso", "prove", order.uetr, *options, "--out", file, "--config", "iso/iso.toml"),
        ("receipt", "verify", file, "--genesis", "genesis.json"),
    ):
        demo.console.print_command(f"{bank.name}$ tallystick {' '.join(command)}")
        output = bank.run(*command)
    demo.console.print_output(output)
