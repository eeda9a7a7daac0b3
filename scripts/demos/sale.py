"""The last chapter of the settlement demo: a shop creates a payment request, which can be paid only
once.
"""

from demos.display import DemoConsole
from demos.network import Terminal
from localnet.network import LocalNetwork

PRICE = ("12.50", "USD")


def run_sale_chapter(console: DemoConsole, network: LocalNetwork) -> bool:
    """Create a payment request and pay it twice. Return whether exactly one payment was made."""
    console.begin_chapter(
        "Pay a shop's QR code",
        "The shop creates a payment request, as text and as a QR code. Its bank's signature "
        "identifies the payee.",
    )
    roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
    terminal = Terminal(console, network.folder)
    terminal.run("issue", roots["bank-a"], *PRICE, "--as", "central-bank", last=1)
    _, output = terminal.run(
        "request", *PRICE, "--for", "order-1001", "--days", "1", "--as", "bank-b", "--qr"
    )
    payment_request = output.split("\n", 1)[0]
    exit_code, output = terminal.run("pay", payment_request, "--as", "bank-a")
    passed = console.check(
        exit_code == 0 and "order-1001" in output, "the payer needed only the text of the request"
    )
    exit_code, output = terminal.run("pay", payment_request, "--as", "bank-a")
    return (
        console.check(
            exit_code == 0 and "already paid" in output,
            "paying the same request again moves no money",
        )
        and passed
    )
