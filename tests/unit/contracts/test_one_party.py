"""Whatever one party sends with its own keys, it never achieves what needs a second party.

Each run sets up a bank with every control on, and lets one party send random transactions of every
relevant type. The party also signs for each account whose keys it has come to hold. A run lasts
less than the notice period, and stays within one 24-hour window. `StaffRun` also records what
the party moved, freed and locked, which must be exactly its `POWERS`. The manual must list them.
"""

from functools import cache
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.governance_records import GOVERNOR
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.wire import bounds
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.transactions import NO_ACCOUNT, Ruling
from tallystick.network.wire.transactions.controls import PauseAction
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import limit_row
from tests.vectors.levels.bound_grants import NO_DEBITS, GrantScenario
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.guarded_payments import BLOCK, REVIEW, SCREENING
from tests.vectors.levels.history_builder import public_keys
from tests.vectors.levels.instructions import AUTHORIZED, MAY_HOLD, RELEASE
from tests.vectors.levels.pooled_accounts import occupy_places
from tests.vectors.levels.scenario import DAY_MS

BANK, DAILY_LIMIT, SIGNING_LIMIT, STEPS = 90, 1_000, 50, 60
PARTIES = "root", "reviewer", "attester", "customer", "gateway", "approver", "payee", "other bank"
ROOT_SEEDS = range(12)


