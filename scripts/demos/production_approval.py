"""The `production` demo's large payment, which waits for a second person."""

from demos.production_day import ProductionDay
from localnet.production_approvals import find_approval


def approve_large_payment(demo: ProductionDay) -> None:
    demo.console.begin_chapter(
        "Approve a large payment",
        "The gateway's key may pay 10,000 EUR alone. A larger pacs.008 waits under Approvals.",
    )
    payer, payee = demo.production.banks
    debtor = payer.hub.new_customer("Achterberg Machinery")
    order = payer.hub.send(debtor, payee.hub.new_customer("Fontaine Steel"), "250000.00")
    status = payer.hub.wait_for_status(order, "PDNG")
    demo.expect(status.code, "PDNG", "the hub gets PDNG")
    ben = payer.staff["ben"]
    approval_id = find_approval(ben, order)["id"][:16]
    demo.console.print_command(f"ben$ tallystick approval approve {approval_id}")
    demo.console.print_output(
        ben.run("approval", "approve", approval_id, signs=True, exit_code=(0, 3))
    )
    status = payer.hub.wait_for_status(order)
    demo.expect(status.code, "ACSC", "it is screened, and settles under its UETR", "large payment")
    name = payee.hub.wait_for_incoming(order).find("Dbtr/Nm")
    demo.expect(name, debtor.name, "bank-b's hub gets the message with its names")
