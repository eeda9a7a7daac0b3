"""The `compliance` demo: three banks' compliance teams limit, review and screen their payments.

bank-a reviews the payments of its customer Alice, who cannot avoid its controls. bank-b and bank-c
screen against their own sanctions lists, each with its own services and tokens (`demos.bank`).
Every name is invented.
"""

import csv
import json
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import product
from typing import Any, Final

from demos.bank import OFFICER, DemoBank
from demos.browser import Browser, extract_texts
from demos.network import (
    CENTRAL_BANK,
    Demo,
    describe_outcome,
    map_concurrently,
    require_settled,
    wait_until_final,
)
from demos.terminal import ANY_EXIT, PASSWORD
from localnet.errors import ScriptError
from localnet.waiting import wait_until
from tallystick import BlockingWallet, Deal, Interim, LocalSigner, Rejected

POLICY: Final = """\
[[limit]]
asset = "USD"
tier = 1
one_payment = "1,000.00"
in_24_hours = "20,000.00"
review_limit = "50,000.00"

[[rule]]
asset = "USD"
tier = 1
measure = "amount sent"
per = "month"
scope = "customer"
threshold = "12,000.00"
action = "reject"
visible = true

[[role]]
role = "freeze-authority"
holder = "central-bank"
"""
HOLD_RULE: Final = {"asset": "USD", "measure": "amount sent", "per": "payment", "action": "hold"}
WAGE: Final = Decimal("25.00")
STAFF: Final = [
    f"{first_name} {stem}{ending}"
    for first_name, stem, ending in product(
        ("Ada", "Bruno", "Clara", "Dario", "Elin", "Femi", "Greta", "Hugo", "Ines", "Jonas"),
        ("Ash", "Birch", "Elm", "Fern", "Hazel", "Moss", "Oak", "Reed"),
        ("brook", "field", "ford", "wick", "worth"),
    )
]
"""400 employees."""
EMPLOYER, BUYER = "Harbour Lane Foods", "Tindale Boatyard"
SHIPPER, SMELTER, SUPPLIER = "Drovenhal Shipping", "Quorvane Metals", "Selvarro Marine Supply"


