"""The `controls` demo: a running network gets AML controls that a payer cannot avoid.

A customer is stopped across two accounts, and cannot resend a denied payment another way. Her bank
then freezes her accounts, and fails to lift a court order.
"""

import argparse

from demos.customers import BANK, GOVERNOR, CustomerDemo, Facts
from demos.display import DemoConsole
from demos.network import DemoSetup, run_demo
from localnet.load import Load
from localnet.network import BOOKS, LocalNetwork

POLICY = """\
[[rule]]
asset = "USD"
tier = 1
measure = "amount sent"
per = "month"
scope = "customer"
threshold = "3,000.00"
action = "reject"
visible = true

[[rule]]
asset = "USD"
tier = 1
measure = "amount sent"
per = "payment"
threshold = "900.00"
action = "hold"

[[role]]
role = "freeze-authority"
holder = "central-bank"
"""


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the controls demo. Return 0 if all checks passed."""
    setting = DemoSetup("AML controls that a payer cannot avoid", books=True, ready_s=150)
    return run_demo(stage, options, setting, tell)


def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    demo = ControlsDemo(stage, network)
    with Load(network) as load:
        passed = demo.set_rules()
    passed = passed and demo.limit() and demo.deny() and demo.freeze() and demo.order()
    nodes = [name for name in network.running if name != BOOKS]
    stage.table("Outcomes", [(name, str(end)) for name, end in demo.facts.items()])
    return passed, demo.facts | {
        "payments": load.settled,
        "state_roots": network.wait_same_state(nodes),
    }


class ControlsDemo(CustomerDemo):
    """The steps of the controls demo, in which Alice has two accounts at bank-a."""

    def set_rules(self) -> bool:
        self.stage.chapter(
            "Set the network's rules",
            "While four banks send payments, the central bank sets a monthly limit per customer.",
        )
        (self.network.folder / "policy.toml").write_text(POLICY)
        changed, _ = self.terminal.run("change", "policy.toml", "--yes", *GOVERNOR, last=4)
        return self.stage.check(changed == 0, "the rules are in force")

    def limit(self) -> bool:
        self.stage.chapter(
            "Stop a customer across two accounts",
            "The bank links Alice's accounts, so they share her limit of 3,000.00 USD a month.",
        )
        for name in ("checking", "savings"):
            self.open_account(name)
            self.ask("issue", self.accounts[name], "5000.00", "USD", *GOVERNOR)
        self.ask("controls", "new-key", "customers.key")
        customer = "--number", "C-1042", "--customer-key", "customers.key"
        self.json("controls", "link", *self.accounts.values(), *customer, *BANK)
        first = self.pay("800.00", "checking")
        self.facts["over the monthly limit"] = second = self.pay("2500.00", "savings")
        stopped = (first, second) == ("settled", "LIMIT_EXCEEDED")
        return self.stage.check(stopped, "the second account cannot exceed the customer's limit")

    def deny(self) -> bool:
        self.stage.chapter(
            "Deny a payment",
            "The bank denies a held payment. Alice sends it again as a plain transfer.",
        )
        payment = "pay", self.root("bank-b"), "950.00", "USD"
        held = self.json(*payment, "--may-wait", *self.by("checking"))
        denied = self.json("waiting", "deny", held["digest"], *BANK)["outcome"]
        self.facts["resent after a denial"] = again = self.pay("950.00", "savings")
        stopped = (held["outcome"], denied, again) == ("interim", "settled", "DECLINED")
        return self.stage.check(stopped, "the payment cannot be sent another way")

    def freeze(self) -> bool:
        self.stage.chapter("Freeze a customer", "One command stops debits from both accounts.")
        target = self.accounts["checking"], "--customer", *BANK
        self.json("controls", "stop-debits", *target)
        self.facts["frozen by the bank"] = frozen = self.pay("10.00", "savings")
        self.json("controls", "lift", *target)
        stopped = (frozen, self.pay("10.00", "savings")) == ("DECLINED", "settled")
        return self.stage.check(stopped, "Alice can pay only after the bank lifts the freeze")

    def order(self) -> bool:
        self.stage.chapter(
            "Enforce a court order",
            "The freeze authority stops an account. The bank tries to lift it.",
        )
        (self.network.folder / "order.txt").write_text("Order 17: freeze Alice's savings.\n")
        target = self.accounts["savings"], "--order", "order.txt"
        self.json("controls", "stop-debits", *target, *GOVERNOR)
        lifted = self.json("controls", "lift", *target, *BANK).get("reason")
        self.facts["under a court order"] = frozen = self.pay("10.00", "savings")
        self.terminal.run("controls", "show", self.accounts["savings"], *BANK)
        stopped = (lifted, frozen) == ("NOT_PERMITTED", "DECLINED")
        return self.stage.check(stopped, "the bank cannot lift the order")

    def pay(self, amount: str, name: str) -> str:
        """Send a plain transfer from one of Alice's accounts, and return its reason or outcome."""
        found = self.json("pay", self.root("bank-b"), amount, "USD", *self.by(name))
        return str(found.get("reason", found["outcome"]))
