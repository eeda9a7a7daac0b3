"""The `waiting` demo: held payments are enabled on a running network, and a bank's compliance team
reviews them.

A customer sends three payments above her limit. Two reviewers release the first, one reviewer
denies the second, and the third expires without a decision. She then looks up why a payment above
the limit is rejected, and how much she can still send.
"""

import argparse
import re
import time
from dataclasses import dataclass, field
from typing import Any

from demos.browser import Browser, extract_texts
from demos.customers import BANK, GOVERNOR, CustomerDemo, Facts
from demos.display import DemoConsole
from demos.network import DemoSetup, run_demo
from localnet.load import BackgroundLoad
from localnet.network import BOOKS, LocalNetwork

WINDOW_S = 5
"""The length of an expiry window. It is short so that a payment expires during the demo."""
EXPIRY_S = 10
SECONDS_MAX = 60.0

LIMITS = """\
[[limit]]
asset = "USD"
tier = 1
one_payment = "1,000.00"
in_24_hours = "5,000.00"
review_limit = "50,000.00"
"""

LABELS = {"let go": "released", "refused": "denied", "lapsed": "not reviewed"}
"""Labels for the printed summary, where they differ from the keys of the `--json` output."""


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the held payments demo. Return 0 if all checks passed."""
    setup = DemoSetup(
        "holding payments for manual review",
        books=True,
        window_s=WINDOW_S,
        ready_timeout_s=150,
    )
    return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 5. Return whether all checks passed, and the summary."""
    demo = HeldPaymentsDemo(console, network)
    with BackgroundLoad(network) as load:
        passed = demo.enable_review() and demo.open_accounts()
    passed = (
        passed
        and demo.wait()
        and demo.review_payments()
        and demo.wait_for_expiry()
        and demo.explain_rejection()
    )
    facts = demo.facts | {"payments": load.settled}
    nodes = [name for name in network.running if name != BOOKS]
    facts["state_roots"] = network.wait_for_same_state(nodes)
    console.print_table(
        "Outcomes", [(LABELS.get(name, name), str(outcome)) for name, outcome in demo.facts.items()]
    )
    return passed, facts


@dataclass
class HeldPaymentsDemo(CustomerDemo):
    """The steps of the held payments demo at bank-a, and the state that they share."""

    waiting: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The identifiers of each held payment, keyed by its intended outcome."""
    over_limit: Facts = field(default_factory=dict)
    """The identifiers of the payment that was rejected because it could not wait."""

    def enable_review(self) -> bool:
        self.stage.begin_chapter(
            "Enable held payments",
            "While four banks send payments, the central bank sets the maximum amount that "
            "reviewers may approve.",
        )
        (self.network.folder / "people.toml").write_text(LIMITS)
        exit_code, _ = self.terminal.run("change", "people.toml", "--yes", *GOVERNOR, last=4)
        return self.stage.check(exit_code == 0, "payments of up to 50,000.00 USD can be held")

    def open_accounts(self) -> bool:
        """Open accounts for Alice and the compliance desk, and appoint the desk as a reviewer
        alongside the bank.
        """
        for name in ("alice", "desk"):
            self.open_account(name)
        self.run_and_print("issue", self.accounts["alice"], "100000.00", "USD", *GOVERNOR)
        appointment = self.run_and_print(
            "holds",
            "set-reviewers",
            self.accounts["desk"],
            "--dual-approval-above",
            "USD=5000.00",
            *BANK,
        )
        return self.stage.check(
            appointment["outcome"] == "settled", "payments above 5,000.00 USD require dual approval"
        )

    def wait(self) -> bool:
        self.stage.begin_chapter(
            "Send three payments above Alice's limit",
            "Without --allow-hold, such a payment is rejected. With it, the funds are reserved "
            "and the payment is held for review.",
        )
        shop = self.root_account("bank-b")
        self.over_limit = self.run_and_print(
            "pay", shop, "8000.00", "USD", *self.signing_options("alice")
        )
        for name, amount, extra_args in (
            ("let go", "8000.00", ()),
            ("refused", "3000.00", ()),
            ("lapsed", "2000.00", ("--valid-for", str(EXPIRY_S))),
        ):
            args = (
                "pay",
                shop,
                amount,
                "USD",
                "--allow-hold",
                *extra_args,
                *self.signing_options("alice"),
            )
            self.waiting[name] = self.run_and_print(*args)
        outcomes = {payment["outcome"] for payment in self.waiting.values()}
        passed = self.over_limit["outcome"] == "rejected" and outcomes == {"interim"}
        return self.stage.check(
            passed, "all three payments are held, and the payee has received nothing"
        )

    def review_payments(self) -> bool:
        self.stage.begin_chapter(
            "Review the held payments",
            "Reviewers see why each payment is held, when it expires, and Alice's usual activity.",
        )
        self.terminal.run("holds", "list", *BANK)
        release_digest, deny_digest = (
            self.waiting[name]["digest"] for name in ("let go", "refused")
        )
        first_code, _ = self.terminal.run(
            "holds", "release", release_digest, *self.signing_options("desk"), last=1
        )
        interim_outcome = self.state("let go")
        second_code, _ = self.terminal.run("holds", "release", release_digest, *BANK, last=1)
        deny_code, _ = self.terminal.run("holds", "deny", deny_digest, *BANK)
        self.facts |= {name: self.state(name) for name in ("let go", "refused")}
        passed = self.stage.check(
            first_code == 0 and interim_outcome == "interim", "one approval was not enough"
        )
        passed &= self.stage.check(
            second_code == 0 and self.facts["let go"] == "settled",
            "the second approval released the payment",
        )
        return (
            self.stage.check(
                deny_code == 0 and self.facts["refused"] == "rejected",
                "the second payment was denied",
            )
            and passed
        )

    def wait_for_expiry(self) -> bool:
        deadline_s = time.monotonic() + SECONDS_MAX
        while (outcome := self.state("lapsed")) == "interim" and time.monotonic() < deadline_s:
            time.sleep(0.5)
        self.facts["lapsed"] = outcome
        return self.stage.check(
            outcome == "expired",
            "the third payment expired without a decision, and its funds are available again",
        )

    def explain_rejection(self) -> bool:
        self.stage.begin_chapter(
            "Look up the reason and the remaining limit",
            "Alice checks her limits in her wallet, and opens the payment that exceeded them on her "
            "bank's web page.",
        )
        self.terminal.run("account", "limits", *self.signing_options("alice"))
        paragraphs = self.fetch_explanation(self.over_limit)
        for paragraph in paragraphs:
            self.stage.print_line(paragraph)
        shows_remaining = any("for the next payment" in paragraph for paragraph in paragraphs)
        return self.stage.check(
            shows_remaining, "the page shows the reason and how much she can still send"
        )

    # -- helpers --

    def state(self, name: str) -> str:
        """Return the current outcome of a held payment, according to its receipt."""
        payment = self.waiting[name]
        outcome: str = self.ask("receipt", "show", payment["account"], payment["id"], *BANK)[
            "outcome"
        ]
        return outcome

    def fetch_explanation(self, payment: Facts) -> list[str]:
        """Return the paragraphs of the explanation on a payment's web page."""
        browser = Browser(self.network, "bank-a")
        browser.wait_for_books()
        position = browser.get_json(f"/v1/payments/{payment['account']}/{payment['id']}")["place"]
        notice = re.search(
            r'<div class="notice.*?</div>', browser.get_page(f"/payments/{position}"), re.DOTALL
        )
        return extract_texts(notice[0], "p") if notice else []
