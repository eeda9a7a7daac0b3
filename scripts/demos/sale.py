"""The last chapter of the settlement demo: a shop creates a payment request, which can be paid only
once.
"""

from demos.display import DemoConsole
from demos.network import Terminal
from localnet.network import LocalNetwork

PRICE = ("12.50", "USD")


def sell(stage: DemoConsole, network: LocalNetwork) -> bool:
    """Create a payment request and pay it twice. Return whether exactly one payment was made."""
    stage.chapter(
        "Pay a shop's QR code",
        "The shop creates a payment request, as text and as a QR code. Its bank's signature "
        "identifies the payee.",
    )
    roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
    terminal = Terminal(stage, network.folder)
    terminal.run("issue", roots["bank-a"], *PRICE, "--as", "central-bank", last=1)
    _, said = terminal.run(
        "request", *PRICE, "--for", "order-1001", "--days", "1", "--as", "bank-b", "--qr"
    )
    text = said.split("\n", 1)[0]
    code, said = terminal.run("pay", text, "--as", "bank-a")
    held = stage.check(
        code == 0 and "order-1001" in said, "the payer needed only the text of the request"
    )
    code, said = terminal.run("pay", text, "--as", "bank-a")
    return (
        stage.check(
            code == 0 and "already paid" in said, "paying the same request again moves no money"
        )
        and held
    )
