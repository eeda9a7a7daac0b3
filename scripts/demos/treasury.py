"""The `treasury` demo: one business day of four banks' treasurers.

The banks trade a bond against cash, borrow from the central bank, and settle several times their
money through queues and netting. The day ends with a cut-off, a close and matching statements.

A day in progress cannot be shortened, so the demo publishes the cut-offs only after the day's
payments have settled. A slow machine therefore cannot miss them.
"""

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random

from demos.network import (
    CENTRAL_BANK,
    Demo,
    describe_outcome,
    map_concurrently,
    require_settled,
    wait_until_final,
)
from tallystick import BusinessDay, Deal, Outcome, Settled, receipt_to_bytes
from tallystick.common.clock import unix_ms
from tallystick.network.wire.transactions.queues import date_to_number

BANKS = SELLER, BUYER, BANK_C, BANK_D = "bank-a", "bank-b", "bank-c", "bank-d"
BOND = "BOND27"
NEW_ASSET = {
    "asset": [{"code": BOND, "issuer": CENTRAL_BANK, "supply_cap": "1000000.00"}],
    "limit": [{"asset": BOND, "tier": 3, "one_payment": "100000.00", "in_24_hours": "1000000.00"}],
}
OPENING_BALANCE, PRICE = 100_000, 9_985
GRIDLOCK = (
    (SELLER, BUYER, 250_000),
    (BUYER, BANK_C, 260_000),
    (BANK_C, BANK_D, 270_000),
    (BANK_D, SELLER, 240_000),
)
CYCLES = 8
INTERBANK_MS_MIN, INTERBANK_MS_MAX = 8_000, 90_000
"""The limits on the time between the two cut-offs. Within them, it is as long as the queued
payments took, so that it grows on a slow machine.
"""

Order = tuple[str, str, int]
"""The payer, the payee and the amount in dollars."""


