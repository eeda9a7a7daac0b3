"""Generates the workload in which banks are admitted, are suspended and leave.

It adds to the business days of level 7, so changes of status meet queued and reserved payments. An
admitted bank pays from its root account. The founding banks have the customers.
"""

from random import Random
from typing import Any, ClassVar, cast

from tallystick.network.proofs.bank_records import BANKS_KEY, BankFlag, decode_banks
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import ChangeBank, Transaction
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.codec import decode
from tests.ledger_actions import T
from tests.sim import held_payments
from tests.sim.busy_day import in_scarce_asset
from tests.sim.crypto import derive_spend_public_key
from tests.sim.plan import BANKS
from tests.sim.settling import Move
from tests.sim.strict_day import StrictDayWorkload
from tests.sim.workload import SUPPLY_CAP_MINOR, Payer
from tests.sim.world import World

LATER_BANKS = range(BANKS, BANKS + 3)
"""The ids of the banks to admit. Each is also the number of the bank's root key."""


class ConsortiumWorkload(StrictDayWorkload):
    """Adds the governor's changes of banks and assets, and the payments of admitted banks."""

    def __init__(self, world: World, holds: held_payments.HeldPaymentWorkload, rng: Random) -> None:
        super().__init__(world, holds, rng)
        self.admitted: dict[bytes, Payer] = {}
        """The root accounts of the admitted banks."""

    @classmethod
    def first_level(cls, seed: int) -> int:
        return (7, 7, 7, 6)[seed % 4]

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        super().on_outcome(height, transaction, outcome)
        if not isinstance(transaction, ChangeBank) or outcome.status != Status.SETTLED:
            return
        if transaction.action == BankAction.ADMIT:
            root = account_id(transaction.chain, ParticipantId(transaction.bank), 0)
            self.admitted[root] = Payer(root, transaction.bank, transaction.bank)

    def sign(self, kind: type[T], account: bytes, /, **fields: Any) -> T:
        payer = self.admitted.get(account)
        if payer is None:
            return super().sign(kind, account, **fields)
        values: dict[str, Any] = self.clients.common_fields(payer) | fields
        return cast("T", decode(self.clients.purse.sign(kind(**values), payer.key)))

    def _bank_root_for(self, account_id: bytes) -> bytes:
        return account_id if account_id in self.admitted else super()._bank_root_for(account_id)

    def _govern(self, bank: int, action: BankAction, **fields: Any) -> list[Transaction]:
        governor = self._root_account(self.world.genesis.governor)
        return [self.change_bank(governor, bank, action, **fields)]

    def _read_flags(self) -> dict[int, int]:
        return {entry.id: entry.flags for entry in decode_banks(self.record(BANKS_KEY))}

    def _pick_bank(self) -> int:
        admitted = (root.bank for root in self.admitted.values())
        return int(self.rng.choice([*range(BANKS), *admitted]))

    # -- moves --

    def admit_bank(self) -> list[Transaction]:
        """Admit a bank, which may already be a member."""
        bank = self.rng.choice(LATER_BANKS)
        keys = {"keys": (derive_spend_public_key(bank),), "threshold": 1}
        seed = self.rng.randbytes(16)
        return self._govern(bank, BankAction.ADMIT, name=f"bank-{bank}", seed=seed, **keys)

    def suspend_bank(self) -> list[Transaction]:
        """Suspend a bank, preferably one with a queued payment."""
        queued = self._pick_queued_payment()
        if queued is None and self.rng.random() < 0.8:
            return []
        bank = self._pick_bank() if queued is None else self._get_bank(queued.account)
        return self._govern(bank, BankAction.SUSPEND)

    def start_leaving(self) -> list[Transaction]:
        bank = self._pick_bank()
        if bank < BANKS and self.rng.random() < 0.8:
            return []
        return self._govern(bank, BankAction.START_LEAVING)

    def lift_status(self) -> list[Transaction]:
        """Reinstate a suspended bank, or keep a founding bank from leaving."""
        for bank, flags in self._read_flags().items():
            if flags & BankFlag.SUSPENDED:
                return self._govern(bank, BankAction.REINSTATE)
            if flags & BankFlag.LEAVING and bank < BANKS:
                return self._govern(bank, BankAction.CANCEL_LEAVING)
        return []

    def complete_leaving(self) -> list[Transaction]:
        """Let an admitted bank that is leaving pay out one balance, and try to leave."""
        flags = self._read_flags()
        for root in self.admitted.values():
            account = self.account(root.account)
            if account is not None and flags.get(root.bank, 0) & BankFlag.LEAVING:
                payouts = [
                    self.transfer(root.account, self._root_account(0), amount, asset=code)
                    for code, amount in account.balances
                    if amount
                ]
                return [*payouts[:1], *self._govern(root.bank, BankAction.COMPLETE_LEAVING)]
        return []

    def pay_with_admitted_bank(self) -> list[Transaction]:
        """Return a payment to an admitted bank, and one from it that may be queued or reserved."""
        if not self.admitted:
            return []
        root, (other,) = self.rng.choice(list(self.admitted)), self._sample_bank_accounts(1)
        build_payment = self.rng.choice((self.transfer, self.authorize, self._build_queued_payment))
        amount = self.rng.randint(1, 200)
        return [self.transfer(other, root, amount), build_payment(root, other, amount)]

    def change_supply_cap(self) -> list[Transaction]:
        governor = self._root_account(self.world.genesis.governor)
        supply_cap_minor = self.rng.choice((1, SUPPLY_CAP_MINOR - 1, SUPPLY_CAP_MINOR))
        return [self.change_asset(governor, "USD", supply_cap_minor=supply_cap_minor)]

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        *StrictDayWorkload.moves,
        (7, admit_bank, 14),
        (7, suspend_bank, 10),
        (7, start_leaving, 16),
        (7, lift_status, 16),
        (7, complete_leaving, 24),
        (7, pay_with_admitted_bank, 12),
        (7, in_scarce_asset(pay_with_admitted_bank), 6),
        (7, change_supply_cap, 1),
    )
