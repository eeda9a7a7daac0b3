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

from demos.browser import Browser, texts
from demos.customers import BANK, GOVERNOR, CustomerDemo, Facts
from demos.display import DemoConsole
from demos.network import DemoSetup, run_demo
from localnet.load import Load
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
people_decide = "50,000.00"
"""

LABELS = {"let go": "released", "refused": "denied", "lapsed": "not reviewed"}
"""Labels for the printed summary, where they differ from the keys of the `--json` output."""


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the held payments demo. Return 0 if all checks passed."""
    setting = DemoSetup(
        "holding payments for manual review",
        books=True,
        window_s=WINDOW_S,
        ready_s=150,
    )
    return run_demo(stage, options, setting, tell)


def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 5. Return whether all checks passed, and the summary."""
    story = HeldPaymentsDemo(stage, network)
    with Load(network) as load:
        held = story.enable_review() and story.open_accounts()
    held = held and story.wait() and story.decide() and story.expire() and story.explain()
    facts = story.facts | {"payments": load.settled}
    nodes = [name for name in network.running if name != BOOKS]
    facts["state_roots"] = network.wait_same_state(nodes)
    stage.table(
        "Outcomes", [(LABELS.get(name, name), str(end)) for name, end in story.facts.items()]
    )
    return held, facts


@dataclass
class HeldPaymentsDemo(CustomerDemo):
    """The steps of the held payments demo at bank-a, and the state that they share."""

    waiting: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The identifiers of each held payment, keyed by its intended outcome."""
    over_limit: Facts = field(default_factory=dict)
    """The identifiers of the payment that was rejected because it could not wait."""

    def enable_review(self) -> bool:
        self.stage.chapter(
            "Enable held payments",
            "While four banks send payments, the central bank sets the maximum amount that "
            "reviewers may approve.",
        )
        (self.network.folder / "people.toml").write_text(LIMITS)
        changed, _ = self.terminal.run("change", "people.toml", "--yes", *GOVERNOR, last=4)
        return self.stage.check(changed == 0, "payments of up to 50,000.00 USD can be held")

    def open_accounts(self) -> bool:
        """Open accounts for Alice and the compliance desk, and appoint the desk as a reviewer
        alongside the bank.
        """
        for name in ("alice", "desk"):
            self.open_account(name)
        self.json("issue", self.accounts["alice"], "100000.00", "USD", *GOVERNOR)
        named = self.json(
            "waiting", "appoint", self.accounts["desk"], "--two-above", "USD=5000.00", *BANK
        )
        return self.stage.check(
            named["outcome"] == "settled", "payments above 5,000.00 USD require dual approval"
        )

    def wait(self) -> bool:
        self.stage.chapter(
            "Send three payments above Alice's limit",
            "Without --may-wait, such a payment is rejected. With it, the funds are reserved "
            "and the payment is held for review.",
        )
        shop = self.root("bank-b")
        self.over_limit = self.json("pay", shop, "8000.00", "USD", *self.by("alice"))
        for name, amount, more in (
            ("let go", "8000.00", ()),
            ("refused", "3000.00", ()),
            ("lapsed", "2000.00", ("--valid-for", str(EXPIRY_S))),
        ):
            words = ("pay", shop, amount, "USD", "--may-wait", *more, *self.by("alice"))
            self.waiting[name] = self.json(*words)
        states = {each["outcome"] for each in self.waiting.values()}
        held = self.over_limit["outcome"] == "rejected" and states == {"interim"}
        return self.stage.check(
            held, "all three payments are held, and the payee has received nothing"
        )

    def decide(self) -> bool:
        self.stage.chapter(
            "Review the held payments",
            "Reviewers see why each payment is held, when it expires, and Alice's usual activity.",
        )
        self.terminal.run("waiting", "list", *BANK)
        two, one = (self.waiting[name]["digest"] for name in ("let go", "refused"))
        first, _ = self.terminal.run("waiting", "release", two, *self.by("desk"), last=1)
        still = self.state("let go")
        second, _ = self.terminal.run("waiting", "release", two, *BANK, last=1)
        denied, _ = self.terminal.run("waiting", "deny", one, *BANK)
        self.facts |= {name: self.state(name) for name in ("let go", "refused")}
        held = self.stage.check(first == 0 and still == "interim", "one approval was not enough")
        held &= self.stage.check(second == 0 and self.facts["let go"] == "settled", "the second approval released the payment")  # fmt: skip
        return self.stage.check(denied == 0 and self.facts["refused"] == "rejected", "the second payment was denied") and held  # fmt: skip

    def expire(self) -> bool:
        ends_s = time.monotonic() + SECONDS_MAX
        while (state := self.state("lapsed")) == "interim" and time.monotonic() < ends_s:
            time.sleep(0.5)
        self.facts["lapsed"] = state
        return self.stage.check(state == "expired", "the third payment expired without a decision, and its funds are available again")  # fmt: skip

    def explain(self) -> bool:
        self.stage.chapter(
            "Look up the reason and the remaining limit",
            "Alice checks her limits in her wallet, and opens the payment that exceeded them on her "
            "bank's web page.",
        )
        self.terminal.run("account", "limits", *self.by("alice"))
        said = self.page(self.over_limit)
        for sentence in said:
            self.stage.tell(sentence)
        told = any("for the next payment" in sentence for sentence in said)
        return self.stage.check(told, "the page shows the reason and how much she can still send")

    # -- helpers --

    def state(self, name: str) -> str:
        """Return the current outcome of a held payment, according to its receipt."""
        names = self.waiting[name]
        outcome: str = self.ask("receipt", "show", names["account"], names["id"], *BANK)["outcome"]
        return outcome

    def page(self, payment: Facts) -> list[str]:
        """Return the paragraphs of the explanation on a payment's web page."""
        browser = Browser(self.network, "bank-a")
        browser.wait_for_books()
        place = browser.document(f"/v1/payments/{payment['account']}/{payment['id']}")["place"]
        found = re.search(
            r'<div class="notice.*?</div>', browser.page(f"/payments/{place}"), re.DOTALL
        )
        return texts(found[0], "p") if found else []
