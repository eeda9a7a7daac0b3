"""Generates the workload from protocol level 9: named keys, two people, and many blocks."""

from functools import partial
from typing import ClassVar

from msgspec.structs import replace

from tallystick.network.proofs.governance_records import setting_digest
from tallystick.network.wire.bounds import RESTRICTIONS_MAX
from tallystick.network.wire.transactions import Appoint, SetLimitSigners, Transaction, TwoAbove
from tallystick.network.wire.transactions.codec import decode
from tests.sim.checkers.guards import FREEZE, SCREENED_ASSET
from tests.sim.crypto import derive_spend_public_key
from tests.sim.guarded import BLOCK, JOINT_KEYS, GuardedWorkload
from tests.sim.held_payments import DUAL_APPROVAL_MINOR
from tests.sim.plan import Plan
from tests.sim.settling import Move

SEPARATED_FROM = 22_000_000
"""The first seed, for both engines, that runs every workload at the newest protocol level."""


class SeparatedWorkload(GuardedWorkload):
    """Adds the transactions whose rules levels 9 and 10 change."""

    @classmethod
    def select_levels(cls, plan: Plan) -> tuple[int, int]:
        return plan.level - plan.seed % 2, plan.level

    def name_limit_signer(self) -> list[Transaction]:
        """Name one key of the joint account, and pay with the first."""
        if not (joint := self.joint_account):
            return []
        keys = (derive_spend_public_key(self.rng.choice(JOINT_KEYS)),)
        draft = replace(self.sign(SetLimitSigners, joint, keys=keys), witnesses=())
        naming = decode(self.clients.purse.sign(draft, *JOINT_KEYS))
        return self._in_turn(naming, self.transfer(joint, self._root_account(0), 1))

    def undo_with_two_people(self) -> list[Transaction]:
        """Block an amount or link an account, and let one or two people undo that."""
        if not self._customers():
            return []
        holder = self.rng.choice(self._customers())
        root = self._bank_root_for(holder)
        appointment = self.holds.appointments.get(self.clients.find_payer(holder).bank)
        if appointment is None or not appointment.two_above:
            fields = {"deciders": (holder,), "two_above": (TwoAbove("USD", DUAL_APPROVAL_MINOR),)}
            change = self.sign(Appoint, root, replaces=setting_digest(appointment), **fields)
            return self._send_setup(b"reviewers" + root, [change])
        senders = root, self.rng.choice((root, *appointment.deciders * 3))
        if self.rng.random() < 0.5:
            link = self.link(root, self.rng.randint(1, 3), holder)
            return self._in_turn(link, *(self.unlink(sender, holder) for sender in senders))
        restrict = partial(self.restrict, holder=holder, reference=self.rng.randbytes(32))
        lifts = (restrict(sender, lift=BLOCK) for sender in senders)
        return self._in_turn(restrict(root, add=BLOCK, amount_minor=1), *lifts)

    def block_many_amounts(self) -> list[Transaction]:
        """Let an attester block more amounts than a controls record takes, and lift the last."""
        if not self._customers():
            return []
        delegate = self._customers()[:3][-1]
        root = self._bank_root_for(delegate)
        if setup := self._set_up_screening(root, delegate, 0):
            return setup
        restrict = partial(self.restrict, self._find_attester(root) or root, root)
        count = max(2, RESTRICTIONS_MAX + 2 - len(self.read_controls(root).restrictions))
        *others, last = (
            restrict(BLOCK, reference=self.rng.randbytes(32), asset=SCREENED_ASSET, amount_minor=2)
            for _ in range(count)
        )
        lift = restrict(lift=BLOCK, reference=last.reference)
        return [*others, *self._in_turn(last, self.replace_seed(root), lift)]

    def freeze_under_plain_reference(self) -> list[Transaction]:
        """Let an attester freeze an account and try to lift that, before the root account does."""
        (holder,) = self._sample_accounts(1)
        if (attester := self._find_attester(holder)) is None:
            return []
        lifts = (
            self.restrict(sender, holder, lift=FREEZE)
            for sender in (attester, self._bank_root_for(holder))
        )
        return self._in_turn(self.restrict(attester, holder, FREEZE), *lifts)

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        *GuardedWorkload.moves,
        (9, name_limit_signer, 40),
        (9, undo_with_two_people, 200),
        (10, block_many_amounts, 200),
        (10, freeze_under_plain_reference, 40),
    )
