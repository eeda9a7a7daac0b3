"""Builds and signs the ledger transaction for a payment. Depending on the configuration, the
transaction allows the network to hold the payment for review.
"""

import time
from typing import Final

from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Payment, Priority, Transfer
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.hold_builder import CLOCK_MS
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import envelope_of
from tallystick.wallet.errors import WalletError

HOLDS_LEVEL: Final = 3
"""The first protocol level at which a payment can be held."""
LEVEL_KNOWN_S: Final = 60.0
"""How long a lower protocol level is cached before the nodes are queried again."""
HOLD_MS_MAX: Final = 7 * 24 * 3_600_000
"""Other banks' gateways keep the message of an unsettled payment for at most eight days."""


def longest_hold_ms(max_validity_ms: int) -> int:
    """Return the longest time for which a payment may be held on a network, allowing for clock
    skew.
    """
    return min(HOLD_MS_MAX, max(max_validity_ms - CLOCK_MS, max_validity_ms // 2))


class PaymentSigner:
    """Signs the payments of one account."""

    def __init__(self, wallet: Wallet, valid_for_ms: int, hold_for_ms: int | None) -> None:
        """Set up the signer. `hold_for_ms` is how long a payment may be held, or None to disable
        holds.
        """
        self._wallet = wallet
        self._valid_for_ms = valid_for_ms
        self._hold_for_ms = hold_for_ms
        self._active_hold_ms: int | None = None
        """`hold_for_ms`, once the network is known to support holds."""
        self._level_s = float("-inf")

    @property
    def validity_ms(self) -> int:
        """How long a payment that is signed now remains valid."""
        return self._active_hold_ms or self._valid_for_ms

    async def check_level(self) -> None:
        """Check the network's protocol level. Once it supports holding payments for review, start
        signing payments that may be held.

        Raises:
            OperationalError: The protocol level matters, and no node reports it.
        """
        is_settled = self._active_hold_ms == self._hold_for_ms
        if is_settled or time.monotonic() - self._level_s < LEVEL_KNOWN_S:
            return
        try:
            found = await self._wallet.level()
        except WalletError as error:
            raise OperationalError(f"cannot read the protocol level: {error.sentence}") from None
        if all(node.error is not None for node in found.nodes):
            raise OperationalError("cannot read the protocol level: no node responds")
        self._level_s = time.monotonic()
        if found.level >= HOLDS_LEVEL:
            self._active_hold_ms = self._hold_for_ms

    def sign(
        self, id_: bytes, payee: AccountId, amount: Amount, root: bytes, now_ms: int
    ) -> Signed:
        """Build and sign a ledger payment that includes a hash commitment to its ISO 20022
        message.
        """
        wallet = self._wallet
        common = wallet.terms, wallet.account, PaymentId(id_), now_ms, self.validity_ms
        money = payee, amount.currency, amount.minor
        if self._active_hold_ms is None:
            return wallet.sign(Transfer(*envelope_of(*common, root), *money))
        envelope = envelope_of(*common, ZERO)
        return wallet.sign(Payment(*envelope, *money, int(Priority.NORMAL), request=root))
