"""A small in-memory implementation of `Reads`, for testing the Ethereum translation layer in
isolation.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick.network.ethereum.addresses import Holder
from tallystick.network.ethereum.errors import TOO_MUCH, RpcError
from tallystick.network.ethereum.ledger_port import Block, EthereumPayment, LogQuery
from tallystick.network.wire.reason_codes import RejectReason


@dataclass
class Shelf:
    """An in-memory `Reads` implementation with at most one payment per block."""

    payments: dict[int, EthereumPayment] = field(default_factory=dict)
    holders: list[Holder] = field(default_factory=list)
    keys: dict[bytes, list[Holder]] = field(default_factory=dict)
    height: int = 0
    logs_max: int = 100

    def pay(
        self, payer: bytes, payee: bytes, amount_minor: int = 1, asset: str = "USD"
    ) -> EthereumPayment:
        """Append a block that contains one payment."""
        self.height += 1
        made = EthereumPayment(
            digest=self.height.to_bytes(32, "little"),
            height=self.height,
            index=0,
            link=link_at(self.height),
            time_ms=self.height * 1000,
            payer=payer,
            payee=payee,
            asset=asset,
            amount_minor=amount_minor,
            settled=True,
        )
        self.payments[self.height] = made
        return made

    def holder_at(self, address: bytes) -> Holder | None:
        found = [each for each in self.holders if address in (each.address, each.account)]
        return found[0] if found else None

    def spent_by(self, address: bytes) -> Sequence[Holder]:
        return self.keys.get(address, [])

    def block(self, which: int | bytes) -> Block | None:
        height = which if isinstance(which, int) else int.from_bytes(which)
        if not 0 <= height <= self.height:
            return None
        return Block(height, link_at(height), link_at(max(0, height - 1)), height * 1000)

    def payments_in(self, height: int) -> Sequence[EthereumPayment]:
        return [self.payments[height]] if height in self.payments else []

    def payment(self, digest: bytes) -> EthereumPayment | None:
        return next((each for each in self.payments.values() if each.digest == digest), None)

    def transfers(self, wanted: LogQuery) -> Sequence[EthereumPayment]:
        found = [
            each
            for each in self.payments.values()
            if wanted.first <= each.height <= wanted.last
            and (wanted.assets is None or each.asset in wanted.assets)
            and (wanted.payers is None or each.payer in wanted.payers)
            and (wanted.payees is None or each.payee in wanted.payees)
        ]
        if len(found) > self.logs_max:
            raise RpcError(TOO_MUCH, "too many")
        return found

    def reach(self, first: int, last: int) -> int:
        return last

    def balance_minor(self, holder: Holder, asset: str, height: int) -> int:
        received = [each for each in self.payments.values() if each.height <= height]
        return sum(each.amount_minor for each in received if each.payee == holder.address)

    def supply_minor(self, asset: str, height: int) -> int:
        return 0

    def fault(
        self, payer: Holder | None, payee: Holder, asset: str, amount_minor: int
    ) -> RejectReason | None:
        return None


def link_at(height: int) -> bytes:
    return height.to_bytes(32)
