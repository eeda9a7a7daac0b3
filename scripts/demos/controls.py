"""The `controls` demo: a running network gets AML controls that a payer cannot avoid.

A customer is stopped across two accounts, and cannot resend a denied payment another way. Her bank
then freezes her accounts, and fails to lift a court order.
"""

import argparse

from demos.customers import BANK, GOVERNOR, CustomerDemo, Facts
from demos.display import DemoConsole
from demos.network import DemoSetup, run_demo
from localnet.load import BackgroundLoad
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


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the controls demo. Return 0 if all checks passed."""
    setup = DemoSetup("AML controls that a payer cannot avoid", books=True, ready_timeout_s=150)
    return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    demo = ControlsDemo(console, network)
    with BackgroundLoad(network) as load:
        passed = demo.set_rules()
    passed = (
        passed
        and demo.enforce_customer_limit()
        and demo.deny_payment()
        and demo.freeze_customer()
        and demo.enforce_court_order()
    )
    nodes = [name for name in network.running if name != BOOKS]
    console.print_table("Outcomes", [(name, str(outcome)) for name, outcome in demo.facts.items()])
    return passed, demo.facts | {
        "payments": load.settled,
        "state_roots": network.wait_for_same_state(nodes),
    }


class ControlsDemo(CustomerDemo):
    """The steps of the controls demo, in which Alice has two accounts at bank-a."""

    def set_rules(self) -> bool:
        self.stage.begin_chapter(
            "Set the network's rules",
            "While four banks send payments, the central bank sets a monthly limit per customer.",
        )
        (self.network.folder / "policy.toml").write_text(POLICY)
        exit_code, _ = self.terminal.run("change", "policy.toml", "--yes", *GOVERNOR, last=4)
        return self.stage.check(exit_code == 0, "the rules are in force")

    def enforce_customer_limit(self) -> bool:
        self.stage.begin_chapter(
            "Stop a customer across two accounts",
            "The bank links Alice's accounts, so they share her limit of 3,000.00 USD a month.",
        )
        for name in ("checking", "savings"):
            self.open_account(name)
            self.ask("issue", self.accounts[name], "5000.00", "USD", *GOVERNOR)
        self.ask("controls", "new-key", "customers.key")
        customer_args = "--number", "C-1042", "--customer-key", "customers.key"
        self.run_and_print("controls", "link", *self.accounts.values(), *customer_args, *BANK)
        first_outcome = self.pay("800.00", "checking")
        self.facts["over the monthly limit"] = second_outcome = self.pay("2500.00", "savings")
        stopped = (first_outcome, second_outcome) == ("settled", "LIMIT_EXCEEDED")
        return self.stage.check(stopped, "the second account cannot exceed the customer's limit")

    def deny_payment(self) -> bool:
        self.stage.begin_chapter(
            "Deny a payment",
            "The bank denies a held payment. Alice sends it again as a plain transfer.",
        )
        pay_args = "pay", self.root_account("bank-b"), "950.00", "USD"
        held = self.run_and_print(*pay_args, "--allow-hold", *self.signing_options("checking"))
        denied = self.run_and_print("holds", "deny", held["digest"], *BANK)["outcome"]
        self.facts["resent after a denial"] = retry_outcome = self.pay("950.00", "savings")
        stopped = (held["outcome"], denied, retry_outcome) == ("interim", "settled", "DECLINED")
        return self.stage.check(stopped, "the payment cannot be sent another way")

    def freeze_customer(self) -> bool:
        self.stage.begin_chapter(
            "Freeze a customer", "One command stops debits from both accounts."
        )
        target_args = self.accounts["checking"], "--customer", *BANK
        self.run_and_print("controls", "stop-debits", *target_args)
        self.facts["frozen by the bank"] = frozen_outcome = self.pay("10.00", "savings")
        self.run_and_print("controls", "lift", *target_args)
        stopped = (frozen_outcome, self.pay("10.00", "savings")) == ("DECLINED", "settled")
        return self.stage.check(stopped, "Alice can pay only after the bank lifts the freeze")

    def enforce_court_order(self) -> bool:
        self.stage.begin_chapter(
            "Enforce a court order",
            "The freeze authority stops an account. The bank tries to lift it.",
        )
        (self.network.folder / "order.txt").write_text("Order 17: freeze Alice's savings.\n")
        target_args = self.accounts["savings"], "--order", "order.txt"
        self.run_and_print("controls", "stop-debits", *target_args, *GOVERNOR)
        lift_reason = self.run_and_print("controls", "lift", *target_args, *BANK).get("reason")
        self.facts["under a court order"] = frozen_outcome = self.pay("10.00", "savings")
        self.terminal.run("controls", "show", self.accounts["savings"], *BANK)
        stopped = (lift_reason, frozen_outcome) == ("NOT_PERMITTED", "DECLINED")
        return self.stage.check(stopped, "the bank cannot lift the order")

    def pay(self, amount: str, name: str) -> str:
        """Send a plain transfer from one of Alice's accounts, and return its reason or outcome."""
        result = self.run_and_print(
            "pay", self.root_account("bank-b"), amount, "USD", *self.signing_options(name)
        )
        return str(result.get("reason", result["outcome"]))
