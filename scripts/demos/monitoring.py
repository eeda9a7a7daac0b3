"""The `monitoring` demo: a bank monitors a month of payments, screens names and works on cases.

The ledger starts with a generated month (`demos.monitoring_month`). Every name is invented.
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
from demos.customers import BANK, CustomerDemo, Facts
from demos.display import DemoConsole
from demos.monitoring_month import LEDGER_DAYS, NAMES, PATTERNS, generate_month, is_at_first_bank
from demos.network import DemoSetup, format_money, run_demo
from localnet.backdated_network import ASSET, BlockWriter, create_backdated_network, write_history
from localnet.bulk_client import (
    NodeClient,
    TransactionFactory,
    load_root_signer,
    submit_until_final,
)
from localnet.fraud_network import FRAUD, ScoredNetwork
from localnet.network import BOOKS, OBSERVER, LocalNetwork, ScriptError, wait_until
from tallystick.common.clock import unix_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.bounds import ASSESSMENT_WAIT_MS_MAX
from tallystick.network.wire.errors import require_present
from tallystick.network.wire.reason_codes import reason_from_number

SECONDS_MAX = 150.0
OWN_BANK_ARGS = ("--bank", "bank-a")
SANCTIONS_LIST = """\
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
SERVICE_CONFIG = """\
books = "books/books.toml"
token = "tokens/bank-a.jwt"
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


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the monitoring demo. Return 0 if all checks passed."""
    if options.engine != "pbft":
        raise ScriptError("the monitoring demo requires --engine pbft")
    demo = MonitoringDemo(console, options.keep)
    headline = "monitoring, sanctions screening and cases"
    setup = DemoSetup(headline, books=True, ready_timeout_s=SECONDS_MAX, found=demo.create_network)
    return run_demo(console, options, setup, demo.tell)


