"""The `fraud` demo: a model is trained and approved, detects a money mule ring, explains its
scores, and is rolled back when the payments drift.

The ledger starts with four weeks of ordinary payments from a simulated town
(`localnet.backdated_network`). The ring's generator is not used in training, although similar
patterns are. In the demo the ring runs in seconds instead of a day.
docs/reference/fraud-model-evaluation.md reports how often such rings are detected.
"""

import argparse
import asyncio
import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from secrets import token_bytes
from typing import Any

from demos.browser import Browser, extract_texts
from demos.display import DemoConsole
from demos.network import DemoSetup, Terminal, format_money, run_demo
from localnet.backdated_network import (
    ASSET,
    PERSON_TIER,
    Customer,
    create_backdated_network,
    sign_transfer,
    write_history,
)
from localnet.bulk_client import NodeClient, TransactionFactory, submit_until_final
from localnet.fraud_network import FRAUD, GOVERNOR, ScoredNetwork, signer_args
from localnet.network import BOOKS, OBSERVER, LocalNetwork, ScriptError
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS, MINUTE_MS
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.services.fraud.synthetic.held_out_patterns import BLIND_PATTERNS
from tallystick.services.fraud.synthetic.normal_activity import generate_legitimate_day
from tallystick.services.fraud.synthetic.population import PaymentAttempt, generate_population

SEED = 2_000_000
"""A seed that is used neither for training nor for evaluation."""
DAYS, PEOPLE = 28, 300
DRIFT_PAYMENTS = 1_200
"""The number of unusual payments that are sent to cause drift."""
SECONDS_MAX = 120.0

RULE = f"""\
[[limit]]
asset = "{ASSET}"
tier = {PERSON_TIER}
review_limit = "50,000.00"
fraud_score = "75 %"
high_score = "wait"
no_score = "pass"

[[role]]
role = "score"
holder = "{{account}}"
"""

LABELS = {
    "payments of the ring": "payments in the ring",
    "of them, waiting": "held for review",
    "reasons on the page": "reasons shown to the officer",
}
"""Labels for the printed summary, where they differ from the keys of the `--json` output."""

