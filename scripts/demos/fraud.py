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

from demos.browser import Browser, texts
from demos.display import DemoConsole
from demos.network import DemoSetup, Terminal, money, run_demo
from localnet.backdated_network import (
    ASSET,
    PERSON,
    Customer,
    create_backdated_network,
    transfer,
    write_history,
)
from localnet.bulk_client import NodeClient, TransactionFactory, settle
from localnet.fraud_network import FRAUD, GOVERNOR, ScoredNetwork, by
from localnet.network import BOOKS, OBSERVER, LocalNetwork, ScriptError
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.services.fraud.synthetic.held_out_patterns import UNSEEN
from tallystick.services.fraud.synthetic.normal_activity import ordinary
from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    MINUTE_MS,
    PaymentAttempt,
    generate_town,
)

SEED = 2_000_000
"""A seed that is used neither for training nor for evaluation."""
DAYS, PEOPLE = 28, 300
DRIFT_PAYMENTS = 1_200
"""The number of unusual payments that are sent to cause drift."""
SECONDS_MAX = 120.0

RULE = f"""\
[[limit]]
asset = "{ASSET}"
tier = {PERSON}
people_decide = "50,000.00"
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


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the fraud demo. Return 0 if all checks passed."""
    if options.engine != "pbft":
        raise ScriptError("the fraud demo requires --engine pbft")
    story = FraudDemo(stage, options.keep)
    setting = DemoSetup(
        "detecting fraud that fixed rules miss",
        books=True,
        ready_s=SECONDS_MAX,
        found=story.found,
    )
    return run_demo(stage, options, setting, story.tell)


