"""The `fraud` demo: bank-a's financial crime team monitors a month of payments, detects a money
mule ring with a model, screens names and works on cases.

The ledger starts with a generated month (`demos.fraud_month`). The ring's generator is not used in
training, although similar patterns are. In the demo the ring runs in seconds instead of a day.
docs/reference/fraud-model-evaluation.md reports how often such rings are detected. Every name is
invented.
"""

import asyncio
import re
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from demos.browser import Browser, extract_texts
from demos.fraud_files import write_bank_files
from demos.fraud_month import LEDGER_DAYS, NAMES, PATTERNS, SEED, generate_month
from demos.network import Demo, format_money
from demos.terminal import ANY_EXIT, PASSWORD
from localnet.backdated_network import (
    ASSET,
    BlockWriter,
    create_backdated_network,
    sign_transfer,
    write_history,
)
from localnet.bulk_client import NodeClient, TransactionFactory, submit_until_final
from localnet.errors import ScriptError
from localnet.fraud_network import FRAUD, ScoredNetwork
from localnet.network import BOOKS
from localnet.waiting import wait_until
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.services.compliance.alerts import alert_id
from tallystick.services.database.cursor import parse_position
from tallystick.services.fraud.monitoring.monitor import derive_rule_alert_key
from tallystick.services.fraud.synthetic.population import PaymentAttempt

BANK: Final = "bank-a"
ANNA, BEN = (f"--as {name} --keystore {name}.json {PASSWORD}" for name in ("anna", "ben"))
DRIFT_PAYMENTS: Final = 1_200
"""The number of unusual payments that are sent to cause drift."""


