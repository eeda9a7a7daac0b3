"""A small in-memory implementation of `Reads`, for testing the Ethereum translation layer in
isolation.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick.network.ethereum.addresses import Holder
from tallystick.network.ethereum.errors import LIMIT_EXCEEDED, RpcError
from tallystick.network.ethereum.ledger_port import Block, EthereumPayment, LogQuery
from tallystick.network.wire.reason_codes import RejectReason


@dataclass
class FakeReads:
    """An in-memory `Reads` implementation with at most one payment per block."""

    payments: dict[int, EthereumPayment] = field(default_factory=dict)
    holders: list[Holder] = field(default_factory=list)
    keys: dict[bytes, list[Holder]] = field(default_factory=dict)
    used: list[tuple[bytes, Holder]] = field(default_factory=list)
    """Each key's address with an account from which it has paid."""
    callers_accounts: list[Holder] = field(default_factory=list)
    height: int = 0
    logs_max: int = 100

    def pay(
        self, payer: bytes, payee: bytes, amount_minor: int = 1, asset: str = "USD"
    ) -> EthereumPayment:
        """Append a block that contains one payment."""
        self.height += 1
        payment = EthereumPayment(
            digest=self.height.to_bytes(32, "little"),
            height=self.height,
            index=0,
            link=fake_block_hash(self.height),
            time_ms=self.height * 1000,
            payer=payer,
            payee=payee,
            asset=asset,
            amount_minor=amount_minor,
            settled=True,
        )
        self.payments[self.height] = payment
        return payment

    def find_address_holder(self, address: bytes) -> Holder | None:
        matches = [holder for holder in self.holders if address in (holder.address, holder.account)]
        return matches[0] if matches else None

    def list_spendable_accounts(self, address: bytes) -> Sequence[Holder]:
        return self.keys.get(address, [])

    def has_paid_from(self, address: bytes, holder: Holder) -> bool:
        return (address, holder) in self.used

    def is_callers(self, holder: Holder) -> bool:
        return holder in self.callers_accounts

    def block(self, height_or_hash: int | bytes) -> Block | None:
        height = (
            height_or_hash if isinstance(height_or_hash, int) else int.from_bytes(height_or_hash)
        )
        if not 0 <= height <= self.height:
            return None
        return Block(
            height, fake_block_hash(height), fake_block_hash(max(0, height - 1)), height * 1000
        )

    def list_payments_in_block(self, height: int) -> Sequence[EthereumPayment]:
        return [self.payments[height]] if height in self.payments else []

    def payment(self, digest: bytes) -> EthereumPayment | None:
        return next(
            (candidate for candidate in self.payments.values() if candidate.digest == digest), None
        )

    def transfers(self, query: LogQuery) -> Sequence[EthereumPayment]:
        matches = [
            payment
            for payment in self.payments.values()
            if query.first <= payment.height <= query.last
            and (query.assets is None or payment.asset in query.assets)
            and (query.payers is None or payment.payer in query.payers)
            and (query.payees is None or payment.payee in query.payees)
        ]
        if len(matches) > self.logs_max:
            raise RpcError(LIMIT_EXCEEDED, "too many")
        return matches

    def last_scannable_height(self, first: int, last: int) -> int:
        return last

    def balance_minor(self, holder: Holder, asset: str, height: int) -> int:
        received = [payment for payment in self.payments.values() if payment.height <= height]
        return sum(payment.amount_minor for payment in received if payment.payee == holder.address)

    def supply_minor(self, asset: str, height: int) -> int:
        return 0

    def find_rejection_reason(
        self, payer: Holder | None, payee: Holder, asset: str, amount_minor: int
    ) -> RejectReason | None:
        return None


def fake_block_hash(height: int) -> bytes:
    return height.to_bytes(32)