Facts = dict[str, Any]


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the fraud demo. Return 0 if all checks passed."""
    if options.engine != "pbft":
        raise ScriptError("the fraud demo requires --engine pbft")
    demo = FraudDemo(console, options.keep)
    setup = DemoSetup(
        "detecting fraud that fixed rules miss",
        books=True,
        ready_timeout_s=SECONDS_MAX,
        found=demo.create_network,
    )
    return run_demo(console, options, setup, demo.tell)


@dataclass
class FraudDemo:
    """The steps of the fraud demo and the state that they share."""

    stage: DemoConsole
    keep: bool
    facts: Facts = field(default_factory=dict)
    customers: dict[bytes, Customer] = field(default_factory=dict)

    def create_network(self, folder: Path) -> LocalNetwork:
        """Create the network and fill its ledger with four weeks of payments."""
        rng = Random(SEED)
        start_ms = unix_ms() - DAYS * DAY_MS - MINUTE_MS
        self.town = generate_population(rng, "demo", PEOPLE, DAYS)
        days = (
            generate_legitimate_day(rng, self.town, day, start_ms + day * DAY_MS)
            for day in range(DAYS)
        )
        payments = sorted(
            (payment for day in days for payment in day), key=lambda payment: payment.time_ms
        )
        payments = [
            attempt
            for attempt in payments
            if attempt.time_ms < start_ms + DAYS * DAY_MS and attempt.payer != attempt.payee
        ]
        self.ring = sorted(
            BLIND_PATTERNS["layered mules"](rng, self.town, 0), key=lambda payment: payment.time_ms
        )
        self.usual = [attempt for attempt in payments if attempt.payer not in self.town.limits][-5:]
        accounts = {
            account
            for attempt in (*payments, *self.ring)
            for account in (attempt.payer, attempt.payee)
        }
        create_backdated_network(folder, DAYS + 1)
        self.network = ScoredNetwork(folder, self.keep)
        self.network.ask_for_scores()
        self.stage.print_line(
            f"history: {len(payments):,} payments by {len(accounts):,} customers in the last {DAYS} days"
        )
        self.customers = write_history(self.network, self.town, accounts, payments)
        self.terminal, self.factory = (
            Terminal(self.stage, folder),
            TransactionFactory.of(self.network),
        )
        return self.network

    def tell(self, stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
        """Run chapters 2 to 7. Return whether all checks passed, and the summary."""
        chapters = (
            self.train_and_approve_model,
            self.start_service,
            self.detect_mule_ring,
            self.officer,
            self.detect_drift,
            self.replay_scores,
        )
        passed = all(chapter() for chapter in chapters)
        stage.print_table(
            "Summary", [(LABELS.get(name, name), str(value)) for name, value in self.facts.items()]
        )
        nodes = [*network.members, OBSERVER]
        return passed, self.facts | {"state_roots": network.wait_for_same_state(nodes)}

    def train_and_approve_model(self) -> bool:
        self.stage.begin_chapter(
            "Train and approve a model",
            "Anna trains a model on two months of simulated payments from other towns. It is not "
            "used until a second person has reviewed its model card and approved it.",
        )
        (self.network.folder / "scores.toml").write_text(
            RULE.format(account=self.network.set_up_service())
        )
        code, output = self.terminal.run("fraud", "train", "--features", "2", *signer_args("anna"))
        if code != 0:
            return self.stage.check(False, "the model could not be trained")
        self.facts["model"] = model = output.split(":")[0][:12]
        self_approval_code, _ = self.terminal.run("fraud", "approve", model, *signer_args("anna"))
        peer_approval_code, _ = self.terminal.run("fraud", "approve", model, *signer_args("ben"))
        return self.stage.check(
            (self_approval_code, peer_approval_code) == (1, 0),
            "Anna cannot approve her own model; Ben approved it",
        )

    def start_service(self) -> bool:
        self.stage.begin_chapter(
            "Start the fraud service and set a threshold",
            "Payments that score 75 % or more are held for review, which affects one "
            "legitimate payment in a thousand. Payments without a score are allowed.",
        )
        self.stage.print_command("tallystick fraud run")
        self.network.start(FRAUD)
        code, _ = self.terminal.run("change", "scores.toml", "--yes", *GOVERNOR, last=1)
        self.network.wait_ready(FRAUD, SECONDS_MAX)
        self.network.wait_until_scored()
        statuses = [self.pay(payment).status for payment in self.usual]
        self.terminal.run("fraud", "status")
        settled = code == 0 and set(statuses) == {Status.SETTLED}
        return self.stage.check(settled, f"{len(statuses)} ordinary payments settled immediately")

    def detect_mule_ring(self) -> bool:
        self.stage.begin_chapter(
            "Detect a money mule ring",
            "Victims pay mules, who keep a fee and forward the rest. The model was not "
            "trained on this ring. Every payment is within the AML limits, and is sent "
            "even if the previous one was held.",
        )
        self.waits: list[tuple[Customer, Outcome]] = []
        for payment in self.ring:
            outcome = self.pay(payment)
            payer = self.customers[payment.payer]
            label = "[yellow]held for review[/]" if outcome.status == Status.HELD else "settled"
            payee = self.customers[payment.payee].account
            self.stage.print_line(
                f"{payer.account.hex()[:6]} → {payee.hex()[:6]} {format_money(payment.amount_minor):>10} {ASSET}  {label}"
            )
            self.waits += [(payer, outcome)] * (outcome.status == Status.HELD)
        self.network.wait_until_scored()
        self.facts["payments of the ring"] = len(self.ring)
        self.facts["of them, waiting"] = len(self.waits)
        return self.stage.check(
            bool(self.waits),
            f"{len(self.waits)} of the ring's {len(self.ring)} payments were held for review",
        )

    def officer(self) -> bool:
        payer, outcome = self.waits[0]
        self.stage.begin_chapter(
            f"Review a held payment at {payer.bank}",
            "The compliance officer sees the reasons at "
            f"{self.network.get_endpoint(BOOKS)[0]}/compliance. The customer sees only that the "
            "payment is held.",
        )
        browser = Browser(self.network, payer.bank)
        link = f"/waiting/{outcome.digest.hex()}"

        def read_reasons() -> list[str]:
            rows = re.findall(r"<tr\b.*?</tr>", browser.get_page("/compliance"), re.DOTALL)
            return next((extract_texts(row, "li") for row in rows if link in row), [])

        shown_reasons = self.poll_until(read_reasons) or []
        for reason in shown_reasons:
            self.stage.print_line(f"• {reason}")
        self.facts["reasons on the page"] = len(shown_reasons)
        code, _ = self.terminal.run(
            "holds", "deny", outcome.digest.hex(), "--as", payer.bank, last=1
        )
        return self.stage.check(
            bool(shown_reasons) and code == 0,
            "the officer denied the payment; the next training run will use this decision",
        )

    def detect_drift(self) -> bool:
        self.stage.begin_chapter(
            "Detect drift and roll back the model",
            f"A new savings scheme causes {DRIFT_PAYMENTS:,} large transfers between strangers. The "
            "model does not adapt automatically; it reports that the payments have drifted.",
        )
        rng = Random(SEED)
        accounts = [
            person.account for person in self.town.people if person.account in self.customers
        ]
        payments = [
            replace(
                self.usual[0],
                payer=payer,
                payee=payee,
                amount_minor=rng.randint(1_000_00, 4_000_00),
            )
            for payer, payee in (rng.sample(accounts, 2) for _ in range(DRIFT_PAYMENTS))
        ]
        for bank in self.network.members:
            bank_payments = [
                payment for payment in payments if self.customers[payment.payer].bank == bank
            ]
            self.send(
                bank,
                [sign_transfer(self.factory, self.customers, payment) for payment in bank_payments],
            )
        self.network.wait_until_scored()
        drift_count = self.poll_until(
            lambda: self.network.fetch_metrics(FRAUD)["tallystick_fraud_feature_drift"]
        )
        code, _ = self.terminal.run("fraud", "status")
        passed = self.stage.check(
            bool(drift_count) and code == 1,
            "drift was detected, and the metric for the drift alert is raised",
        )
        self.terminal.run("fraud", "rollback", *signer_args("ben"))
        is_rolled_back = self.poll_until(
            lambda: not self.network.run_json_command("fraud", "status")["is_approved"]
        )
        self.facts["features that drifted"] = int(drift_count or 0)
        return (
            self.stage.check(bool(is_rolled_back), "the model was rolled back with one command")
            and passed
        )

    def replay_scores(self) -> bool:
        self.stage.begin_chapter(
            "Reproduce the scores",
            "Every payment in the ledger is scored again with the model that was active at the "
            "time.",
        )
        for payment in self.usual:
            self.pay(payment)
        self.network.wait_until_scored()
        height = self.network.fetch_metrics(FRAUD)["tallystick_fraud_height"]
        self.poll_until(
            lambda: self.network.run_json_command("fraud", "status")["height"] >= height
        )
        code, output = self.terminal.run("fraud", "replay")
        self.facts["scores replayed"] = output.split()[0]
        return self.stage.check(code == 0, "the replayed scores match the live scores")

    # -- helpers --

    def pay(self, payment: PaymentAttempt) -> Outcome:
        """Submit a payment that may be held to the payer's bank, whose node requests the fraud
        score.
        """
        payer, payee = self.customers[payment.payer], self.customers[payment.payee].account
        raw = self.factory.payment(
            payer.signer, payer.account, payee, ASSET, payment.amount_minor, token_bytes(32)
        )
        return self.send(payer.bank, [raw])[0]

    def send(self, bank: str, raws: Sequence[bytes]) -> list[Outcome]:
        async def submit_and_wait() -> list[Outcome]:
            async with NodeClient.for_node(self.network, bank, bank) as client:
                return await submit_until_final(client, raws)

        return asyncio.run(submit_and_wait())

    @staticmethod
    def poll_until(probe: Callable[[], Any]) -> Any:
        """Poll `probe` until it returns a true value or `SECONDS_MAX` passes, and return its last
        result.
        """
        deadline_s = time.monotonic() + SECONDS_MAX
        while not (result := probe()) and time.monotonic() < deadline_s:
            time.sleep(0.2)
        return result