class TreasuryDemo(Demo):
    """Each party signs with its own key, and learns a deal's terms only from its text."""

    headline = "treasurers trade a bond, net a gridlock and close the day"
    window_s = 2

    def run_chapters(self) -> None:
        self.open_day()
        self.trade()
        self.run_intraday_repo()
        started_ms = unix_ms()
        self.resolve_gridlock()
        self.settle_payments()
        self.close_day(min(max(unix_ms() - started_ms, INTERBANK_MS_MIN), INTERBANK_MS_MAX))
        self.reconcile_statements()

    def open_day(self) -> None:
        self.console.begin_chapter(
            "Fund the banks",
            f"Each bank starts the day with {OPENING_BALANCE:,} USD. The central bank also issues "
            f"150 of the bond {BOND} to {SELLER}. A security is an asset like any other.",
        )
        self.open_ms = unix_ms()
        require_settled(self.get_wallet(CENTRAL_BANK).apply_change(NEW_ASSET))
        self.issue(self.get_wallet(SELLER).account, "150", BOND)
        for bank in BANKS:
            self.issue(self.get_wallet(bank).account, str(OPENING_BALANCE))
        self.balances = dict.fromkeys(BANKS, Decimal(OPENING_BALANCE))
        """Each bank's dollars according to its receipts."""
        self.show_positions()

    def trade(self) -> None:
        self.console.begin_chapter(
            "Settle a trade while the leader crashes",
            f"{SELLER} sells 100 bonds for {PRICE:,} USD. Both legs settle, or neither.",
        )
        buyer = self.get_wallet(BUYER)
        deal = self.build_deal("trade-42", SELLER, 100, BUYER, PRICE)
        commitment = self.commit(SELLER, deal)
        self.show_positions()
        self.expect(len(buyer.pending_deals(awaiting_me=True)), 1, f"a deal awaits {BUYER}")
        mistyped = self.build_deal(deal.name, SELLER, 100, BUYER, PRICE - Decimal("0.01"))
        mistyped = Deal(deal.name, mistyped.legs, deal.settle_by)
        is_matched = bool(self.commit(BUYER, mistyped))
        differences = buyer.deal_status(mistyped).differences
        self.console.print_output("\n".join(differences))
        claim = "terms that differ by a cent do not match"
        self.expect((is_matched, len(differences)), (False, 1), claim)

        leader = self.network.find_leader()
        self.network.kill(leader)
        self.console.print_injected_fault(f"killed the leader, {leader}, with SIGKILL")
        payment = require_settled(self.commit(BUYER, deal))
        self.network.start(leader)
        self.network.wait_ready(leader)
        delivery = require_settled(wait_until_final(self.get_wallet(SELLER), commitment))
        self.summary["trade"] = f"settled in block {payment.height}"
        self.expect(delivery.height, payment.height, f"both legs {self.summary['trade']}")
        self.balances[SELLER] += PRICE
        self.balances[BUYER] -= PRICE
        expected = payment, [(self.balances[SELLER], 50), (self.balances[BUYER], 100)]
        repeated = self.commit(BUYER, deal), self.show_positions()
        self.expect(repeated, expected, "a repeated commitment moves nothing")
        (self.folder / "trade-42.receipt.json").write_bytes(receipt_to_bytes(payment.receipt))
        self.terminal.verify_offline("trade-42.receipt.json", "the receipt")

    def run_intraday_repo(self) -> None:
        self.console.begin_chapter(
            "Borrow from the central bank for the day",
            f"{BUYER} delivers 50 bonds for 4,900 USD, and buys them back later. The central bank "
            "issues that cash, and redeems it afterwards.",
        )
        lender, positions = self.get_wallet(CENTRAL_BANK), self.show_positions()
        self.issue(lender.account, "4900")
        opening = self.build_deal("repo-7/open", BUYER, 50, CENTRAL_BANK, 4_900)
        self.commit(BUYER, opening)
        self.commit(CENTRAL_BANK, opening)
        borrowed = self.balances[BUYER] + 4_900, 50
        self.expect(self.show_positions()[1], borrowed, "the loan is covered by bonds")
        closing = self.build_deal("repo-7/close", CENTRAL_BANK, 50, BUYER, 4_900)
        self.commit(CENTRAL_BANK, closing)
        self.commit(BUYER, closing)
        require_settled(lender.redeem("4900", "USD", id="repo-7"))
        self.expect(self.show_positions(), positions, "the loan is repaid")
        self.summary["intraday repo"] = "repaid"

    def resolve_gridlock(self) -> None:
        self.console.begin_chapter(
            "Resolve a gridlock", "Each bank owes the next one more than twice its balance."
        )
        plain = self.get_wallet(SELLER).pay(self.get_wallet(BUYER).account, "250000", "USD")
        claim = "as a plain payment, the first one is rejected"
        self.expect(describe_outcome(plain), "INSUFFICIENT_FUNDS", claim)
        queued = []
        for order in GRIDLOCK:
            queued.append(self.queue_payment(order))
            state = describe_outcome(queued[-1])
            self.console.print_output("{} pays {} {:>9,} USD  {}".format(*order, state))
        outcomes = list(map(require_settled, map(self.wait_and_book, GRIDLOCK, queued)))
        height = outcomes[0].receipt.outcome.height
        self.summary["gridlock"] = f"netted in block {height}"
        self.expect(
            {(outcome.was_queued, outcome.receipt.outcome.height) for outcome in outcomes},
            {(True, height)},
            f"netting settled all four in block {height}, each with its own receipt",
        )

    def settle_payments(self) -> None:
        self.console.begin_chapter(
            "Settle the day's payments", "The banks send them without planning funds."
        )
        rng, orders = Random(1), list[Order]()
        for _ in range(CYCLES):
            ring, base_amount = rng.sample(BANKS, len(BANKS)), rng.randrange(30_000, 140_000)
            pairs = zip(ring, (*ring[1:], ring[0]), strict=True)
            orders += [(*pair, base_amount + rng.randrange(5_000)) for pair in pairs]
        rng.shuffle(orders)
        outcomes = map(self.wait_and_book, orders, map_concurrently(self.queue_payment, orders))
        queued_count = sum(require_settled(outcome).was_queued for outcome in outcomes)
        turnover = sum(order[2] for order in (*GRIDLOCK, *orders)) / (OPENING_BALANCE * len(BANKS))
        self.summary["turnover"] = f"{turnover:.1f} times the money"
        self.console.print_success(
            f"{len(orders)} more payments settled, {queued_count} of them from a queue; the "
            f"turnover is {self.summary['turnover']}"
        )

    def close_day(self, interbank_window_ms: int) -> None:
        self.console.begin_chapter(
            "Pass the cut-off and close",
            f"{SELLER} offers its last bonds, but {BUYER} never commits. The central bank ends "
            f"customer payments now, and interbank payments in {interbank_window_ms // 1_000} s.",
        )
        bonds = self.show_positions()[0][1]
        deal = self.build_deal("trade-43", SELLER, 50, BUYER, 4_990, timedelta(seconds=10))
        offer = self.commit(SELLER, deal)
        issuer, now_ms = self.get_wallet(CENTRAL_BANK), unix_ms()
        self.date = datetime.fromtimestamp(now_ms // 1_000, UTC).date()
        end_ms = now_ms + interbank_window_ms
        day = BusinessDay(date_to_number(self.date), self.open_ms, now_ms, end_ms, end_ms + 1_000)
        require_settled(issuer.set_calendar(issuer.plan_calendar("USD", [day])))
        # A close rejects only payments that were queued after its day was set.
        orders = (BANK_D, BUYER, 700), (BANK_C, SELLER, 900_000)
        queued = map_concurrently(self.queue_payment, orders)
        customer = describe_outcome(self.queue_payment((SELLER, BUYER, 500), for_customer=True))
        interbank, unfunded = map(describe_outcome, map(self.wait_and_book, orders, queued))
        claim = "a customer payment is rejected after the cut-off"
        self.expect(customer, "AFTER_CUSTOMER_CUTOFF", claim, "after the cut-off")
        self.expect(interbank, "settled", "an interbank payment still settles")
        claim = "an unfunded payment is rejected at the close"
        self.expect(unfunded, "UNSETTLED_AT_CLOSE", claim, "left at the close")
        unmatched = describe_outcome(wait_until_final(self.get_wallet(SELLER), offer))
        self.expect(unmatched, "expired", "the unmatched deal expires", "unmatched deal")
        self.expect(self.show_positions()[0][1], bonds, "its bonds are available again")

    def reconcile_statements(self) -> None:
        self.console.begin_chapter(
            "Reconcile", f"Compare each bank's statement for {self.date} with the ledger."
        )
        for bank, balance in self.balances.items():
            wallet = self.get_wallet(bank)
            proven = wallet.balance(confirmed=True).amounts["USD"]
            (totals,) = wallet.statement(str(self.date), asset="USD").totals
            claim = f"{bank} paid {totals.went_out:>12,} USD, and closes with {proven:>10,} USD"
            self.expect((totals.closing, proven), (balance, balance), claim)
        self.summary["statements"] = "match"

    def build_deal(
        self,
        name: str,
        seller: str,
        bonds: int,
        buyer: str,
        price: Decimal | int,
        lifetime: timedelta = timedelta(hours=8),
    ) -> Deal:
        accounts = self.get_wallet(seller).account, self.get_wallet(buyer).account
        legs = [(*accounts, str(bonds), BOND), (*accounts[::-1], str(price), "USD")]
        return Deal(name, legs, datetime.now(UTC) + lifetime)

    def commit(self, party: str, deal: Deal) -> Outcome:
        outcome = self.get_wallet(party).commit(str(deal))
        self.console.print_line(f"{party} commits {deal.name}: {describe_outcome(outcome)}")
        return outcome

    def show_positions(self) -> list[tuple[Decimal, Decimal]]:
        """Print and return the available cash and bonds of the seller and of the buyer."""
        positions = []
        for bank in (SELLER, BUYER):
            balance = self.get_wallet(bank).balance(confirmed=True)
            cash, bonds = balance.available["USD"], balance.available.get(BOND, Decimal(0))
            reserved = "".join(
                f", {amount} {code} reserved" for code, amount in balance.reserved.items()
            )
            self.console.print_output(f"{bank} {cash:>11,} USD {bonds:>7,} {BOND}{reserved}")
            positions.append((cash, bonds))
        return positions

    def queue_payment(self, order: Order, for_customer: bool = False) -> Outcome:
        payer, payee = map(self.get_wallet, order[:2])
        return payer.queue_payment(payee.account, str(order[2]), "USD", for_customer=for_customer)

    def wait_and_book(self, order: Order, outcome: Outcome) -> Outcome:
        """Wait for a payment's final outcome, and book it if it settled."""
        payer, payee, _ = order
        outcome = wait_until_final(self.get_wallet(payer), outcome)
        if isinstance(outcome, Settled) and outcome.amount:
            self.balances[payer] -= outcome.amount
            self.balances[payee] += outcome.amount
        return outcome