class ComplianceDemo(Demo):
    """The employer banks at bank-b, and the buyer at bank-c. All others bank at bank-a."""

    headline = "compliance officers review, limit, freeze and screen payments"
    window_s = 5

    def run_chapters(self) -> None:
        self.accounts: dict[str, str] = {}
        self.set_rules()
        self.review_held_payments()
        self.enforce_limits()
        self.freeze_customer()
        self.set_up_screening()
        self.pay_listed_parties()
        self.pay_wages()
        self.list_supplier()

    def set_rules(self) -> None:
        self.console.begin_chapter(
            "Set the rules",
            "The central bank sets limits per payment and per customer. bank-a links Alice's two "
            "accounts, and requires two reviewers for payments above 5,000.00 USD.",
        )
        run = self.terminal.run
        self.terminal.write_file("policy.toml", POLICY)
        run(f"change policy.toml --yes --as {CENTRAL_BANK}", last=4)
        keys = {name: self.terminal.create_key(name) for name in ("checking", "savings", "desk")}
        for name, key in keys.items():
            self.open_account("bank-a", name, bytes.fromhex(key), tier=1)
        checking, savings, desk = self.accounts.values()
        for account in (checking, savings):
            self.issue(account, "20000.00")
        self.terminal.execute("controls new-key customers.key")
        customer = "--number C-1042 --customer-key customers.key"
        run(f"controls link {checking} {savings} {customer} --as bank-a", first=1)
        run(f"holds set-reviewers {desk} --dual-approval-above USD=5000.00 --as bank-a", first=1)

    def review_held_payments(self) -> None:
        self.console.begin_chapter(
            "Review held payments",
            "A payment above Alice's limit is rejected. With --allow-hold, its funds are reserved "
            "instead, and it is held for review.",
        )
        rejected = self.pay("checking", "8000.00")
        self.expect(rejected["outcome"], "rejected", "the plain payment is rejected")
        browser = Browser(self.network, "bank-a")
        browser.wait_for_books()
        position = browser.get_json("/v1/payments/{account}/{id}".format_map(rejected))["place"]
        page = browser.get_page(f"/payments/{position}")
        notice = "".join(re.findall(r'<div class="notice.*?</div>', page, re.DOTALL)[:1])
        for paragraph in extract_texts(notice, "p"):
            self.console.print_line(paragraph)
        self.check("for the next payment" in notice, "its web page shows what she can still send")

        held = self.pay("checking", "8000.00", "--allow-hold")
        self.unreviewed = self.pay("checking", "2000.00", "--allow-hold --valid-for 10")
        self.expect({held["outcome"], self.unreviewed["outcome"]}, {"interim"}, "both are held")
        self.terminal.run("holds list --as bank-a")
        self.terminal.run(f"holds release {held['digest']} {self.sign_as('desk')}", last=1)
        self.expect(self.fetch_outcome(held), "interim", "one approval is not enough")
        self.terminal.run(f"holds release {held['digest']} --as bank-a", last=1)
        self.expect(self.fetch_outcome(held), "settled", "the second one releases it", "let go")

    def enforce_limits(self) -> None:
        self.console.begin_chapter(
            "Try to avoid the controls",
            "Alice's accounts share 12,000.00 USD a month. bank-a adds its own rule, which holds "
            "payments above 900.00 USD. It denies one, and Alice sends it again.",
        )
        reason = self.pay("savings", "5000.00", "--allow-hold").get("reason")
        claim = "her second account cannot exceed the monthly limit"
        self.expect(reason, "LIMIT_EXCEEDED", claim, "over the monthly limit")
        self.add_hold_rule("bank-a", 1, "900.00")
        held = self.pay("savings", "950.00", "--allow-hold")
        self.terminal.run(f"holds deny {held['digest']} --as bank-a", first=1)
        self.expect(self.fetch_outcome(held), "rejected", "the payment is denied", "refused")
        reason = self.pay("checking", "950.00").get("reason")
        self.expect(reason, "DECLINED", "it cannot be sent another way", "resent after a denial")
        wait_until(lambda: self.fetch_outcome(self.unreviewed) != "interim", "nothing expired")
        claim = "the payment that nobody reviewed has expired"
        self.expect(self.fetch_outcome(self.unreviewed), "expired", claim, "lapsed")
        self.terminal.run(f"account limits {self.sign_as('checking')}")

    def freeze_customer(self) -> None:
        self.console.begin_chapter(
            "Freeze a customer, and enforce a court order",
            "Two reviewers can lift the bank's freeze, but not that of the freeze authority.",
        )
        run, savings = self.terminal.run, self.accounts["savings"]
        customer = f"{self.accounts['checking']} --customer --as bank-a"
        run(f"controls stop-debits {customer}", first=1)
        reason = self.pay("savings", "10.00").get("reason")
        self.expect(reason, "DECLINED", "one command stops both accounts", "frozen by the bank")
        first = self.submit(f"controls lift {savings} --customer {self.sign_as('desk')}")
        self.expect(first.get("reason"), "SECOND_APPROVAL_NEEDED", "one reviewer cannot lift it")
        run(f"controls lift {customer}", first=1)
        self.expect(self.pay("savings", "10.00")["outcome"], "settled", "Alice can pay again")
        self.terminal.write_file("order.txt", "Order 17: freeze Alice's savings.\n")
        run(f"controls stop-debits {savings} --order order.txt --as {CENTRAL_BANK}", first=1)
        attempt = self.submit(f"controls lift {savings} --order order.txt --as bank-a")
        self.expect(attempt.get("reason"), "NOT_PERMITTED", "the bank cannot lift the order")
        reason = self.pay("savings", "10.00").get("reason")
        self.expect(reason, "DECLINED", "the account stays frozen", "under a court order")
        run(f"controls show {savings} --as bank-a")

    def set_up_screening(self) -> None:
        self.console.begin_chapter(
            "Set up screening at two banks",
            "Each uses only its own key and token. No validator is configured.",
        )
        self.banks = {
            name: DemoBank(self.console, self.network, name) for name in ("bank-b", "bank-c")
        }
        map_concurrently(DemoBank.start_books, self.banks.values())
        self.key, self.staff = LocalSigner.generate(), STAFF[:: 5 if self.options.quick else 1]
        payees = SHIPPER, SMELTER, *self.staff
        map_concurrently(lambda name: self.open_account("bank-a", name, self.key.key), payees)
        self.customers: dict[str, BlockingWallet] = {}
        for name, bank in (EMPLOYER, "bank-b"), (BUYER, "bank-c"), (SUPPLIER, "bank-a"):
            account = self.open_account(bank, name, self.key.key)
            self.issue(account, "12000.00")
            wallet = BlockingWallet.connect(
                self.folder, self.key, account, self.network.token(bank)
            )
            self.customers[name] = self.clients.enter_context(wallet)
        for bank, listed, names in (
            ("bank-b", SHIPPER, (EMPLOYER, *payees)),
            ("bank-c", SMELTER, (BUYER, SHIPPER, SMELTER, SUPPLIER)),
        ):
            self.banks[bank].import_payees({name: self.accounts[name] for name in names})
            self.banks[bank].start_screening([listed])
        for screening_bank in self.banks.values():
            screening_bank.wait_until_protected()

    def pay_listed_parties(self) -> None:
        self.console.begin_chapter(
            "Screen against separate lists", f"bank-b lists {SHIPPER}, and bank-c {SMELTER}."
        )
        results = []
        for payer, payee in product((EMPLOYER, BUYER), (SHIPPER, SMELTER)):
            outcome = self.customers[payer].pay(self.accounts[payee], "10.00", "USD")
            results.append(describe_outcome(outcome))
            self.console.print_line(f"{payer} pays {payee}: {results[-1]}")
        expected, claim = (
            "DECLINED, settled, settled, DECLINED",
            "a list stops only its bank's payments",
        )
        self.expect(", ".join(results), expected, claim, "separate lists")

    def pay_wages(self) -> None:
        network, bank, count = self.network, self.banks["bank-b"], len(self.staff)
        victim = network.document["endpoints"][0]["name"]
        self.console.begin_chapter(
            f"Pay {count} wages while a validator is killed",
            f"Clients send to {victim}'s validator first. Every line must be screened.",
        )
        rows = (f"W{n},{self.accounts[name]},{WAGE},USD\n" for n, name in enumerate(self.staff))
        bank.write_file("wages.csv", "id,creditor,amount,asset\n" + "".join(rows))
        keystore = self.key.to_keystore((bank.folder / "password").read_text().strip(), fast=True)
        bank.write_file("employer.json", json.dumps(keystore))
        signing = f"--keystore employer.json {PASSWORD} --account {self.accounts[EMPLOYER]}"
        command = f"pay --file wages.csv {signing} --token-file tokens/bank-b.jwt"
        checked = network.fetch_metrics(victim)["tallystick_checked_total"]
        with ThreadPoolExecutor(1) as pool:
            payroll = pool.submit(bank.run, command, last=6)
            wait_until(
                lambda: (
                    payroll.done()
                    or network.fetch_metrics(victim)["tallystick_checked_total"] > checked
                ),
                "the payroll did not start",
            )
            network.kill(victim)
            self.console.print_injected_fault(f"{victim}'s validator was killed")
            payroll.result()
        results = (bank.folder / "wages.csv.results.csv").read_text("utf-8-sig").splitlines()
        outcomes = Counter(row["outcome"] for row in csv.DictReader(results))
        self.expect(outcomes, {"settled": count}, "every line of the file settled")
        paid_count = map_concurrently(self.fetch_balance, self.staff).count(WAGE)
        self.expect(paid_count, count, f"{count} employees were paid once", "wages paid once")
        self.victim = victim

    def list_supplier(self) -> None:
        self.console.begin_chapter(
            "List a party while payments are pending",
            f"Four payments from bank-c to {SUPPLIER} are pending when it is listed.",
        )
        bank, root = self.banks["bank-c"], self.get_wallet("bank-c")
        buyer, supplier = self.customers[BUYER], self.customers[SUPPLIER]
        parties, opening_balance = (buyer.account, supplier.account), self.fetch_balance(SUPPLIER)
        legs = [(*parties, "200.00", "USD"), (*parties[::-1], "1.00", "USD")]
        deal = Deal("trade-1", legs, datetime.now(UTC) + timedelta(days=1))
        self.add_hold_rule("bank-c", 2, "500.00")
        held = buyer.pay(supplier.account, "600.00", "USD", allow_hold=True)
        authorization = buyer.authorize(supplier.account, "100.00", "USD")
        pending = {
            "held payment": (buyer, held),
            "authorization": (buyer, authorization),
            "deal": (buyer, buyer.commit(deal)),
            "queued payment": (root, root.queue_payment(supplier.account, "5000.00", "USD")),
        }
        kinds = {type(outcome) for _, outcome in pending.values()}
        self.expect(kinds, {Interim}, f"pending: {', '.join(pending)}")
        bank.publish_list([SMELTER, SUPPLIER])
        wait_until(lambda: bank.count_paused() >= len(pending), "nothing was paused")
        self.console.print_line("The hit has paused the payments. Everyone tries to complete them:")
        attempts = {
            "the bank releases the held payment": root.release(held.reference),
            "the supplier captures": supplier.capture(authorization.reference),
            "the supplier commits to the deal": supplier.commit(deal),
            "the central bank issues funds to bank-c": self.issue(root.account, "5000.00"),
        }
        for attempt, outcome in attempts.items():
            self.console.print_line(f"  {attempt}: {describe_outcome(outcome)}")
        reason = "--reason 'The registration number matches the entry.'"
        bank.run(f"hits confirm {bank.wait_for_hit(SUPPLIER)} {reason} {OFFICER}")
        ended = sum(isinstance(wait_until_final(*entry), Rejected) for entry in pending.values())
        self.expect(ended, len(pending), "all four are rejected", "pending payments ended")
        received = str(self.fetch_balance(SUPPLIER) - opening_balance)
        self.expect(received, "0.00", f"{SUPPLIER} received nothing", "listed party got")
        self.network.start(self.victim)

    def open_account(self, bank: str, name: str, key: bytes, tier: int = 2) -> str:
        opening = require_settled(self.get_wallet(bank).open_account([key], tier=tier))
        self.accounts[name] = (opening.opened or b"").hex()
        return self.accounts[name]

    def add_hold_rule(self, bank: str, tier: int, threshold: str) -> None:
        rule = HOLD_RULE | {"tier": tier, "threshold": threshold}
        require_settled(self.get_wallet(bank).apply_change({"bank_rule": [rule]}))

    def sign_as(self, name: str) -> str:
        """Return the options with which a customer of bank-a signs."""
        account = f"--account {self.accounts[name]} --token-file tokens/bank-a.jwt"
        return f"--keystore {name}.json {PASSWORD} {account}"

    def submit(self, command: str) -> dict[str, Any]:
        """Run a command whose transaction may be rejected or held, and return its JSON output."""
        self.console.print_command(f"tallystick {command}")
        result = self.terminal.query(command, ANY_EXIT)
        if "error" in result:
            raise ScriptError(f"the command failed: {result['error']}")
        self.console.print_output(
            ": ".join(result[key] for key in ("outcome", "detail") if key in result)
        )
        return result

    def pay(self, name: str, amount: str, options: str = "") -> dict[str, Any]:
        """Pay a shop from one of Alice's accounts."""
        payment = f"pay {self.network.root_accounts['bank-d']} {amount} USD {options}"
        return self.submit(f"{payment.strip()} {self.sign_as(name)}")

    def fetch_outcome(self, payment: dict[str, Any]) -> str:
        """Return the current outcome of one of Alice's payments, according to its receipt."""
        command = "receipt show {account} {id} --as bank-a".format_map(payment)
        return str(self.terminal.query(command, ANY_EXIT).get("outcome"))

    def fetch_balance(self, name: str) -> Decimal:
        """Return the proven USD balance of a customer of bank-a."""
        balance = self.get_wallet("bank-a").balance(self.accounts[name])
        return Decimal(balance.minor.get("USD", 0)).scaleb(-2)