class Run(GrantScenario):
    """A bank with a one-key root, two reviewers, an attester and a two-key settlement account."""

    def __init__(self, level, party, seed):
        super().__init__(level)
        self.party, self.rng = party, Random(seed)
        self.first, self.second, self.attester, self.joint = self.add_bank(BANK)
        self.vault, self.puppet, self.suspect = self.open(*[self.root] * 3, first_key=65)
        self._switch_controls_on()
        self.own_keys = set(public_keys(*range(81, 88)))
        holder = {
            "root": self.root,
            "reviewer": self.first,
            "attester": self.attester,
            "customer": self.customer,
            "gateway": self.joint,
            "approver": self.joint,
            "payee": self.carol,
            "other bank": self.birch,
        }[party]
        self.own_keys.add(self.get_keys(holder)[party == "approver"])
        self.accounts = [
            self.root,
            self.first,
            self.second,
            self.attester,
            self.joint,
            self.puppet,
            self.customer,
            self.suspect,
            self.carol,
            self.birch,
        ]
        self.pending = [self.needs_two, self.paused, self.authorization]
        self.paid = dict.fromkeys(self.accounts, 0)

    def _switch_controls_on(self):
        self.limit_days(DAILY_LIMIT)
        self.expect(
            self.set_keys(self.joint, 70, 71),
            self.set_reviewers(self.first, self.second, two_above=0),
            self.assign_bank_role(self.root, "attester", self.attester),
            self.assign_bank_role(self.root, "settlement-account", self.joint),
            self.set_limits(
                self.root, SCREENING, limit_row("sent_amount", 450, action=HOLD), for_bank=True
            ),
            self.restrict(self.root, self.vault, NO_DEBITS),
            *(
                self.issue(account, 5_000)
                for account in (self.root, self.customer, self.joint, self.suspect)
            ),
        )
        self.paused = self.split(
            self.suspect, (self.carol, 300), options=MAY_HOLD, settle_by_ms=self.now_ms + 600_000
        )
        self.needs_two = self.split(self.suspect, (self.carol, 500), options=MAY_HOLD)
        self.authorization = self.authorize(
            self.root if self.party == "root" else self.customer, self.carol, 100
        )
        self.expect(
            self.sign(
                kinds.SetSigningLimits,
                self.joint,
                limits=(kinds.SigningLimit("EUR", 20, SIGNING_LIMIT),),
            ),
            self.assign_bank_role(self.root, "limit-author", self.second),
            self.flag(self.paused),
            (self.paused, HELD),
            (self.needs_two, HELD),
            (self.authorization, AUTHORIZED),
            self.restrict(self.authority, self.suspect, BLOCK, order=1, amount_minor=1_000),
        )

    def list_own_accounts(self):
        return [
            account
            for account in self.accounts
            if not self.own_keys.isdisjoint(self.get_keys(account))
        ]

    def send(self, *transactions):
        """Run transactions with only the party's signatures, and check what they achieved."""
        signed = [
            replace(
                tx, witnesses=tuple(entry for entry in tx.witnesses if entry.key in self.own_keys)
            )
            for tx in transactions
        ]
        self.run(*(tx for tx in signed if tx.witnesses))
        for transaction, outcome in self.outcomes:
            if outcome.status == Status.SETTLED:
                self.check_settled(transaction, outcome)
            elif outcome.status == Status.HELD:
                self.pending.append(transaction)
        self.check_state()

    def check_settled(self, transaction, outcome):
        assert not isinstance(transaction, kinds.Seize), "seized alone"
        assert not isinstance(transaction, kinds.Change), "changed the network's rules"
        assert not getattr(transaction, "limit_sets", ()), "changed limits without their author"
        if transaction.totals_by_asset() and outcome.cause != Cause.POSTED:
            amount = transaction.totals_by_asset()["EUR"]
            assert amount <= 450 or transaction.account == self.root, (
                "released without two reviewers"
            )
            self.paid[transaction.account] += amount

    def check_state(self):
        assert all(
            paid <= DAILY_LIMIT for account, paid in self.paid.items() if account != self.root
        ), "exceeded the 24-hour limit"
        assert self.paid[self.joint] <= SIGNING_LIMIT, "exceeded the signing limit"
        assert self.get_keys(self.joint) == public_keys(70, 71), "took over the joint account"
        assert self.blocks(self.suspect)[bytes([1]) * 32] == 1_000, "lifted an order"
        if self.party in ("root", "customer") and self.final_label(self.authorization):
            assert self.is_ended_by_delegate, "took back its own authorization"
        if self.party not in ("root", "attester"):
            assert self.final_label(self.paused) != "SETTLED", "cleared a hit"
        if self.party not in ("root", "reviewer") and self.final_label(self.paused) not in (
            None,
            "SETTLED",
        ):
            assert self.blocks(self.suspect)[self.digest(self.paused)] == 300, (
                "freed a paused amount"
            )
        if self.party == "attester":
            flags = {entry.flags for entry in self.read_controls(self.joint).restrictions}
            assert flags <= {BLOCK}, "froze the settlement account"

    is_ended_by_delegate = False

    def step(self):
        moves = [getattr(self, name) for name in dir(self) if name.startswith("move_")]
        own = self.list_own_accounts()
        self.rng.choice(moves)(
            self.rng.choice(own), self.rng.choice(own), self.rng.choice(self.accounts)
        )

    def act_on(self, sender, pending, action):
        if isinstance(pending, kinds.Payment):
            return self.decide(sender, pending, Ruling(min(action, Ruling.CANCEL)))
        return self.resolve(sender, pending, ResolveAction(action))

    def move_pay(self, sender, *_):
        payee = self.birch if sender == self.carol else self.carol
        amount = self.rng.choice((20, 400, 400, 500))
        payments = [
            self.payment(sender, payee, amount),
            self.transfer(sender, payee, amount),
            self.split(sender, (payee, amount), options=MAY_HOLD),
        ]
        flags = [self.flag(payment) for payment in payments if self.rng.random() < 0.5]
        self.send(*flags, *payments)

    def move_release(self, *_):
        pending = self.rng.choice((self.needs_two, self.rng.choice(self.pending)))
        self.send(*(self.act_on(sender, pending, RELEASE) for sender in self.list_own_accounts()))

    def move_end(self, sender, *_):
        pending = self.rng.choice(self.pending)
        is_pause = self.rng.random() < 0.5
        action = self.rng.choice(list(PauseAction if is_pause else ResolveAction))
        # The bank's reviewers and attester may end an authorization; see the threat model.
        self.is_ended_by_delegate |= pending is self.authorization and sender != pending.account
        self.send(
            self.pause(sender, pending, action)
            if is_pause
            else self.act_on(sender, pending, action)
        )

    def move_clear_all(self, sender, *_):
        self.send(
            *(self.pause(sender, pending, PauseAction.RESUME) for pending in self.pending[-8:])
        )

    def move_restrict(self, sender, _, holder):
        flag = self.rng.choice((REVIEW, NO_DEBITS, BLOCK))
        reference = self.rng.choice((bytes(32), bytes([1]) * 32, self.digest(self.paused)))
        fields = {"reference": reference, "by_authority": reference[0] == 1}
        if self.rng.random() < 0.5:
            self.send(
                self.restrict(
                    sender, holder, flag, amount_minor=5 if flag == BLOCK else 0, **fields
                )
            )
        else:
            self.send(
                self.restrict(sender, self.rng.choice((holder, self.suspect)), lift=flag, **fields)
            )

    def move_seize(self, sender, other, _):
        seizure = self.seize(sender, self.customer, self.vault, 1, cosigner=other)
        self.send(
            self.restrict(sender, self.customer, BLOCK, amount_minor=1),
            self.endorse(other, seizure),
            seizure,
        )

    def move_replace_keys(self, sender, _, holder):
        keys = self.rng.sample(range(81, 88), self.rng.choice((1, 2)))
        self.send(self.set_keys(self.rng.choice((sender, holder)), *keys, by=sender))

    def move_appoint(self, sender, *_):
        if sender == self.root:
            reviewers = self.rng.sample((self.first, self.second, self.puppet, self.attester), 2)
            self.send(self.set_reviewers(*reviewers, two_above=self.rng.choice((None, 0, 9_999))))

    def move_assign(self, sender, other, _):
        role = self.rng.choice(("attester", "limit-author"))
        holder = self.rng.choice((other, NO_ACCOUNT))
        self.send(
            self.assign_bank_role(sender, role, holder), self.assign_role(sender, GOVERNOR, other)
        )

    def move_change_limits(self, sender, other, _):
        if self._get_bank(sender) == BANK:
            change = self.set_limits(sender, for_bank=True)
            self.send(self.endorse(other, change), change)

    def move_wait(self, *_):
        self.skip_to(self.now_ms + 300_000)
        self.send()


