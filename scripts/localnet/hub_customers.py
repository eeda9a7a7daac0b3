"""Hub traffic with customers' accounts, which the example hub keeps at each bank."""

import random
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import permutations
from typing import Final

from localnet.example_hub import ExampleHub, parse_messages
from localnet.hub_audit import RETURN
from localnet.hub_messages import Customer, Order, generate_customer
from localnet.hub_money import LedgerMoney, audit_money
from localnet.hub_traffic import (
    MIX,
    OPENING_MINOR,
    HubTraffic,
    LedgerState,
    Submission,
    reverse_order,
)
from localnet.production import ProductionNetwork
from localnet.production_bank import ProductionBank
from tallystick.hub import HubMessage

TO_LEDGER, TO_UNKNOWN = "ledger account", "unknown account"
"""The texts of payments to a customer's own ledger account, and to an IBAN that nobody has."""
CUSTOMER_MIX: Final = (TO_LEDGER, TO_UNKNOWN, *MIX[2:])
"""The two replace plain payments."""
SENT_BY_EXAMPLE: Final = ("payment", TO_LEDGER, TO_UNKNOWN)
SEND_INTERVAL_S: Final = 0.5


class CustomerTraffic(HubTraffic):
    """The example hubs book every message, and the audit also follows the money.

    They send and resend the single ordinary payments, and return those to unknown accounts.
    `HubTraffic` sends the rest, and answers offers and recalls.
    """

    def __init__(self, network: ProductionNetwork, seed: int) -> None:
        super().__init__(network, seed)
        self._examples: dict[str, ExampleHub] = {}
        self._creditors: dict[tuple[str, str], Customer] = {}
        for bank in network.banks:
            example = ExampleHub(network.consortium.folder / f"{bank.name}-hub.sqlite")
            self._examples[bank.bic] = example
            self.hubs[bank.bic].on_content = example.receive
            self._loops.append(partial(self._send_stored_messages, bank.bic))
        for bank, other in permutations((network.bank_a, network.bank_b)):
            self._creditors[bank.bic, TO_LEDGER] = self._open_ledger_account(bank, other)
            unknown = generate_customer("Petra Lindner", bank.bic, self._rng)
            self._creditors[bank.bic, TO_UNKNOWN] = unknown

    def close(self) -> None:
        super().close()
        for example in self._examples.values():
            example.close()

    def generate_order(
        self, payer: str, rng: random.Random, text: str = "Invoice", payee: str = ""
    ) -> Order:
        order = super().generate_order(payer, rng, text, payee)
        if creditor := self._creditors.get((order.creditor.bic, text)):
            order = self._payments[order.uetr] = replace(order, creditor=creditor)
        return order

    def _open_ledger_account(self, bank: ProductionBank, other: ProductionBank) -> Customer:
        """Return a new customer whose ledger account is in both banks' payee directories."""
        customer = generate_customer("Alice Weber", bank.bic, self._rng)
        account, _ = bank.open_customer_account(customer.name, customer.iban)
        other.add_payee(customer.name, account, customer.iban)
        self._accounts[account] = bank
        return customer

    def _deliver(self, orders: Sequence[Order], text: str, resends: bool, port: int) -> bool:
        first = orders[0]
        if first.text != TO_UNKNOWN:  # a ledger customer has one too, which must stay empty
            for order in orders:
                self._examples[order.creditor.bic].open_accounts([order.creditor])
        example = self._examples[first.debtor.bic]
        if first.text in SENT_BY_EXAMPLE:
            example.enqueue(first.debtor, text)
            return True
        for order in orders:
            example.debit(order)
        return super()._deliver(orders, text, resends, port)

    def _send_stored_messages(self, bic: str) -> None:
        def send(message: HubMessage) -> list[HubMessage]:
            if message.type == RETURN:
                self._record_return(reverse_order(self._payments[message.uetr]), message.xml)
            body = self.hubs[bic].post(message.xml)
            return parse_messages(body) if body else []

        while not self._is_closed.wait(SEND_INTERVAL_S):
            self._examples[bic].send_messages(send)

    def _record_return(self, order: Order, text: str) -> None:
        with self._lock:
            if order not in self.sent_s:
                self.sent_s[order] = time.monotonic()
                self.records.orders.append(order)
                self._submissions.append(Submission(text, RETURN, [order], time.monotonic()))

    def _audit(self, ledger: LedgerState) -> list[str]:
        bics = {bank.settlement_account: bank.bic for bank in self.network.banks}
        money = LedgerMoney(
            {bic: ledger.balances_minor[account] - OPENING_MINOR for account, bic in bics.items()},
            {transfer for transfer, account in ledger.payments if account not in bics},
            ledger.blocked_minor,
        )
        books = {bic: example.read_books() for bic, example in self._examples.items()}
        return super()._audit(ledger) + audit_money(self.copy_records(), books, money)
