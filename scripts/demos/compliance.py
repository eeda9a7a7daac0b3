"""The `compliance` demo: a bank monitors a month of payments, screens names and works on cases.

The ledger starts with a generated month (`demos.compliance_month`). Every name is invented.
"""

import argparse
import asyncio
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from secrets import token_bytes
from typing import Any

from demos.browser import Browser
from demos.compliance_month import LEDGER_DAYS, NAMES, PATTERNS, generate_month, is_at_first_bank
from demos.customers import BANK, CustomerDemo, Facts
from demos.display import DemoConsole
from demos.network import DemoSetup, money, run_demo
from localnet.backdated_network import ASSET, BlockWriter, create_backdated_network, write_history
from localnet.bulk_client import NodeClient, TransactionFactory, keystore_signer, settle
from localnet.fraud_network import FRAUD, ScoredNetwork
from localnet.network import BOOKS, OBSERVER, LocalNetwork, ScriptError, wait_until
from tallystick.common.clock import unix_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.bounds import ASSESSMENT_WAIT_MS_MAX
from tallystick.network.wire.errors import present
from tallystick.network.wire.reason_codes import reason_of

SECONDS_MAX = 150.0
OWN = ("--bank", "bank-a")
LIST = """\
id,schema,name,aliases,birth_date,countries,addresses,identifiers,sanctions,dataset
NK-1,Person,"VARNIK, Oskel Yurievich",Oskel Varnik,1961-04-09,,,,,Example list
NK-2,Company,Drovenhal Shipping,,,,,,,Example list
"""
POLICY = """\
[[bank_role]]
role = "attester"
holder = "{attester}"

[[bank_rule]]
asset = "USD"
tier = 1
measure = "screening"
action = "reject"
if_missing = "hold"
wait = "{wait_ms} ms"

[[bank_rule]]
asset = "USD"
tier = 1
measure = "monitoring"
action = "hold"
if_missing = "allow"
"""
SERVICE = """\
books = "books/books.toml"
account = "{attester}"
keystore = "attester.json"
password_file = "attester.password"
listen = "127.0.0.1:{port}"
customers = "customers.csv"

[[monitoring]]
bank = {bank}

[monitoring.officers]
anna = "{anna}"
ben = "{ben}"
"""


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the compliance demo. Return 0 if all checks passed."""
    if options.engine != "pbft":
        raise ScriptError("the compliance demo requires --engine pbft")
    demo = ComplianceDemo(stage, options.keep)
    headline = "monitoring, sanctions screening and cases"
    setup = DemoSetup(headline, books=True, ready_s=SECONDS_MAX, found=demo.create_network)
    return run_demo(stage, options, setup, demo.tell)


class ComplianceDemo:
    """The steps of the compliance demo, in which Anna and Ben are officers of bank-a."""

    def __init__(self, stage: DemoConsole, keep: bool) -> None:
        self.stage, self.keep = stage, keep
        self.facts: Facts = {}
        self.month = generate_month(unix_ms())

    def create_network(self, folder: Path) -> LocalNetwork:
        """Create the network at the latest protocol level, with the month in its ledger."""
        create_backdated_network(folder, LEDGER_DAYS)
        self.network, month = ScoredNetwork(folder, self.keep), self.month
        self.network.ask_for_scores()
        levels = iter(range(2, NEWEST + 1))
        governor = keystore_signer(self.network, "central-bank")

        def upgrade(blocks: BlockWriter, _: object) -> None:
            for level in levels:
                blocks.upgrade(level, governor)

        self.stage.tell(f"history: {len(month.payments):,} payments in the last month")
        self.customers = write_history(
            self.network, month.town, month.accounts, month.payments, upgrade
        )
        self.cli = CustomerDemo(self.stage, self.network)
        self.factory = TransactionFactory.of(self.network)
        return self.network

    def tell(self, stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
        """Run chapters 2 to 8. Return whether all checks passed, and the summary."""
        chapters = self.set_up, self.monitor, self.hold, self.block, self.clear, self.export
        passed = all(chapter() for chapter in (*chapters, self.outage))
        stage.table("Summary", [(name, str(value)) for name, value in self.facts.items()])
        roots = network.wait_same_state([*network.members, OBSERVER])
        return passed, self.facts | {"state_roots": roots}

    def set_up(self) -> bool:
        self.stage.chapter(
            "Set up screening and monitoring",
            "The bank imports a sanctions list. Anna proposes the five starter rules, with the "
            "first changed to hold payments, and Ben activates them.",
        )
        cli, folder, bank = self.cli, self.network.folder, self.factory.participants["bank-a"]
        self._write_files(bank)
        self.run("payees", "import", "payees.csv", *BANK)
        self.run("fraud", "screening", "import", "opensanctions", "list.csv", "--name", "eu", *OWN)
        scale = "--asset", ASSET, "--legal-threshold", "10000"
        self.run("fraud", "rules", "init", "rules.toml", "--bank", str(bank), *scale)
        rules = folder / "rules.toml"
        rules.write_text(rules.read_text().replace('action = "alert"', 'action = "hold" ', 1))
        proposed = self.run("fraud", "rules", "propose", "rules.toml", *self._as("anna"))
        self.run(
            "fraud",
            "rules",
            "activate",
            re.findall("[0-9a-f]{12}", proposed)[0],
            *self._as("ben"),
            last=8,
        )
        self.stage.command("tallystick fraud run")
        self.network.start(FRAUD)
        self.run("change", "policy.toml", "--yes", *BANK, last=5)
        cli.ask("waiting", "appoint", cli.accounts["ben"], *BANK)
        cli.ask("controls", "stop-debits", cli.accounts["blocked"], *BANK)
        self.network.wait_ready(FRAUD, SECONDS_MAX)
        self.network.wait_scored()
        self.officer = Browser(self.network, "anna")
        return self.stage.check(True, "the fraud service has processed the month")

    def monitor(self) -> bool:
        self.stage.chapter("Monitor the month", "Five patterns are planted in ordinary payments.")
        found = 0
        for pattern in PATTERNS:
            case = self.case_of(pattern, lambda alert, rule=pattern: alert["title"] == rule)
            self.stage.tell(f"case {case['number']:<3} {NAMES[pattern]:18} {pattern}")
            found += len(self.cases(pattern)) == 1
        cases = self.officer.document("/v1/cases?limit=200")["cases"]
        files = (self.officer.document(f"/v1/cases/{each['number']}") for each in cases)
        alerts = sum(each["payment"] is not None for file in files for each in file["alerts"])
        payments = sum(
            is_at_first_bank(each.payer) or is_at_first_bank(each.payee)
            for each in self.month.payments
        )
        self.facts |= {"patterns with one case": found, "alerts": alerts, "payments": payments}
        return self.stage.check(
            found == len(PATTERNS) and alerts * 100 <= payments,
            f"{found} patterns have one case each; rules and model raised {alerts} alerts on the "
            f"bank's {payments:,} payments ({alerts / payments:.2%})",
        )

    def hold(self) -> bool:
        self.stage.chapter("Hold a payment", "A rule holds a large payment to a new payee.")
        usual = self.pay("payer", self.month.town.shops[0], 31_50)
        self.facts["large payment"] = large = self.pay("payer", self.month.town.shops[1], 3_000_00)
        return self.stage.check((usual, large) == ("settled", "held"), "only the large one is held")

    def block(self) -> bool:
        self.stage.chapter(
            "Block a listed payee",
            "The ledger declines the payment and blocks its amount. Anna confirms the hit, and "
            "the bank seizes the amount with Ben's endorsement.",
        )
        self.facts["listed payee"] = end = self.pay("payer", self.month.parts["listed"], 750_00)
        accounts = self.cli.accounts
        command = self.decide("payer", "confirm_hit", "The date of birth matches the entry.")
        named = {"BLOCKED_ACCOUNT": accounts["blocked"], "REVIEWER": accounts["ben"]}
        self.cli.terminal.run(*(named.get(word, word) for word in command), *BANK, last=2)
        self.run("approval", "endorse", "seizure.json", *self.cli.by("ben"), last=1)
        self.run("approval", "sign", "seizure.json", *BANK, last=1)
        self.run("approval", "send", "seizure.json", *BANK, last=2)
        self.officer.wait_for_books()
        held = self.officer.document(f"/v1/accounts/{accounts['blocked']}/balances")["balances"]
        seized = [int(each["balance_minor"]) for each in held]
        return self.stage.check(
            (end, seized) == ("DECLINED", [750_00]), "750.00 USD is in the bank's blocked account"
        )

    def clear(self) -> bool:
        self.stage.chapter(
            "Clear a namesake",
            f"{NAMES['namesake']} only resembles the listed person. Anna clears the hit.",
        )
        first = self.pay("namesake", self.month.town.shops[0], 42_00)
        self.run(*self.decide("namesake", "clear_hit", "Born in 1994, not 1961."), *BANK, last=1)
        self.facts["cleared namesake"] = second = self.pay("namesake", self.month.town.shops[0], 42_00)  # fmt: skip
        self.officer.wait_for_books()
        left = self.cli.ask("fraud", "screening", "payments", *OWN)["payments"]
        passed = (first, second, left) == ("DECLINED", "settled", [])
        return self.stage.check(passed, "the amount is released, and the next payment settles")

    def export(self) -> bool:
        self.stage.chapter("Export a case", "The export verifies offline, including the seizure.")
        number = self.cases("payer")[0]["number"]
        name = f"case-{number}.zip"
        (self.network.folder / name).write_bytes(self.officer.download(f"/cases/{number}/export"))
        code, _ = self.cli.terminal.run("cases", "verify", name, "--genesis", "genesis.json")
        return self.stage.check(code == 0, f"{name} verifies")

    def outage(self) -> bool:
        self.stage.chapter(
            "Stop the fraud service",
            "The screening row holds payments that have no result. Other tiers and banks continue.",
        )
        self.network.kill(FRAUD)
        shop = self.month.town.shops[0]
        ends = [self.pay(part, shop, 12_00) for part in ("namesake", "structuring", "listed")]
        self.facts["without the service"] = ", ".join(ends)
        if self.keep:
            self.network.start(FRAUD)
        passed = ends == ["held", "settled", "settled"]
        return self.stage.check(passed, "only the payment that needs screening is held")

    # -- helpers --

    def run(self, *words: str, last: int = 0) -> str:
        """Print and run a command, and return its output. Raise `ScriptError` if it fails."""
        code, output = self.cli.terminal.run(*words, last=last)
        if code:
            raise ScriptError(output)
        return output

    def pay(self, part: str, payee: bytes, amount_minor: int) -> str:
        """Submit a payment that may be held, and return its status or its reason."""
        payer, creditor = self.customers[self.month.parts[part]], self.customers[payee].account
        raw = self.factory.payment(
            payer.signer, payer.account, creditor, ASSET, amount_minor, token_bytes(32)
        )

        async def submit() -> str:
            async with NodeClient.to(self.network, payer.bank, payer.bank) as client:
                (outcome,) = await settle(client, [raw])
            if outcome.status == Status.REJECTED:
                return present(reason_of(outcome.reason), "a rejection has no reason").code
            return Status(outcome.status).name.lower()

        end = asyncio.run(submit())
        self.stage.tell(f"{NAMES[part]} pays {money(amount_minor)} {ASSET} at {payer.bank}: {end}")
        return end

    def cases(self, part: str) -> list[Facts]:
        """Return the open cases of the customer who plays a part."""
        account = self.customers[self.month.parts[part]].account.hex()
        return list(self.officer.document(f"/v1/cases?account={account}")["cases"])

    def case_of(self, part: str, is_wanted: Callable[..., Any]) -> Facts:
        """Wait until a customer's case has a wanted alert. Return its number and that alert."""
        found: Facts = {}

        def look() -> Facts:
            for case in self.cases(part):
                alerts = self.officer.document(f"/v1/cases/{case['number']}")["alerts"]
                for alert in filter(is_wanted, alerts):
                    found.update(number=case["number"], alert=alert)
            return found

        wait_until(look, f"{NAMES[part]} has no case with the expected alert", SECONDS_MAX / 3)
        return found

    def decide(self, part: str, action: str, reason: str) -> list[str]:
        """Decide the hit on a customer's payment. Return the command for the blocked amount."""
        case = self.case_of(part, lambda alert: alert["source"] == "sanctions" and alert["payment"])
        path = f"/cases/{case['number']}"
        self.stage.tell(f"{self.network.endpoint(BOOKS)[0]}{path}: {reason}")
        self.officer.send(path, path, action=action, alert=case["alert"]["id"], text=reason)
        self.stage.command(f"tallystick fraud screening payments {shlex.join(OWN)}")
        (blocked,) = self.cli.ask("fraud", "screening", "payments", *OWN)["payments"]
        self.stage.quote("{step} {amount} {asset} on account {account}".format_map(blocked))
        return shlex.split(blocked["command"])[1:]

    def _as(self, name: str) -> tuple[str, ...]:
        return "--as", name, "--keystore", f"{name}.json", "--password-file", f"{name}.password"

    def _write_files(self, bank: int) -> None:
        """Create the bank's keys and accounts, and write its input files."""
        cli, month, keys = self.cli, self.month, {}
        for name in ("anna", "ben", "attester"):
            secret = "--password-file", cli.password(name)
            keys[name] = cli.ask("keys", "new", f"{name}.json", "--fast", *secret)["public_key"]
        for name, key in (("ben", "ben"), ("attester", "attester"), ("blocked", "anna")):
            cli.accounts[name] = cli.ask("account", "open", "--key", keys[key], *BANK)["opened"]
        scopes = "--scope", "compliance", "--scope", "read:own", "--scope", "submit"
        token = cli.ask("network", "token", ".", "--subject", "anna", "--participant", "bank-a", *scopes)  # fmt: skip
        ids = {name: each.account.hex() for name, each in self.customers.items()}
        payees = [f"{NAMES[part]},{ids[name]}" for part, name in month.parts.items()]
        kinds = [f"{ids[at]},{it.name.lower()}" for at, it in month.town.kinds.items() if at in ids]
        values = keys | {"attester": cli.accounts["attester"], "bank": bank}
        files = {
            "tokens/anna.jwt": token["token"],
            "list.csv": LIST,
            "payees.csv": "\n".join(["name,account", *payees, ""]),
            "customers.csv": "\n".join(["account,kind", *kinds, ""]),
            "policy.toml": POLICY.format(wait_ms=ASSESSMENT_WAIT_MS_MAX, **values),
            "fraud.toml": SERVICE.format(port=self.network.port, **values),
        }
        for name, text in files.items():
            (self.network.folder / name).write_text(text)