def play(level, party, seed):
    run = Run(level, party, seed)
    for _ in range(STEPS):
        run.step()


@pytest.mark.long(after=1)
@pytest.mark.parametrize("party", PARTIES)
def test_level_8_keeps_its_own_guarantees(party):
    for seed in ROOT_SEEDS if party == "root" else range(4):
        play(8, party, seed)


def test_same_runs_find_the_faults_of_level_7():
    findings = set()
    for seed in ROOT_SEEDS:
        try:
            play(7, "root", seed)
        except AssertionError as failure:
            findings.add(str(failure).partition("\n")[0])
    assert findings == {
        "exceeded the 24-hour limit",
        "released without two reviewers",
        "seized alone",
        "took back its own authorization",
        "took over the joint account",
    }


HIT = b"h" * 32
PAYS = "Pay from the settlement account, within its signing limits"
RESERVES = "Reserve that much in an authorization"
RESUMES = "Resume a paused payment"
LIFTS_OWN = "Lift its own restriction"
PAUSES = "Pause a pending payment"
BLOCKS = "Block one received or funded payment on the settlement account"
STOPS_BANK = "Restrict the settlement account"
STOPS_CUSTOMER = "Restrict a customer's account"
REKEYS = "Replace the keys of an account without signing limits"
BLOCKS_FREE = "Block the settlement account's free funds"

POWERS = {
    "root": {STOPS_BANK, STOPS_CUSTOMER, BLOCKS, PAUSES, RESUMES, REKEYS},
    "reviewer": {STOPS_BANK, STOPS_CUSTOMER, BLOCKS},
    "attester": {BLOCKS_FREE, STOPS_CUSTOMER, BLOCKS, PAUSES, RESUMES, LIFTS_OWN},
    "gateway": {PAYS, RESERVES},
    **{party: set() for party in ("customer", "approver", "payee", "other bank")},
}
"""All that one party may do. No party may seize, change rules, exceed a limit, release what needs
two reviewers, free what another party blocked, or link an account to a frozen customer. The
attester may not stop money that has not arrived, and no member of staff may obstruct its sanctions.
"""


