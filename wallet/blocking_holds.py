"""The calls of `wallet._api.holds` for programs without an event loop: a part of `BlockingWallet`."""

from collections.abc import Coroutine, Mapping, Sequence
from decimal import Decimal
from typing import Any, TypeVar

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import AccountId, PaymentId, TxDigest
from tallystick.network.wire.transactions import Subject
from tallystick.wallet._api.holds import Waiting
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.account_limits import Limits
from tallystick.wallet.core.outcomes import FinalOutcome, Interim, Outcome, Reference
from tallystick.wallet.history.held_payments import WaitingPayment

T = TypeVar("T")


class BlockingDeciding:
    """See the module."""

    wallet: Wallet

    def end_of(
        self, payment: Interim | Reference, *, timeout_s: float | None = None
    ) -> FinalOutcome:
        return self._run(self.wallet.end_of(payment, timeout_s=timeout_s))

    def waiting(self) -> list[WaitingPayment]:
        return self._run(self.wallet.waiting())

    def let_go(
        self,
        payment: Waiting,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
    ) -> Outcome:
        return self._run(self.wallet.let_go(payment, id=id, timeout_s=timeout_s))

    def deny(
        self,
        payment: Waiting,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
    ) -> Outcome:
        return self._run(self.wallet.deny(payment, id=id, timeout_s=timeout_s))

    def cancel(
        self,
        payment: Waiting,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
    ) -> Outcome:
        return self._run(self.wallet.cancel(payment, id=id, timeout_s=timeout_s))

    def appoint(
        self,
        deciders: Sequence[AccountId | str],
        two_above: Mapping[str, Decimal | str] | None = None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        timeout_s: float | None = None,
    ) -> Outcome:
        call = self.wallet.appoint(
            deciders, two_above, id=id, valid_for_s=valid_for_s, timeout_s=timeout_s
        )
        return self._run(call)

    def attest(
        self,
        payment: TxDigest | bytes | str,
        subject: Subject,
        value: int,
        *,
        basis: bytes = ZERO,
        valid_for_s: int | None = None,
        timeout_s: float | None = None,
    ) -> Outcome:
        call = self.wallet.attest(
            payment, subject, value, basis=basis, valid_for_s=valid_for_s, timeout_s=timeout_s
        )
        return self._run(call)

    def limits(self, account: AccountId | str | None = None) -> Limits:
        return self._run(self.wallet.limits(account))

    def _run(self, call: Coroutine[Any, Any, T], *, lasts: bool = False) -> T:
        """`BlockingWallet` does it."""
        raise NotImplementedError
