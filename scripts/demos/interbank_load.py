"""Keeps wallets paying in the background while a demo disrupts the network."""

import threading
from concurrent.futures import Future, ThreadPoolExecutor
from decimal import Decimal
from typing import Final

from demos.network import THREADS_MAX, require_settled
from localnet.waiting import wait_until
from tallystick import BlockingWallet, Settled

AMOUNT_MINOR: Final = 3_21
PAUSE_S: Final = 0.1
"""The pause between one payer's payments."""


class InterbankLoad:
    """Each payer sends one payment after another through the SDK, and verifies its receipt."""

    def __init__(self) -> None:
        self.settled: list[list[Settled]] = []
        """Each payer's settled payments."""
        self.stopping = threading.Event()
        self._pool = ThreadPoolExecutor(THREADS_MAX)
        self._payers: list[Future[None]] = []

    def add_payer(self, wallet: BlockingWallet, payee: str) -> list[Settled]:
        """Start paying, and return the list to which the settled payments are appended."""
        payments: list[Settled] = []

        def pay_until_stopped() -> None:
            while not self.stopping.wait(PAUSE_S):
                outcome = wallet.pay(payee, Decimal(AMOUNT_MINOR).scaleb(-2), "USD")
                payments.append(require_settled(outcome))

        self.settled.append(payments)
        self._payers.append(self._pool.submit(pay_until_stopped))
        return payments

    def wait_for_progress(self, count: int = 1) -> None:
        """Wait until every payer has settled `count` more payments."""
        targets = [(payments, len(payments) + count) for payments in self.settled]

        def has_progressed() -> bool:
            for payer in filter(Future.done, self._payers):
                payer.result()
            return all(len(payments) >= target for payments, target in targets)

        wait_until(has_progressed, "payments stopped settling")

    def stop(self) -> list[Settled]:
        """Stop paying, and return all payments. Raise `ScriptError` if one did not settle."""
        self.stopping.set()
        for payer in self._payers:
            payer.result()
        return [payment for payments in self.settled for payment in payments]