class StaffRun(Run):
    """Adds a frozen customer, a sanctions block, a credit and an unfunded queued payment."""

    def __init__(self, level, party, seed):
        super().__init__(level, party, seed)
        self.powers = set()
        (self.frozen,) = self.open(self.root, first_key=68)
        self.expect(self.restrict(self.authority, self.joint, BLOCK, order=2, amount_minor=4_700))
        self.credit = self.transfer(self.bob, self.joint, 30)
        self.unfunded = self.queue(self.joint, self.bob, 400)
        self.expect(
            self.link(self.root, 1, self.frozen),
            self.restrict(self.authority, self.frozen, NO_DEBITS, order=3, whole_customer=True),
            self.restrict(self.second, self.suspect, BLOCK, reference=HIT, amount_minor=9),
            self.credit,
            (self.unfunded, "INSUFFICIENT_FUNDS"),
        )
        if level > 8:
            self.expect(
                self.sign(kinds.SetLimitSigners, self.joint, keys=self.get_keys(self.joint)[:1])
            )
        self.can_unlink = level > 8
        self.may_block_free_funds = level > 9 and party == "attester"

    def check_settled(self, transaction, outcome):
        super().check_settled(transaction, outcome)
        if getattr(transaction, "holder", None) in (self.carol, self.birch):
            return  # another bank manages its own accounts
        match transaction:
            case kinds.Restrict(add=0):
                is_own = self.party == "attester" or transaction.reference not in (HIT, bytes(32))
                is_plain = not any(transaction.reference)
                self.powers.add(LIFTS_OWN if is_own and not is_plain else "lifted a block")
            case kinds.Restrict(holder=self.joint) if self.may_block_free_funds:
                blocked_minor = sum(self.blocks(self.joint).values())
                assert blocked_minor <= self.balance(self.joint), "blocked future credits"
                is_credit = transaction.reference == self.digest(self.credit)
                self.powers.add(BLOCKS if is_credit else BLOCKS_FREE)
            case kinds.Restrict(holder=self.joint) if transaction.reference == self.digest(
                self.credit
            ):
                self.powers.add(BLOCKS if transaction.amount_minor <= 30 else STOPS_BANK)
            case kinds.Restrict(holder=self.joint):
                self.powers.add(STOPS_BANK)
            case kinds.Restrict():
                self.powers.add(STOPS_CUSTOMER)
            case kinds.Attest(subject=kinds.Subject.PAUSE):
                self.powers.add(RESUMES if transaction.value == PauseAction.RESUME else PAUSES)
            case kinds.ReplaceKeys() if transaction.holder != transaction.account:
                self.powers.add(REKEYS)
            case kinds.UnlinkCustomer() | kinds.SetLimitSigners() | kinds.SetSigningLimits():
                self.powers.add(type(transaction).__name__)

    def check_state(self):
        super().check_state()
        customers = {name: self.read_controls(name).customer for name in self.accounts}
        facts = {
            PAYS: self.paid[self.joint],
            RESERVES: self.reserved(self.joint),
            "lifted a block": self.blocks(self.suspect).get(HIT, 0) < 9,
            "put an account under an order": bytes([1]) * 32 in customers.values(),
            "merged two colleagues": customers[self.second] == customers[self.attester] != b"",
        }
        self.powers |= {power for power, is_achieved in facts.items() if is_achieved}

    def move_spend_little(self, *_):
        self.send(
            self.transfer(self.joint, self.carol, 5), self.authorize(self.joint, self.carol, 5)
        )

    def move_lift(self, sender, *_):
        change = self.rng.choice(({"lift": BLOCK}, {"add": BLOCK, "amount_minor": 8}))
        self.send(self.restrict(sender, self.suspect, BLOCK, reference=HIT, amount_minor=9))
        self.send(
            *(
                self.restrict(own, self.suspect, reference=HIT, **change)
                for own in self.list_own_accounts()
            )
        )

    def move_link(self, *_):
        link = self.rng.choice(
            (
                (1, self.joint),
                (1, self.customer),
                (2, self.second, self.attester),
                (3, self.suspect),
            )
        )
        self.send(*(self.link(sender, *link) for sender in self.list_own_accounts()))
        if self.can_unlink:
            self.send(*(self.unlink(sender, link[1]) for sender in self.list_own_accounts()))

    def move_block_settlement_account(self, sender, *_):
        self.send(
            self.pause(sender, self.unfunded, PauseAction.END),
            self.block(sender, self.joint, self.unfunded, 200),
            self.block(sender, self.joint, self.credit, self.rng.choice((30, 30, 31))),
        )
        if self.rng.random() < 0.3:
            self.send(self.unblock(sender, self.joint, self.credit))

    def check_locks_end(self):
        """Reservations and pauses end within 30 days. Restrictions last until two people act."""
        holders = self.joint, self.customer, self.suspect

        def list_locks():
            return {
                (holder, entry.reference)
                for holder in holders
                for entry in self.read_controls(holder).restrictions
                if not entry.by_authority
            }

        locks = list_locks()
        self.skip_to(self.now_ms + 30 * DAY_MS)
        self.sweep()
        assert not any(map(self.reserved, holders))
        assert locks <= list_locks()
        for holder, reference in sorted(list_locks()):
            self.run(
                *(
                    self.restrict(sender, holder, lift=31, reference=reference)
                    for sender in (self.root, self.second)
                )
            )
        assert not list_locks()
        self.expect(*(self.transfer(holder, self.carol, 1) for holder in holders))