@dataclass
class FraudDemo:
    """The steps of the fraud demo and the state that they share."""

    stage: DemoConsole
    keep: bool
    facts: Facts = field(default_factory=dict)
    customers: dict[bytes, Customer] = field(default_factory=dict)

    def found(self, folder: Path) -> LocalNetwork:
        """Create the network and fill its ledger with four weeks of payments."""
        dice, begin_ms = Random(SEED), unix_ms() - DAYS * DAY_MS - MINUTE_MS
        self.town = generate_town(dice, "demo", PEOPLE, DAYS)
        days = (ordinary(dice, self.town, day, begin_ms + day * DAY_MS) for day in range(DAYS))
        moves = sorted((move for day in days for move in day), key=lambda move: move.time_ms)
        moves = [each for each in moves if each.time_ms < begin_ms + DAYS * DAY_MS and each.payer != each.payee]  # fmt: skip
        self.ring = sorted(UNSEEN["layered mules"](dice, self.town, 0), key=lambda move: move.time_ms)  # fmt: skip
        self.usual = [each for each in moves if each.payer not in self.town.limits][-5:]
        names = {name for each in (*moves, *self.ring) for name in (each.payer, each.payee)}
        create_backdated_network(folder, DAYS + 1)
        self.network = ScoredNetwork(folder, self.keep)
        self.network.ask_for_scores()
        self.stage.tell(f"history: {len(moves):,} payments by {len(names):,} customers in the last {DAYS} days")  # fmt: skip
        self.customers = write_history(self.network, self.town, names, moves)
        self.terminal, self.press = (
            Terminal(self.stage, folder),
            TransactionFactory.of(self.network),
        )
        return self.network

    def tell(self, stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
        """Run chapters 2 to 7. Return whether all checks passed, and the summary."""
        chapters = self.approve, self.start, self.mules, self.officer, self.drift, self.replay
        held = all(chapter() for chapter in chapters)
        stage.table(
            "Summary", [(LABELS.get(name, name), str(value)) for name, value in self.facts.items()]
        )
        nodes = [*network.members, OBSERVER]
        return held, self.facts | {"state_roots": network.wait_same_state(nodes)}

    def approve(self) -> bool:
        self.stage.chapter(
            "Train and approve a model",
            "Anna trains a model on two months of simulated payments from other towns. It is not "
            "used until a second person has reviewed its model card and approved it.",
        )
        (self.network.folder / "scores.toml").write_text(RULE.format(account=self.network.set_up_service()))  # fmt: skip
        code, said = self.terminal.run("fraud", "train", "--features", "2", *by("anna"))
        if code != 0:
            return self.stage.check(False, "the model could not be trained")
        self.facts["model"] = model = said.split(":")[0][:12]
        own, _ = self.terminal.run("fraud", "approve", model, *by("anna"))
        other, _ = self.terminal.run("fraud", "approve", model, *by("ben"))
        return self.stage.check(
            (own, other) == (1, 0), "Anna cannot approve her own model; Ben approved it"
        )

    def start(self) -> bool:
        self.stage.chapter(
            "Start the fraud service and set a threshold",
            "Payments that score 75 % or more are held for review, which affects one "
            "legitimate payment in a thousand. Payments without a score are allowed.",
        )
        self.stage.command("tallystick fraud run")
        self.network.start(FRAUD)
        code, _ = self.terminal.run("change", "scores.toml", "--yes", *GOVERNOR, last=1)
        self.network.wait_ready(FRAUD, SECONDS_MAX)
        self.network.wait_scored()
        ended = [self.pay(each).status for each in self.usual]
        self.terminal.run("fraud", "status")
        settled = code == 0 and set(ended) == {Status.SETTLED}
        return self.stage.check(settled, f"{len(ended)} ordinary payments settled immediately")

    def mules(self) -> bool:
        self.stage.chapter(
            "Detect a money mule ring",
            "Victims pay mules, who keep a fee and forward the rest. The model was not "
            "trained on this ring. Every payment is within the AML limits, and is sent "
            "even if the previous one was held.",
        )
        self.waits: list[tuple[Customer, Outcome]] = []
        for move in self.ring:
            outcome, payer = self.pay(move), self.customers[move.payer]
            said = "[yellow]held for review[/]" if outcome.status == Status.HELD else "settled"
            payee = self.customers[move.payee].account
            self.stage.tell(f"{payer.account.hex()[:6]} → {payee.hex()[:6]} {money(move.amount_minor):>10} {ASSET}  {said}")  # fmt: skip
            self.waits += [(payer, outcome)] * (outcome.status == Status.HELD)
        self.network.wait_scored()
        self.facts["payments of the ring"] = len(self.ring)
        self.facts["of them, waiting"] = len(self.waits)
        return self.stage.check(bool(self.waits), f"{len(self.waits)} of the ring's {len(self.ring)} payments were held for review")  # fmt: skip

    def officer(self) -> bool:
        payer, outcome = self.waits[0]
        self.stage.chapter(
            f"Review a held payment at {payer.bank}",
            "The compliance officer sees the reasons at "
            f"{self.network.endpoint(BOOKS)[0]}/compliance. The customer sees only that the "
            "payment is held.",
        )
        browser, link = Browser(self.network, payer.bank), f"/waiting/{outcome.digest.hex()}"

        def reasons() -> list[str]:
            rows = re.findall(r"<tr\b.*?</tr>", browser.page("/compliance"), re.DOTALL)
            return next((texts(row, "li") for row in rows if link in row), [])

        found = self.soon(reasons) or []
        for reason in found:
            self.stage.tell(f"• {reason}")
        self.facts["reasons on the page"] = len(found)
        code, _ = self.terminal.run("waiting", "deny", outcome.digest.hex(), "--as", payer.bank, last=1)  # fmt: skip
        return self.stage.check(bool(found) and code == 0, "the officer denied the payment; the next training run will use this decision")  # fmt: skip

    def drift(self) -> bool:
        self.stage.chapter(
            "Detect drift and roll back the model",
            f"A new savings scheme causes {DRIFT_PAYMENTS:,} large transfers between strangers. The "
            "model does not adapt automatically; it reports that the payments have drifted.",
        )
        dice, people = Random(SEED), [each.account for each in self.town.people if each.account in self.customers]  # fmt: skip
        moves = [replace(self.usual[0], payer=payer, payee=payee, amount_minor=dice.randint(1_000_00, 4_000_00)) for payer, payee in (dice.sample(people, 2) for _ in range(DRIFT_PAYMENTS))]  # fmt: skip
        for bank in self.network.members:
            own = [each for each in moves if self.customers[each.payer].bank == bank]
            self.send(bank, [transfer(self.press, self.customers, each) for each in own])
        self.network.wait_scored()
        drifts = self.soon(lambda: self.network.metrics(FRAUD)["tallystick_fraud_feature_drift"])
        code, _ = self.terminal.run("fraud", "status")
        held = self.stage.check(bool(drifts) and code == 1, "drift was detected, and the metric for the drift alert is raised")  # fmt: skip
        self.terminal.run("fraud", "rollback", *by("ben"))
        is_back = self.soon(lambda: not self.network.said("fraud", "status")["is_approved"])
        self.facts["features that drifted"] = int(drifts or 0)
        return (
            self.stage.check(bool(is_back), "the model was rolled back with one command") and held
        )

    def replay(self) -> bool:
        self.stage.chapter("Reproduce the scores", "Every payment in the ledger is scored again with the model that was active at the " "time.")  # fmt: skip
        for each in self.usual:
            self.pay(each)
        self.network.wait_scored()
        height = self.network.metrics(FRAUD)["tallystick_fraud_height"]
        self.soon(lambda: self.network.said("fraud", "status")["height"] >= height)
        code, said = self.terminal.run("fraud", "replay")
        self.facts["scores replayed"] = said.split()[0]
        return self.stage.check(code == 0, "the replayed scores match the live scores")

    # -- helpers --

    def pay(self, move: PaymentAttempt) -> Outcome:
        """Submit a payment that may be held to the payer's bank, whose node requests the fraud
        score.
        """
        payer, payee = self.customers[move.payer], self.customers[move.payee].account
        raw = self.press.payment(payer.signer, payer.account, payee, ASSET, move.amount_minor, token_bytes(32))  # fmt: skip
        return self.send(payer.bank, [raw])[0]

    def send(self, bank: str, raws: Sequence[bytes]) -> list[Outcome]:
        async def sent() -> list[Outcome]:
            async with NodeClient.to(self.network, bank, bank) as client:
                return await settle(client, raws)

        return asyncio.run(sent())

    @staticmethod
    def soon(look: Callable[[], Any]) -> Any:
        """Poll `look` until it returns a true value or `SECONDS_MAX` passes, and return its last
        result.
        """
        ends_s = time.monotonic() + SECONDS_MAX
        while not (found := look()) and time.monotonic() < ends_s:
            time.sleep(0.2)
        return found
