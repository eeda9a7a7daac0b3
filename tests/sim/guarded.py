"""Generates the workload of protocol level 8, which half of the runs reach with payments paused.

It adds possible matches, late results, pauses of every kind of pending payment, an attester's
blocks, dual approval and an account with signing limits to the consortium's workload.
"""

from functools import partial
from random import Random
from typing import ClassVar

from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.state import BlockResult
from tallystick.network.proofs.control_records import bank_role_key
from tallystick.network.proofs.governance_records import (
    LIMITS,
    ROLE,
    RULES_KEY,
    LimitsRecord,
    decode_limits,
    setting_digest,
)
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.proofs.signing_limits import signing_limits_key
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import (
    Appoint,
    Instruction,
    Issue,
    OpenAccount,
    Payment,
    Ruling,
    SetSigningLimits,
    SigningLimit,
    Subject,
    Transaction,
    TwoAbove,
)
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.controls import (
    POSSIBLE_MATCH,
    Assessment,
    PauseAction,
    RestrictionFlag,
)
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tests.ledger_actions import limit_row
from tests.sim import held_payments
from tests.sim.checkers.guards import DAILY_LIMIT_MINOR, SCREENED_ASSET
from tests.sim.consortium import ConsortiumWorkload
from tests.sim.crypto import derive_spend_public_key
from tests.sim.settling import Move
from tests.sim.world import World

JOINT_KEYS = 90_001, 90_002
CUSTOMER_TIER, DAILY_RULE = 1, 4
SETUP_PAUSE_MS = 700
BLOCK = RestrictionFlag.BLOCK_AMOUNT
MAY_HOLD = int(InstructionOption.MAY_HOLD)


