"""The lifecycle sender that is bank-a's payment hub, in front of the gateway of `bank run`.

Every payment leaves from the settlement account, so the histories are played one at a time. For
each, the account gets the history's tier and opening balance.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import cached_property
from typing import ClassVar

from localnet.hub_messages import Customer, Order
from localnet.payment_hub import FINAL_STATUSES, Status
from tallystick import BlockingWallet
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tests.lifecycle.actions import lift_restriction, lift_restrictions, perform_action
from tests.lifecycle.gateway import PacsSender, parse_outcome
from tests.lifecycle.harness import ISSUER, PAYEE_BANK, PAYER_BANK, LifecycleHarness
from tests.lifecycle.histories import ASSET, History
from tests.lifecycle.senders import Sender
from tests.lifecycle.views import Account, Outcome, Payment, format_decimal
from tests.replication import wait_until_replicated

SETTLEMENT_TIER = 3


class HubSender(Sender):
    features: ClassVar = PacsSender.features
    omitted_fields: ClassVar = PacsSender.omitted_fields
    conceals: ClassVar = PacsSender.conceals
    has_shared_payer: ClassVar = True

    def __init__(self, harness: LifecycleHarness) -> None:
        super().__init__(harness)
        self.payer_bank, self.payee_bank = (
            harness.sites[name].production_bank for name in (PAYER_BANK, PAYEE_BANK)
        )
        self.account = Account(bytes.fromhex(self.payer_bank.settlement_account), PAYER_BANK, ())
        self.orders: dict[str, Order] = {}
        self.balance_changes: dict[str, int] = {}
        """What each history did to the settlement account's available balance."""
        self._creditors: dict[Account, Customer] = {}

    def play(self, histories: Sequence[History]) -> None:
        """Play the queued histories while the account is nearly empty, and the held ones last,
        because they use up its limits.
        """
        harness, bank_ids = self.harness, self.harness.bank_ids
        harness.senders["hub"] = self
        histories = sorted(
            (row.order_by_bank(bank_ids[PAYER_BANK], bank_ids[PAYEE_BANK]) for row in histories),
            key=lambda row: (row.funds, row.payer[0].status == "held", -row.tier),
        )
        payments = harness.prepare_payments(histories, self.account)
        self._register_creditors([payment.payees[0] for payment in payments])
        tier = SETTLEMENT_TIER
        for payment in payments:
            harness.payments["hub", payment.history.name] = payment
            if payment.history.tier != tier:
                tier = self._set_tier(payment.history.tier)
            self._play_history(payment)
        if tier != SETTLEMENT_TIER:
            self._set_tier(SETTLEMENT_TIER)

    def _register_creditors(self, accounts: Sequence[Account]) -> None:
        """Give each account an IBAN, by which both banks find it."""
        self._creditors = {account: self.payee_bank.hub.new_customer() for account in accounts}
        payees = [
            {"name": f"{customer.name} {index}", "account": account.id.hex(), "iban": customer.iban}
            for index, (account, customer) in enumerate(self._creditors.items())
        ]
        for bank in (PAYER_BANK, PAYEE_BANK):
            self.harness.sites[bank].add_payees(payees)

    def _set_tier(self, tier: int) -> int:
        change = {"account": [{"account": self.account.id.hex(), "tier": tier}]}
        assert self._governor.apply_change(change)
        return tier

    @cached_property
    def _governor(self) -> BlockingWallet:
        """To change a tier a second time, the governor's token must read the current one."""
        site = self.harness.sites[ISSUER]
        scopes = "--scope=submit", "--scope=read:own", "--scope=read:all"
        identity = "--subject=governor", f"--participant={ISSUER}"
        token = site.files.run("network", "token", ".", *identity, *scopes).strip()
        wallet = BlockingWallet.connect(site.file, site.signer, token=token)
        return self.harness.stack.enter_context(wallet)

    def _play_history(self, payment: Payment) -> None:
        harness, history = self.harness, payment.history
        issuer = harness.get_role_wallet(ISSUER, "issuer")
        if missing := history.funds - self._fetch_balance():
            assert issuer.issue(self.account.id, format_decimal(missing), ASSET)
        if "offset" in history.actions:  # The queued payment could expire during offline signing.
            harness.sites[PAYEE_BANK].appoint_settlement_account(payment.payees[0].id)
        for action in history.before:
            perform_action(harness, action, self, payment)
        wait_until_replicated()
        payment.response = self.send(payment)
        wait_until_replicated()
        for action in history.actions:
            perform_action(harness, action, self, payment)
        self.payer_bank.hub.wait_for_status(self.orders[history.name])
        outcome = harness.reviewer.fetch_outcome(self.account.id, payment.id)
        payment.digest = outcome.reference.digest
        self.balance_changes[history.name] = self._fetch_balance() - history.funds
        lift_restrictions(harness, payment)
        if "freeze payer" in (*history.before, *history.actions):
            lift_restriction(harness, self.account)

    def _fetch_balance(self) -> int:
        wait_until_replicated()
        return self.harness.reviewer.balance(self.account.id, confirmed=True).minor.get(ASSET, 0)

    def send(self, payment: Payment) -> Outcome:
        hub, terms = self.payer_bank.hub, payment.history.order
        deadline = terms.valid_for_s and datetime.now(UTC) + timedelta(seconds=terms.valid_for_s)
        order = self.orders[payment.history.name] = hub.send(
            hub.new_customer(),
            self._creditors[payment.payees[0]],
            format_decimal(*terms.amounts),
            currency=ASSET,
            deadline=deadline,
        )
        payment.id = derive_payment_id("pacs.008", order.uetr)
        is_pending = payment.first_outcome.status in ("held", "queued")
        return self._to_outcome(order, hub.wait_for_status(order, "PDNG" if is_pending else ""))

    def cancel(self, payment: Payment) -> None:
        assert self.payer_bank.hub.recall(self.orders[payment.history.name]) == "CNCL"

    def outcome(self, payment: Payment) -> Outcome:
        """Ask with a pacs.028. The final status that came unasked must be the same."""
        hub, order = self.payer_bank.hub, self.orders[payment.history.name]
        status = hub.query_status(order)
        assert status.code in FINAL_STATUSES
        assert status == hub.wait_for_status(order)
        return self._to_outcome(order, status)

    def _to_outcome(self, order: Order, status: Status) -> Outcome:
        reports = self.payer_bank.hub.find_messages("out", order.uetr, "pacs.002")
        latest = [report for report in reports if report.status == status][-1]
        return parse_outcome(" ".join(status).strip(), latest.content.decode())