class MonitoringDemo:
    """The steps of the monitoring demo, in which Anna and Ben are officers of bank-a."""

    def __init__(self, console: DemoConsole, keep: bool) -> None:
        self.console, self.keep = console, keep
        self.summary: Facts = {}
        self.month = generate_month(unix_ms())

    def create_network(self, folder: Path) -> LocalNetwork:
        """Create the network at the latest protocol level, with the month in its ledger."""
        create_backdated_network(folder, LEDGER_DAYS)
        self.network, month = ScoredNetwork(folder, self.keep), self.month
        self.network.ask_for_scores()
        levels = iter(range(2, NEWEST + 1))
        governor = load_root_signer(self.network, "central-bank")

        def upgrade(blocks: BlockWriter, _: object) -> None:
            for level in levels:
                blocks.upgrade_protocol(level, governor)

        self.console.print_line(f"history: {len(month.payments):,} payments in the last month")
        self.customers = write_history(
            self.network, month.town, month.accounts, month.payments, upgrade
        )
        self.cli = CustomerDemo(self.console, self.network)
        self.factory = TransactionFactory.of(self.network)
        return self.network

    def tell(self, stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
        """Run chapters 2 to 8. Return whether all checks passed, and the summary."""
        chapters = (
            self.set_up,
            self.monitor,
            self.hold_large_payment,
            self.block,
            self.clear_namesake,
            self.export_case,
        )
        passed = all(chapter() for chapter in (*chapters, self.simulate_outage))
        stage.print_table("Summary", [(name, str(value)) for name, value in self.summary.items()])
        roots = network.wait_for_same_state([*network.members, OBSERVER])
        return passed, self.summary | {"state_roots": roots}

    def set_up(self) -> bool:
        self.console.begin_chapter(
            "Set up screening and monitoring",
            "The bank imports a sanctions list. Anna proposes the five starter rules, with the "
            "first changed to hold payments, and Ben activates them.",
        )
        cli, folder, bank = self.cli, self.network.folder, self.factory.participants["bank-a"]
        self._write_files(bank)
        self.run("payees", "import", "payees.csv", *BANK)
        self.run(
            "fraud",
            "screening",
            "import",
            "opensanctions",
            "list.csv",
            "--name",
            "eu",
            *OWN_BANK_ARGS,
        )
        scale = "--asset", ASSET, "--legal-threshold", "10000"
        self.run("fraud", "rules", "init", "rules.toml", "--bank", str(bank), *scale)
        rules = folder / "rules.toml"
        rules.write_text(rules.read_text().replace('action = "alert"', 'action = "hold" ', 1))
        proposed = self.run("fraud", "rules", "propose", "rules.toml", *self._officer_args("anna"))
        self.run(
            "fraud",
            "rules",
            "activate",
            re.findall("[0-9a-f]{12}", proposed)[0],
            *self._officer_args("ben"),
            last=8,
        )
        self.console.print_command("tallystick fraud run")
        self.network.start(FRAUD)
        self.run("change", "policy.toml", "--yes", *BANK, last=5)
        cli.ask("holds", "set-reviewers", cli.accounts["ben"], *BANK)
        cli.ask("controls", "stop-debits", cli.accounts["blocked"], *BANK)
        self.network.wait_ready(FRAUD, SECONDS_MAX)
        self.network.wait_until_scored()
        self.officer = Browser(self.network, "anna")
        return self.console.check(True, "the fraud service has processed the month")

    def monitor(self) -> bool:
        self.console.begin_chapter(
            "Monitor the month", "Five patterns are planted in ordinary payments."
        )
        detected_count = 0
        for pattern in PATTERNS:
            case = self.wait_for_case(pattern, lambda alert, rule=pattern: alert["title"] == rule)
            self.console.print_line(f"case {case['number']:<3} {NAMES[pattern]:18} {pattern}")
            detected_count += len(self.list_open_cases(pattern)) == 1
        cases = self.officer.get_json("/v1/cases?limit=200")["cases"]
        case_files = (
            self.officer.get_json(f"/v1/cases/{open_case['number']}") for open_case in cases
        )
        alerts = sum(
            case_alert["payment"] is not None
            for file in case_files
            for case_alert in file["alerts"]
        )
        payments = sum(
            is_at_first_bank(payment.payer) or is_at_first_bank(payment.payee)
            for payment in self.month.payments
        )
        self.summary |= {
            "patterns with one case": detected_count,
            "alerts": alerts,
            "payments": payments,
        }
        return self.console.check(
            detected_count == len(PATTERNS) and alerts * 100 <= payments,
            f"{detected_count} patterns have one case each; rules and model raised {alerts} alerts on the "
            f"bank's {payments:,} payments ({alerts / payments:.2%})",
        )

    def hold_large_payment(self) -> bool:
        self.console.begin_chapter("Hold a payment", "A rule holds a large payment to a new payee.")
        usual_status = self.pay("payer", self.month.town.shops[0], 31_50)
        self.summary["large payment"] = large_status = self.pay(
            "payer", self.month.town.shops[1], 3_000_00
        )
        return self.console.check(
            (usual_status, large_status) == ("settled", "held"), "only the large one is held"
        )

    def block(self) -> bool:
        self.console.begin_chapter(
            "Block a listed payee",
            "The ledger holds the payment. Anna confirms the hit, which ends the payment and "
            "blocks its amount. The bank seizes the amount with Ben's endorsement.",
        )
        self.summary["listed payee"] = status = self.pay(
            "payer", self.month.parts["listed"], 750_00
        )
        accounts = self.cli.accounts
        self.decide_sanctions_hit("payer", "confirm_hit", "The date of birth matches the entry.")
        command = self.wait_for_blocked_amount()
        substitutions = {"BLOCKED_ACCOUNT": accounts["blocked"], "REVIEWER": accounts["ben"]}
        self.cli.terminal.run(*(substitutions.get(arg, arg) for arg in command), *BANK, last=2)
        self.run("approval", "endorse", "seizure.json", *self.cli.signing_options("ben"), last=1)
        self.run("approval", "sign", "seizure.json", *BANK, last=1)
        self.run("approval", "send", "seizure.json", *BANK, last=2)
        self.officer.wait_for_books()
        balances = self.officer.get_json(f"/v1/accounts/{accounts['blocked']}/balances")["balances"]
        seized = [int(balance["balance_minor"]) for balance in balances]
        return self.console.check(
            (status, seized) == ("held", [750_00]),
            "750.00 USD is in the bank's blocked account",
        )

    def clear_namesake(self) -> bool:
        self.console.begin_chapter(
            "Clear a namesake",
            f"{NAMES['namesake']} only resembles the listed person. Anna clears the hit.",
        )
        account = self.customers[self.month.parts["namesake"]].account.hex()

        def read_funds() -> tuple[int, int]:
            (balance,) = self.officer.get_json(f"/v1/accounts/{account}/balances")["balances"]
            return int(balance["balance_minor"]), int(balance.get("reserved_minor") or 0)

        available_minor, reserved_minor = read_funds()
        status = self.pay("namesake", self.month.town.shops[0], 42_00)
        self.officer.wait_for_books()
        self.decide_sanctions_hit("namesake", "clear_hit", "Born in 1994, not 1961.")
        wait_until(lambda: read_funds()[1] == reserved_minor, "it is still held", SECONDS_MAX)
        passed = status == "held" and read_funds()[0] == available_minor - 42_00
        self.summary["cleared namesake"] = "settled" if passed else status
        return self.console.check(passed, "the held payment settles without being sent again")

    def export_case(self) -> bool:
        self.console.begin_chapter(
            "Export a case", "The export verifies offline, including the seizure."
        )
        number = self.list_open_cases("payer")[0]["number"]
        name = f"case-{number}.zip"
        (self.network.folder / name).write_bytes(self.officer.download(f"/cases/{number}/export"))
        code, _ = self.cli.terminal.run("cases", "verify", name, "--genesis", "genesis.json")
        return self.console.check(code == 0, f"{name} verifies")

    def simulate_outage(self) -> bool:
        self.console.begin_chapter(
            "Stop the fraud service",
            "The screening row holds payments that have no result. Other tiers and banks continue.",
        )
        self.network.kill(FRAUD)
        shop = self.month.town.shops[0]
        statuses = [self.pay(role, shop, 12_00) for role in ("namesake", "structuring", "listed")]
        self.summary["without the service"] = ", ".join(statuses)
        if self.keep:
            self.network.start(FRAUD)
        passed = statuses == ["held", "settled", "settled"]
        return self.console.check(passed, "only the payment that needs screening is held")

    # -- helpers --

    def run(self, *args: str, last: int = 0) -> str:
        """Print and run a command, and return its output. Raise `ScriptError` if it fails."""
        code, output = self.cli.terminal.run(*args, last=last)
        if code:
            raise ScriptError(output)
        return output

    def pay(self, role: str, payee: bytes, amount_minor: int) -> str:
        """Submit a payment that may be held, and return its status or its reason."""
        payer, creditor = self.customers[self.month.parts[role]], self.customers[payee].account
        raw = self.factory.payment(
            payer.signer, payer.account, creditor, ASSET, amount_minor, token_bytes(32)
        )

        async def submit() -> str:
            async with NodeClient.for_node(self.network, payer.bank, payer.bank) as client:
                (outcome,) = await submit_until_final(client, [raw])
            if outcome.status == Status.REJECTED:
                return require_present(
                    reason_from_number(outcome.reason), "a rejection has no reason"
                ).code
            return Status(outcome.status).name.lower()

        status = asyncio.run(submit())
        self.console.print_line(
            f"{NAMES[role]} pays {format_money(amount_minor)} {ASSET} at {payer.bank}: {status}"
        )
        return status

    def list_open_cases(self, role: str) -> list[Facts]:
        """Return the open cases of the customer who plays a part."""
        account = self.customers[self.month.parts[role]].account.hex()
        return list(self.officer.get_json(f"/v1/cases?account={account}")["cases"])

    def wait_for_case(self, role: str, predicate: Callable[..., Any]) -> Facts:
        """Wait until a customer's case has a wanted alert. Return its number and that alert."""
        match: Facts = {}

        def find_alert() -> Facts:
            for case in self.list_open_cases(role):
                alerts = self.officer.get_json(f"/v1/cases/{case['number']}")["alerts"]
                for alert in filter(predicate, alerts):
                    match.update(number=case["number"], alert=alert)
            return match

        wait_until(
            find_alert, f"{NAMES[role]} has no case with the expected alert", SECONDS_MAX / 3
        )
        return match

    def decide_sanctions_hit(self, role: str, action: str, reason: str) -> None:
        """Decide the hit on a customer's payment."""
        case = self.wait_for_case(
            role, lambda alert: alert["source"] == "sanctions" and alert["payment"]
        )
        path = f"/cases/{case['number']}"
        self.console.print_line(f"{self.network.get_endpoint(BOOKS)[0]}{path}: {reason}")
        self.officer.send(path, path, action=action, alert=case["alert"]["id"], text=reason)

    def wait_for_blocked_amount(self) -> list[str]:
        """Wait until a hit has blocked an amount, and return the command for its next step."""
        args = "fraud", "screening", "payments", *OWN_BANK_ARGS
        self.console.print_command(f"tallystick {shlex.join(args)}")
        wait_until(lambda: self.cli.ask(*args)["payments"], "nothing was blocked", SECONDS_MAX)
        (blocked_payment,) = self.cli.ask(*args)["payments"]
        self.console.print_output(
            "{step} {amount} {asset} on account {account}".format_map(blocked_payment)
        )
        return shlex.split(blocked_payment["command"])[1:]

    def _officer_args(self, name: str) -> tuple[str, ...]:
        return "--as", name, "--keystore", f"{name}.json", "--password-file", f"{name}.password"

    def _write_files(self, bank: int) -> None:
        """Create the bank's keys and accounts, and write its input files."""
        cli, month, keys = self.cli, self.month, {}
        for name in ("anna", "ben", "attester"):
            password_args = "--password-file", cli.password(name)
            keys[name] = cli.ask("keys", "new", f"{name}.json", "--fast", *password_args)[
                "public_key"
            ]
        for name, key in (("ben", "ben"), ("attester", "attester"), ("blocked", "anna")):
            cli.accounts[name] = cli.ask("account", "open", "--key", keys[key], *BANK)["opened"]
        scopes = "--scope", "compliance", "--scope", "read:own", "--scope", "submit"
        token = cli.ask(
            "network", "token", ".", "--subject", "anna", "--participant", "bank-a", *scopes
        )
        ids = {name: customer.account.hex() for name, customer in self.customers.items()}
        payees = [f"{NAMES[role]},{ids[name]}" for role, name in month.parts.items()]
        shops = [shop for shop in month.town.shops[:2] if shop not in month.parts.values()]
        payees += [f"Corner Shop {number},{ids[shop]}" for number, shop in enumerate(shops, 1)]
        kinds = [
            f"{ids[account]},{kind.name.lower()}"
            for account, kind in month.town.kinds.items()
            if account in ids
        ]
        values = keys | {"attester": cli.accounts["attester"], "bank": bank}
        files = {
            "tokens/anna.jwt": token["token"],
            "list.csv": SANCTIONS_LIST,
            "payees.csv": "\n".join(["name,account", *payees, ""]),
            "customers.csv": "\n".join(["account,kind", *kinds, ""]),
            "policy.toml": POLICY.format(wait_ms=ASSESSMENT_WAIT_MS_MAX, **values),
            "fraud.toml": SERVICE_CONFIG.format(port=self.network.port, **values),
        }
        for name, text in files.items():
            (self.network.folder / name).write_text(text)