class GuardedWorkload(ConsortiumWorkload):
    """Adds the transactions whose rules level 8 changes."""

    last_level: ClassVar[int] = 8

    def __init__(self, world: World, holds: held_payments.HeldPaymentWorkload, rng: Random) -> None:
        super().__init__(world, holds, rng)
        world.chain.controls.guards.daily_limit_minor = DAILY_LIMIT_MINOR
        self.joint_account = b""
        """A customer with two keys. The other moves sign for it with the first key alone."""
        self._sequels: dict[bytes, list[Transaction]] = {}
        """The transactions to send one by one once the one with this digest has an outcome."""
        self._setup_ms: dict[bytes, int] = {}
        """When each setup was last sent."""

    @classmethod
    def first_level(cls, seed: int) -> int:
        return (8, 7, 7, 8, 7, 8, 8, 6)[seed % 8]

    @staticmethod
    def build_initial_state(level: int, genesis: Genesis) -> BlockResult:
        return _build_state_with_low_limit(level, genesis)

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        super().on_outcome(height, transaction, outcome)
        is_joint = isinstance(transaction, OpenAccount) and transaction.threshold == 2
        if is_joint and outcome.status == Status.SETTLED and not self.joint_account:
            self.joint_account = outcome.opened
        if sequel := self._sequels.pop(outcome.digest, None):
            self.scheduled += [(0, encode(first)) for first in self._in_turn(*sequel)]

    def _in_turn(self, first: Transaction, *rest: Transaction) -> list[Transaction]:
        """Return `first`, and send each other transaction after the previous one's outcome.

        One time in five they are sent without waiting, and may be ordered in any way.
        """
        if self.rng.random() < 0.2:
            return [first, *rest]
        self._sequels[self.digest(first)] = list(rest)
        return [first]

    def _send_setup(self, name: bytes, setup: list[Transaction]) -> list[Transaction]:
        """Return a setup, unless it was sent so recently that it may still settle."""
        if self.now_ms < self._setup_ms.get(name, 0) + SETUP_PAUSE_MS:
            return []
        self._setup_ms[name] = self.now_ms
        return setup

    def _find_attester(self, account: bytes) -> bytes | None:
        bank = self.clients.find_payer(account).bank
        role = self.read_record(ROLE, bank_role_key(bank, "attester"))
        return None if role is None else role.holder

    def _set_up_screening(
        self, holder: bytes, attester: bytes, if_missing: int
    ) -> list[Transaction]:
        """Return what is missing for `holder` to be screened and funded."""
        root, account, setup = self._bank_root_for(holder), self.account(holder), []
        if self._find_attester(holder) in (None, holder):
            setup.append(self.assign_bank_role(root, "attester", attester))
        if SCREENED_ASSET not in dict(self.read_controls(holder).limits):
            rows = [limit_row("screening", 0, if_missing=if_missing)]
            if holder != root:
                rows.append(limit_row("sent_amount", 1_400, action=HOLD))
            setup.append(self.set_limits(root, *rows, holder=holder, asset=SCREENED_ASSET))
        if account is None or account.balance(SCREENED_ASSET) < 12_000:
            fields = {"creditor": holder, "asset": SCREENED_ASSET, "amount_minor": 30_000}
            setup.append(self.sign(Issue, self._root_account(0), **fields))
        return setup

    def _build_holdable(self, payer: bytes, amount: int, asset: str) -> Payment | Instruction:
        payee = self.rng.choice([other for other in self._sample_accounts(2) if other != payer])
        if self.rng.random() < 0.5:
            return self.payment(payer, payee, amount, asset=asset)
        return self.split(payer, (payee, amount, asset), options=MAY_HOLD)

    def _build_decision(self, sender: bytes, held: Payment | Instruction, name: str) -> Transaction:
        """Return the `Ruling` or `ResolveAction` with this name, whichever the payment takes."""
        if isinstance(held, Instruction):
            return self.resolve(sender, held, ResolveAction[name])
        return self.decide(sender, held, Ruling[name.replace("RELEASE", "LET_GO")])

    # -- moves --

    def screen_holdable_payment(self) -> list[Transaction]:
        """Return a payment with a possible match, or one whose result arrives after it."""
        if not self._customers():
            return []
        rng = self.rng
        payer = rng.choice(self._customers()[:2])
        if setup := self._set_up_screening(payer, self._bank_root_for(payer), HOLD):
            return self._send_setup(payer, setup)
        attester = self._find_attester(payer) or payer
        payment = self._build_holdable(payer, rng.randint(300, 1_500), SCREENED_ASSET)
        if rng.random() < 0.35:
            return self._in_turn(
                payment, self.assess(attester, payment, screening_hit=rng.random() < 0.2)
            )
        value = Assessment(screening_hit=True).value | POSSIBLE_MATCH
        actions = rng.choice(((), (PauseAction.END,), (PauseAction.RESUME,), (PauseAction.RESUME,)))
        return self._in_turn(
            self.attest(attester, payment, Subject.ASSESSMENT, value),
            payment,
            *(self.pause(attester, payment, action) for action in actions),
        )

    def pause_pending_payment(self) -> list[Transaction]:
        """Pause a pending payment of any kind, and then try one way to end or resume it."""
        pools = [pool for pool in (self.pending, self.queued, self.holds.cases) if pool]
        if not pools:
            return []
        target = self.rng.choice(list(self.rng.choice(pools).values())[-8:])
        root = self._bank_root_for(target.account)
        action = self.rng.choice(
            ("RESUME", "RESUME", "END", "DENY", "CANCEL", "RELEASE", "CAPTURE")
        )
        pause = self.pause(root, target, PauseAction.PAUSE)
        if action in ("RESUME", "END"):
            until_ms = pause.valid_until_ms + 1
            return self._in_turn(
                pause, self.pause(root, target, PauseAction[action], valid_until_ms=until_ms)
            )
        if action != "CAPTURE":
            sender = target.account if action == "CANCEL" else root
            return self._in_turn(pause, self._build_decision(sender, target, action))
        if isinstance(target, Instruction) and target.is_authorization:
            return self._in_turn(pause, self._build_decision(target.capturer, target, action))
        return [pause]

    def take_back_authorization(self) -> list[Transaction]:
        payer, payee = map(self._bank_root_for, self._sample_bank_accounts(2))
        authorization = self.authorize(payer, payee, self.rng.randint(1, 200))
        action = self.rng.choice((PauseAction.PAUSE, PauseAction.END))
        return self._in_turn(authorization, self.pause(payer, authorization, action))

    def lift_block(self) -> list[Transaction]:
        """Let the root account or the attester lift one of an account's blocked amounts."""
        holder = self.rng.choice(self._customers()[:2] or self._sample_accounts(1))
        entries = [entry for entry in self.read_controls(holder).restrictions if entry.creditor]
        if not entries:
            return []
        root = self._bank_root_for(holder)
        sender = self.rng.choice((root, root, self._find_attester(holder) or root))
        reference = self.rng.choice(entries).reference
        return [self.restrict(sender, holder, lift=BLOCK, reference=reference)]

    def block_incoming_payment(self) -> list[Transaction]:
        """Let an attester block a credit on its bank's root account, lift that, and try again."""
        if len(self._customers()) < 3:
            return []
        delegate = self._customers()[2]
        root = self._bank_root_for(delegate)
        if setup := self._set_up_screening(root, delegate, 0):
            return self._send_setup(root, setup)
        attester, amount = self._find_attester(root) or root, self.rng.randint(1, 200)
        payer = self._root_account(1 if root == self._root_account(0) else 0)
        credit = self.transfer(payer, root, amount, asset=SCREENED_ASSET)
        reference = self.digest(credit)
        block = partial(
            self.restrict, attester, root, BLOCK, reference=reference, asset=SCREENED_ASSET
        )
        return self._in_turn(
            credit,
            block(amount_minor=amount + (self.rng.random() < 0.2)),
            self.restrict(attester, root, lift=BLOCK, reference=reference),
            block(amount_minor=amount),
        )

    def release_under_dual_approval(self) -> list[Transaction]:
        """Set up, remove or extend dual approval, or let two accounts release a large payment."""
        if not self._customers():
            return []
        payer, rng = self._customers()[0], self.rng
        root, bank = self._bank_root_for(payer), self.clients.find_payer(payer).bank
        staff = [name for name in self._customers()[1:] if self._bank_root_for(name) == root]
        appointment = self.holds.appointments.get(bank)
        if appointment is None or rng.random() < 0.3:
            is_set = appointment is None or rng.random() < 0.4
            fields = {
                "deciders": tuple(sorted(staff[:2])),
                "two_above": (TwoAbove("USD", held_payments.DUAL_APPROVAL_MINOR),)
                if is_set
                else (),
            }
            change = self.sign(Appoint, root, replaces=setting_digest(appointment), **fields)
            return self._send_setup(b"reviewers", [change])
        held = self._build_holdable(payer, held_payments.DUAL_APPROVAL_MINOR + 1, "USD")
        fields = {"creditor": payer, "asset": "USD", "amount_minor": 6_000}
        approvals = [self._build_decision(name, held, "RELEASE") for name in (root, *staff[:1])]
        return self._in_turn(self.sign(Issue, self._root_account(0), **fields), held, *approvals)

    def cancel_with_one_key(self) -> list[Transaction]:
        """Open the joint account, set its signing limits, or let one key pay and cancel."""
        joint = self.joint_account
        if not joint:
            keys = tuple(sorted(map(derive_spend_public_key, JOINT_KEYS)))
            fields = {"keys": keys, "threshold": 2, "tier": CUSTOMER_TIER, "seed": bytes(16)}
            opening = self.sign(OpenAccount, self._root_account(1), **fields)
            self.clients.new_keys[opening.id] = JOINT_KEYS[0]
            return self._send_setup(b"joint account", [opening]) if self._customers() else []
        funding = self.sign(
            Issue, self._root_account(0), creditor=joint, asset="USD", amount_minor=4_000
        )
        if self.record(signing_limits_key(joint)) is None:
            limits = tuple(
                SigningLimit(code, 9_000, 10**6) for code in ("CHF", "EUR", "GBP", "USD")
            )
            draft = replace(self.sign(SetSigningLimits, joint, limits=limits), witnesses=())
            return self._send_setup(
                b"limits", [decode(self.clients.purse.sign(draft, *JOINT_KEYS))]
            )
        held = self._build_holdable(joint, held_payments.CAP_MINOR + 1, "USD")
        return self._in_turn(funding, held, self._build_decision(joint, held, "CANCEL"))

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        *ConsortiumWorkload.moves,
        (7, screen_holdable_payment, 130),
        (7, pause_pending_payment, 45),
        (7, take_back_authorization, 8),
        (7, ConsortiumWorkload.name_settlement_account, 10),
        (7, lift_block, 20),
        (7, block_incoming_payment, 25),
        (7, release_under_dual_approval, 30),
        (7, cancel_with_one_key, 35),
    )


def _build_state_with_low_limit(level: int, genesis: Genesis) -> BlockResult:
    """Return an initial state in which customers reach the 24-hour limit of the screened asset."""
    state = held_payments.build_initial_state(level, genesis)
    limits = tuple(
        replace(limit, limit_minor=DAILY_LIMIT_MINOR)
        if (limit.rule, limit.asset, limit.tier) == (DAILY_RULE, SCREENED_ASSET, CUSTOMER_TIER)
        else limit
        for limit in decode_limits(state.records[RULES_KEY])
    )
    state.records[RULES_KEY] = LIMITS.encode(LimitsRecord(2, limits))
    return state
