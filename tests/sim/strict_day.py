"""Generates the workload of protocol level 7, which most runs reach with payments pending.

It adds new seeds, delegated issuers, plain payments between settlement accounts, and orders that
recall reserved funds to the busy business days of level 6.
"""

from typing import ClassVar

from tallystick.network.wire.transactions import NO_ACCOUNT, Issue, Transaction
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.sim.busy_day import BusyDay, in_scarce_asset
from tests.sim.settling import AUTHORITY, Move


class StrictDayWorkload(BusyDay):
    """Adds the transactions whose rules level 7 introduces or changes."""

    last_level: ClassVar[int] = 7

    @classmethod
    def first_level(cls, seed: int) -> int:
        return (6, 6, 7, 6, 5, 6, 7, 3)[seed % 8]

    def renew_seed(self) -> list[Transaction]:
        """Replace a seed, preferably that of an account with a pending instruction."""
        instruction = self._pick_instruction()
        holder = self._sample_accounts(1)[0] if instruction is None else instruction.account
        sender = self.rng.choice((holder, self._bank_root_for(holder)))
        return [self.replace_seed(holder, sender, seed=self.rng.randbytes(16))]

    def transfer_between_banks(self) -> list[Transaction]:
        payer, payee = self._sample_bank_accounts(2)
        return [self.transfer(payer, payee, self.rng.randint(1, 200))]

    def recall_reserved_funds(self) -> list[Transaction]:
        """Freeze a pending instruction's payer, deny it as the authority, and lift the order."""
        instruction, authority = self._pick_instruction(), self._root_account(AUTHORITY)
        if instruction is None:
            return []
        payer, flag = instruction.account, RestrictionFlag.NO_DEBITS
        return [
            self.restrict(authority, payer, flag, order=3),
            self.resolve(authority, instruction, ResolveAction.DENY),
            self.restrict(authority, payer, lift=flag, order=3),
        ]

    def issue_through_delegate(self) -> list[Transaction]:
        """Assign or revoke the `issuer` role of an account's bank, and let that account issue."""
        delegate, payee = self._sample_accounts(2)
        holder = self.rng.choice((delegate, delegate, NO_ACCOUNT))
        return [
            self.assign_bank_role(self._bank_root_for(delegate), "issuer", holder),
            self.sign(Issue, delegate, creditor=payee, asset="USD", amount_minor=500),
        ]

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        *BusyDay.moves,
        (5, BusyDay.split_payment, 3),
        (6, in_scarce_asset(transfer_between_banks), 6),
        (6, recall_reserved_funds, 2),
        (7, renew_seed, 5),
        (7, issue_through_delegate, 2),
    )