class FraudDemo(Demo):
    """Anna and Ben are officers of bank-a, whose fraud service assesses its customers' payments."""

    headline = "investigators monitor a month, detect money mules and work on cases"
    network: ScoredNetwork

    def create_network(self) -> ScoredNetwork:
        """Create the network at the latest protocol level, with the month in its ledger."""
        if self.options.engine != "pbft":
            raise ScriptError("the fraud demo requires --engine pbft")
        month = self.month = generate_month(unix_ms())
        create_backdated_network(self.folder, LEDGER_DAYS)
        network = ScoredNetwork(self.folder)
        network.ask_for_scores()
        upgrades = [BlockWriter.upgrade_to_latest]

        def upgrade_once(blocks: BlockWriter, _: object) -> None:
            if upgrades:
                upgrades.pop()(blocks)

        self.console.print_line(f"history: {len(month.payments):,} payments in the last month")
        ring_payers = {payment.payer for payment in month.ring}
        self.customers = write_history(
            network, month.town, month.accounts, month.payments, upgrade_once, ring_payers
        )
        return network

    def upgrade_new_network(self) -> None:
        """Do nothing, because the history contains the upgrades."""

    def run_chapters(self) -> None:
        self.factory = TransactionFactory.of(self.network)
        ids = {name: customer.account.hex() for name, customer in self.customers.items()}
        self.accounts = write_bank_files(self.terminal, self.network, self.month, ids)
        self.approve_model_and_rules()
        self.monitor_month()
        self.detect_mule_ring()
        self.hold_large_payment()
        self.block_listed_payee()
        self.clear_namesake()
        self.detect_drift()
        self.simulate_outage()

    def approve_model_and_rules(self) -> None:
        self.console.begin_chapter(
            "Approve a model and monitoring rules",
            "Anna trains a model on simulated payments from other towns. She also proposes the "
            "five starter rules, with the first changed to hold payments. Ben must approve both.",
        )
        run, size = self.terminal.run, " --populations 1" if self.options.quick else ""
        model = self.summary["model"] = run(f"fraud train --features 2{size} {ANNA}")[:12]
        run(f"fraud approve {model} {ANNA}", exit_codes=(1,))
        self.console.print_success("Anna cannot approve her own model")
        run(f"fraud approve {model} {BEN}")
        bank_id, rules = self.network.bank_ids[BANK], self.folder / "rules.toml"
        run(f"fraud rules init rules.toml --bank {bank_id} --asset {ASSET} --legal-threshold 10000")
        rules.write_text(rules.read_text().replace('action = "alert"', 'action = "hold" ', 1))
        proposal = re.findall("[0-9a-f]{12}", run(f"fraud rules propose rules.toml {ANNA}"))[0]
        run(f"fraud rules activate {proposal} {BEN}", last=8)
        run(f"payees import payees.csv --as {BANK}")
        run(f"fraud screening import opensanctions list.csv --name eu --bank {BANK}")
        self.console.print_command("tallystick fraud run")
        self.network.start(FRAUD)
        run(f"change scores.toml --yes --as {BANK}", last=3)
        self.terminal.execute(f"holds set-reviewers {self.accounts['ben']} --as {BANK}")
        self.terminal.execute(f"controls stop-debits {self.accounts['blocked']} --as {BANK}")
        self.network.wait_ready(FRAUD)
        self.network.wait_until_scored()
        self.officer = Browser(self.network, "anna")

    def monitor_month(self) -> None:
        self.console.begin_chapter(
            "Monitor the month", "Five patterns are planted in ordinary payments."
        )
        for pattern in PATTERNS:
            number, _ = self.wait_for_alert(pattern, partial(is_from_rule, pattern))
            self.console.print_line(f"case {number:<3} {NAMES[pattern]:18} {pattern}")
        count = sum(len(self.list_cases(pattern)) == 1 for pattern in PATTERNS)
        self.expect(count, len(PATTERNS), "each pattern has one case", "patterns with one case")
        numbers = [case["number"] for case in self.officer.get_json("/v1/cases?limit=200")["cases"]]
        alerts = sum(bool(alert["payment"]) for n in numbers for alert in self.list_alerts(n))
        payments = sum(
            BANK in (self.customers[payment.payer].bank, self.customers[payment.payee].bank)
            for payment in self.month.payments
        )
        self.summary |= {"alerts": alerts, "payments": payments}
        claim = f"at most 1 % of the bank's payments raised an alert: {alerts} of {payments:,}"
        self.check(alerts * 100 <= payments, claim)

    def detect_mule_ring(self) -> None:
        self.console.begin_chapter(
            "Detect a money mule ring",
            "Payments that score 75 % or more are held. Victims pay mules, who keep a fee and "
            "forward the rest. The model was not trained on this ring. Every payment is within "
            "the AML limits, and is sent even if the previous one was held.",
        )
        usual = [payment for payment in self.month.payments if self.is_screened(payment)][-5:]
        statuses = {Status(self.submit([payment])[0].status) for payment in usual}
        self.expect(statuses, {Status.SETTLED}, "five ordinary payments settle immediately")
        held = []
        for payment in self.month.ring:
            (outcome,) = self.submit([payment])
            payer, payee = (
                self.customers[name].account.hex()[:6] for name in (payment.payer, payment.payee)
            )
            amount, status = format_money(payment.amount_minor), Status(outcome.status).name.lower()
            self.console.print_line(f"{payer} → {payee} {amount:>10} {ASSET}  {status}")
            if outcome.status == Status.HELD:
                held.append(outcome.digest.hex())
        count = len(self.month.ring)
        self.summary |= {"payments of the ring": count, "of them, waiting": len(held)}
        self.check(held, f"{len(held)} of the ring's {count} payments were held for review")

        def read_reasons() -> list[str]:
            rows = re.findall(r"<tr\b.*?</tr>", self.officer.get_page("/compliance"), re.DOTALL)
            return next(
                (extract_texts(row, "li") for row in rows if f"/waiting/{held[0]}" in row), []
            )

        reasons = wait_until(read_reasons, "the officer's page shows no reasons")
        self.summary["reasons on the page"] = len(reasons)
        self.console.print_line(
            f"{self.network.get_endpoint(BOOKS)[0]}/compliance explains the first:"
        )
        for reason in reasons:
            self.console.print_line(f"• {reason}")
        self.terminal.run(f"holds deny {held[0]} --as {BANK}", first=1)

    def hold_large_payment(self) -> None:
        self.console.begin_chapter(
            "Hold a payment by rule",
            "The bank now acts on screening and its monitoring rules instead of the score. One "
            "rule holds a large payment to a new payee.",
        )
        self.terminal.run(f"change screening.toml --yes --as {BANK}", last=3)
        self.network.wait_until_scored()
        shops = self.month.town.shops
        self.expect(self.pay("payer", shops[0], 31_50), "settled", "a small payment settles")
        self.expect(
            self.pay("payer", shops[1], 3_000_00), "held", "a large one is held", "large payment"
        )

    def block_listed_payee(self) -> None:
        self.console.begin_chapter(
            "Block a listed payee",
            "Anna confirms the hit, which ends the payment and blocks its amount. The bank seizes "
            "the amount with Ben's endorsement, and exports the case.",
        )
        status = self.pay("payer", self.month.parts["listed"], 750_00)
        self.expect(status, "held", "the payment is held", "listed payee")
        case = self.decide_hit("payer", "confirm_hit", "The date of birth matches the entry.")
        run, ben, blocked = self.terminal.run, self.accounts["ben"], self.accounts["blocked"]
        listing = f"fraud screening payments --bank {BANK}"
        (payment,) = wait_until(
            lambda: self.terminal.query(listing)["payments"], "nothing was blocked"
        )
        seize = payment["command"].removeprefix("tallystick ")
        seize = seize.replace("BLOCKED_ACCOUNT", blocked).replace("REVIEWER", ben)
        run(f"{seize} --as {BANK}", last=2, exit_codes=ANY_EXIT)
        reviewer = f"--keystore ben.json {PASSWORD} --account {ben} --token-file tokens/{BANK}.jwt"
        run(f"approval endorse seizure.json {reviewer}", first=1)
        run(f"approval sign seizure.json --as {BANK}", last=1)
        run(f"approval send seizure.json --as {BANK}", last=2)
        self.expect(self.fetch_funds(blocked), (750_00, 0), "750.00 USD is in the blocked account")
        (self.folder / "case.zip").write_bytes(self.officer.download(f"/cases/{case}/export"))
        run("cases verify case.zip --genesis genesis.json")
        self.console.print_success("the case's export verifies offline, including the seizure")

    def clear_namesake(self) -> None:
        self.console.begin_chapter(
            "Clear a namesake",
            f"{NAMES['namesake']} only resembles the listed person. Anna clears the hit.",
        )
        account = self.customers[self.month.parts["namesake"]].account.hex()
        balance_minor, reserved_minor = self.fetch_funds(account)
        self.expect(self.pay("namesake", self.month.town.shops[0], 42_00), "held", "it is held")
        self.decide_hit("namesake", "clear_hit", "Born in 1994, not 1961.")
        expected = balance_minor - 42_00, reserved_minor
        wait_until(lambda: self.fetch_funds(account) == expected, "the payment did not settle")
        self.summary["cleared namesake"] = "settled"
        self.console.print_success("the held payment settles without being sent again")

    def detect_drift(self) -> None:
        self.console.begin_chapter(
            "Detect drift and roll back the model",
            f"A new savings scheme causes {DRIFT_PAYMENTS:,} large transfers between strangers. "
            "The model does not adapt automatically; it reports that the payments have drifted.",
        )
        rng, network = Random(SEED), self.network
        people = [
            person.account for person in self.month.town.people if person.account in self.customers
        ]
        for bank in network.members[1:]:
            payers = [name for name in people if self.customers[name].bank == bank]
            payees = [name for name in people if name not in payers]
            pairs = [(rng.choice(payers), rng.choice(payees)) for _ in range(DRIFT_PAYMENTS // 3)]
            self.submit(
                [PaymentAttempt(0, *pair, rng.randint(1_000_00, 4_000_00)) for pair in pairs]
            )
        network.wait_until_scored()
        count = wait_until(
            lambda: network.fetch_metrics(FRAUD)["tallystick_fraud_feature_drift"],
            "the metric for the drift alert stays at zero",
        )
        self.summary["features that drifted"] = int(count)
        self.terminal.run("fraud status", exit_codes=(1,))
        self.terminal.run(f"fraud rollback {BEN}")
        wait_until(lambda: not self.fetch_status()["is_approved"], "the model is still active")
        self.console.print_success("drift was detected, and one command rolled the model back")
        self.pay("structuring", self.month.town.shops[0], 12_00)
        network.wait_until_scored()
        height = network.fetch_metrics(FRAUD)["tallystick_fraud_height"]
        wait_until(lambda: self.fetch_status()["height"] >= height, "the scores were not saved")
        self.summary["scores replayed"] = self.terminal.run("fraud replay").split()[0]
        self.console.print_success("each payment gets its live score again, from that time's model")

    def simulate_outage(self) -> None:
        self.console.begin_chapter(
            "Stop the fraud service",
            "A screened payment waits for the service, here for 2 seconds instead of 60, and is then "
            "held. Other tiers and banks continue.",
        )
        self.network.kill(FRAUD)
        shop = self.month.town.shops[0]
        statuses = ", ".join(
            self.pay(role, shop, 12_00) for role in ("namesake", "structuring", "listed")
        )
        claim = "only the payment that needs screening is held"
        self.expect(statuses, "held, settled, settled", claim, "without the service")
        if self.options.keep:
            self.network.start(FRAUD)

    def is_screened(self, payment: PaymentAttempt) -> bool:
        """Return whether the payer is in the tier of bank-a to which the bank's rules apply."""
        return (
            self.customers[payment.payer].bank == BANK
            and payment.payer not in self.month.town.limits
        )

    def submit(self, payments: Sequence[PaymentAttempt]) -> list[Outcome]:
        """Submit payments that may be held to the node of their payers' bank."""
        bank = self.customers[payments[0].payer].bank
        bodies = [
            sign_transfer(self.factory, self.customers, payment, True) for payment in payments
        ]

        async def submit_and_wait() -> list[Outcome]:
            async with NodeClient.for_node(self.network, bank, bank) as client:
                return await submit_until_final(client, bodies)

        return asyncio.run(submit_and_wait())

    def pay(self, role: str, payee: bytes, amount_minor: int) -> str:
        """Pay as the customer who plays a part, and return the payment's status."""
        (outcome,) = self.submit([PaymentAttempt(0, self.month.parts[role], payee, amount_minor)])
        status = Status(outcome.status).name.lower()
        self.console.print_line(
            f"{NAMES[role]} pays {format_money(amount_minor)} {ASSET}: {status}"
        )
        return status

    def fetch_status(self) -> dict[str, Any]:
        return self.terminal.query("fraud status", ANY_EXIT)

    def fetch_funds(self, account: str) -> tuple[int, int]:
        """Return an account's balance and its reserved funds, in cents."""
        self.officer.wait_for_books()
        (balance,) = self.officer.get_json(f"/v1/accounts/{account}/balances")["balances"]
        return int(balance["balance_minor"]), int(balance.get("reserved_minor") or 0)

    def list_cases(self, role: str) -> list[int]:
        """Return the numbers of the open cases of the customer who plays a part."""
        account = self.customers[self.month.parts[role]].account.hex()
        return [
            case["number"]
            for case in self.officer.get_json(f"/v1/cases?account={account}")["cases"]
        ]

    def list_alerts(self, case: int) -> list[dict[str, Any]]:
        return list(self.officer.get_json(f"/v1/cases/{case}")["alerts"])

    def wait_for_alert(self, role: str, matches: Callable[[Any], object]) -> tuple[int, str]:
        """Wait until a customer's case has a matching alert. Return the case and the alert's id."""

        def find_alerts() -> list[tuple[int, str]]:
            cases = self.list_cases(role)
            return [
                (case, alert["id"])
                for case in cases
                for alert in self.list_alerts(case)
                if matches(alert)
            ]

        return wait_until(find_alerts, f"{NAMES[role]} has no case with the expected alert")[-1]

    def decide_hit(self, role: str, action: str, reason: str) -> int:
        """Decide the sanctions hit on a customer's payment, and return its case."""
        self.officer.wait_for_books()
        case, hit = self.wait_for_alert(
            role, lambda alert: alert["source"] == "sanctions" and alert["payment"]
        )
        path = f"/cases/{case}"
        self.console.print_line(f"{self.network.get_endpoint(BOOKS)[0]}{path}: {reason}")
        self.officer.send(path, path, action=action, alert=hit, text=reason)
        return case


def is_from_rule(rule_name: str, alert: dict[str, Any]) -> bool:
    """Return whether an alert has the id that this rule gives to an alert about its payment."""
    if alert["source"] != "rule" or not (payment := alert["payment"]):
        return False
    bank = payment["payer" if alert["side"] == "outgoing" else "payee"]["participant"]
    key = derive_rule_alert_key(bank, parse_position(payment["place"]).position, 0, rule_name)
    return bool(alert["id"] == alert_id(key))