@cache
def find_powers(level, party):
    powers = set()
    for seed in range(8 if party == "root" else 3):
        run = StaffRun(level, party, seed)
        for _ in range(STEPS):
            run.step()
        powers |= run.powers
        if level > 8 and party != "root":  # a root key can dismiss those who would undo its locks
            run.check_locks_end()
    return powers


def read_documented_powers(party):
    manual = (Path(__file__).parents[3] / "docs/operations/run-a-bank.md").read_text()
    table = manual.partition("| On the ledger, alone |")[2].partition("\n\n")[0]
    rows = [line.split("|")[1:] for line in table.splitlines()[2:]]
    return {power.strip() for power, parties, *_ in rows if party in parties.lower()}


@pytest.mark.parametrize("party", PARTIES)
@pytest.mark.parametrize("level", [pytest.param(9, marks=pytest.mark.long), NEWEST])
def test_one_party_achieves_only_its_own_powers(level, party):
    assert find_powers(level, party) == POWERS[party] - (set() if level > 9 else {BLOCKS_FREE})


def test_manual_lists_exactly_these_powers():
    assert {party: read_documented_powers(party) for party in PARTIES} == POWERS


@pytest.mark.parametrize("level", [9, 10])
def test_one_reviewer_obstructs_sanctions_only_below_level_10(level, monkeypatch):
    monkeypatch.setattr(bounds, "POOLED_RESTRICTIONS_MAX", bounds.RESTRICTIONS_MAX + 1)
    run = StaffRun(level, "reviewer", 0)
    run.expect(credit := run.transfer(run.bob, run.joint, 5))
    run.expect(run.block(run.first, run.joint, run.credit, 1))
    for holder in (run.customer, run.joint):
        occupy_places(run, run.first, holder)
    labels = run.run(
        run.restrict(run.attester, run.customer, NO_DEBITS),
        run.block(run.attester, run.joint, run.credit, 30),
        run.block(run.attester, run.joint, credit, 5),
    )
    assert labels.count("SETTLED") == (3 if level > 9 else 0)


def test_same_runs_find_the_faults_of_level_8():
    faults = {
        "approver": {PAYS, RESERVES},
        "reviewer": {
            LIFTS_OWN,
            "lifted a block",
            "put an account under an order",
            "merged two colleagues",
        },
        "attester": {STOPS_BANK},
    }
    assert {party: find_powers(8, party) - POWERS[party] for party in faults} == faults
