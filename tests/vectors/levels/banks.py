"""The scenes of `ChangeBank` and `ChangeAsset` in level 7's golden history.

Each one asserts its outcomes, and leaves the founding banks active.
"""

from collections.abc import Iterator
from typing import Any

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.network.proofs.bank_records import (
    BANKS_KEY,
    RECOVERY_DELAY_MS,
    RECOVERY_WINDOW_MS,
    decode_banks,
    departure_key,
)
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    ActivateSpare,
    ChangeBank,
    ChangeMembers,
    Issue,
    OpenAccount,
    Redeem,
    Ruling,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import PauseAction, RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD, NOBODY
from tests.vectors.levels.history_builder import (
    ALDER,
    GOVERNOR,
    HOUR_MS,
    HistoryBuilder,
    checkpoint_key,
    make_member,
    public_keys,
)
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, COMMITTED, DENY, MAY_HOLD
from tests.vectors.levels.queues import LARGE, UNFUNDED, QueueScenario
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR

RECOVERED_KEY = 88
NOT_INDEPENDENT = "ENDORSER_NOT_INDEPENDENT"


class BankScenario(QueueScenario):
    """Adds the governor's changes of banks, and the actions of a recovery."""

    def admission(self, bank: int, name: str = "", sender: bytes = b"") -> ChangeBank:
        """Return the admission of a bank whose secret root key is its id."""
        fields = {"name": name or f"Bank {bank}", "keys": public_keys(bank), "threshold": 1}
        return self.change_bank(
            sender or self.governor, bank, BankAction.ADMIT, seed=bytes([bank]) * 16, **fields
        )

    def admit(self, *banks: int) -> list[bytes]:
        """Admit banks, and return their root accounts."""
        self.expect(*map(self.admission, banks))
        return [self.builder.root(ParticipantId(bank)) for bank in banks]

    def govern(self, bank: int, action: BankAction, **overrides: Any) -> ChangeBank:
        return self.change_bank(self.governor, bank, action, **overrides)

    def act(self, root: bytes, action: BankAction, **fields: Any) -> ChangeBank:
        """Return a root account's action on its own bank."""
        return self.change_bank(root, self._get_bank(root), action, **fields)

    def appoint_endorser(self, root: bytes, endorser: bytes) -> ChangeBank:
        return self.act(root, BankAction.APPOINT_ENDORSER, endorser=endorser)

    def propose(self, bank: int, key: int = RECOVERED_KEY) -> ChangeBank:
        return self.govern(bank, BankAction.PROPOSE_KEYS, keys=public_keys(key), threshold=1)

    def complete(self, bank: int, key: int = RECOVERED_KEY) -> ChangeBank:
        return self.govern(bank, BankAction.COMPLETE_RECOVERY, keys=public_keys(key), threshold=1)

    def endorse_keys(self, sender: bytes, bank: int, key: int = RECOVERED_KEY) -> ChangeBank:
        fields = {"keys": public_keys(key), "threshold": 1}
        return self.change_bank(sender, bank, BankAction.ENDORSE_KEYS, **fields)

    def leave(self, bank: int) -> ChangeBank:
        return self.govern(bank, BankAction.COMPLETE_LEAVING)

    def opening(self, root: bytes) -> OpenAccount:
        fields = {"keys": public_keys(70), "threshold": 1, "tier": 2, "seed": bytes(16)}
        return self.sign(OpenAccount, root, **fields)

    def add_validator(self, number: int, bank: int) -> ChangeMembers:
        joining = (make_member(number, ParticipantId(bank)),)
        fields = {"leaving": (), "spares": (), "checkpoint_keys": (checkpoint_key(number),)}
        return self.sign(ChangeMembers, self.governor, joining=joining, **fields)

    def wait_for_delay(self) -> None:
        self.skip_to(self.now_ms + RECOVERY_DELAY_MS)

    def get_keys(self, account_id: bytes) -> tuple[bytes, ...]:
        return self.builder.ledger.accounts[account_id].keys

    def get_status(self, bank: int) -> str:
        return {entry.id: entry.status for entry in decode_banks(self.record(BANKS_KEY))}[bank]


def admit_banks(builder: HistoryBuilder) -> None:
    """Cover who admits, used ids and names, and the first payments of an admitted bank."""
    s = BankScenario(builder)
    s.expect(
        (s.admission(10, sender=s.alder), "NOT_PERMITTED"),
        (s.admission(ALDER), "BANK_EXISTS"),
        (s.admission(10, "ALDER"), "BANK_NAME_USED"),
        (s.govern(10, BankAction.SUSPEND), "UNKNOWN_PARTICIPANT"),
        s.admission(10, "Große Bank"),
        (s.admission(10, "Another bank"), "BANK_EXISTS"),
        (s.admission(11, "GROSSE  BANK"), "BANK_NAME_USED"),
        s.transfer(s.savings, root := builder.root(ParticipantId(10)), 100),
    )
    assert not any(outcome.opened for _, outcome in s.outcomes)
    (customer,) = s.open(root)
    s.expect(s.replace_seed(root), s.transfer(root, customer, 60), s.transfer(customer, s.bob, 10))
    assert (s.balance(root), s.balance(customer)) == (40, 50)


def suspend_payments(builder: HistoryBuilder) -> None:
    """Cover a suspended bank's payments, queue, holds, deals and authorizations."""
    s = BankScenario(builder)
    legs = s.leg(s.savings, s.bob, 70), s.leg(s.bob, s.savings, 7, "JPY")
    terms = 0xBA2C, legs, s.now_ms + HOUR_MS
    s.expect(
        s.set_limits(s.alder, limit_row("sent_amount", 500, action=HOLD), holder=s.savings),
        (queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        (cancelled := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        (expiring := s.queue(s.alice, s.bob, LARGE, settle_by_ms=s.now_ms + HOUR_MS), UNFUNDED),
        (held := s.payment(s.savings, s.bob, 501), HELD),
        (held_split := s.split(s.savings, (s.bob, 502), options=MAY_HOLD), HELD),
        (side := s.commit(s.savings, *terms), COMMITTED),
        (authorization := s.authorize(s.savings, s.bob, 100), AUTHORIZED),
    )
    s.expect(
        s.transfer(s.alice, s.blocked, 10),
        s.govern(ALDER, BankAction.SUSPEND),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
        (s.transfer(s.blocked, s.alice, 1), "DECLINED"),
        (s.payment(s.savings, s.bob, 501), "DECLINED"),
        (s.authorize(s.savings, s.bob, 1), "DECLINED"),
        (s.queue(s.alice, s.bob, LARGE), "DECLINED"),
        s.transfer(s.bob, s.blocked, 5),
        s.issue(s.alice, LARGE),
    )
    s.expect(
        (reverse := s.queue(s.bob, s.alice, LARGE), UNFUNDED),
        s.resolve(s.alice, cancelled, ResolveAction.CANCEL),
        s.decide(s.reviewer, held, Ruling.LET_GO),
        s.resolve(s.reviewer, held_split, ResolveAction.RELEASE),
        (s.commit(s.bob, *terms), "DECLINED"),
        (s.resolve(s.alder, authorization, DENY), "BANK_SUSPENDED"),
        (s.pause(s.alder, authorization, PauseAction.END), "BANK_SUSPENDED"),
        s.resolve(s.bob, authorization, CAPTURE),
    )
    s.skip_to(s.now_ms + 2 * HOUR_MS)
    s.sweep()
    assert s.final_label(held) == s.final_label(held_split) == "DECLINED"
    assert s.final_labels(cancelled, expiring, side) == ["REVOKED", "NOT_FUNDED", "UNMATCHED"]
    assert s.final_labels(authorization, queued, reverse) == ["SETTLED", None, None]
    assert (s.balance(s.savings), s.reserved(s.savings)) == (FUNDS_MINOR - 100, 0)
    s.expect(s.govern(ALDER, BankAction.REINSTATE), s.transfer(s.blocked, s.bob, 1))
    assert s.final_labels(queued, reverse) == ["SETTLED", "SETTLED"]


def suspend_administration(builder: HistoryBuilder) -> None:
    """Cover who suspends, and what a suspended bank can and cannot administer."""
    s = BankScenario(builder)
    governor_bank = builder.ledger.accounts[s.governor].participant
    s.expect(
        s.restrict(s.alder, s.savings, RestrictionFlag.NO_DEBITS),
        (s.change_bank(s.alice, ALDER, BankAction.SUSPEND), "NOT_PERMITTED"),
        (s.govern(governor_bank, BankAction.SUSPEND), "GOVERNORS_BANK"),
        (s.govern(ALDER, BankAction.REINSTATE), "BANK_NOT_SUSPENDED"),
        s.govern(ALDER, BankAction.SUSPEND),
        (s.govern(ALDER, BankAction.REINSTATE), "STALE"),
    )
    validators = MEMBERSHIP.decode(builder.ledger.records[MEMBERS_KEY]).members
    (validator, *_) = (entry.id for entry in validators if entry.participant == ALDER)
    spare = {"member": validator, "spare": NodeId(101), "vote_key": ZERO, "tls_key_hash": ZERO}
    refused = (
        s.govern(ALDER, BankAction.SUSPEND),
        s.opening(s.alder),
        s.rekey(s.alice, by=s.alder),
        s.seize(s.alder, s.savings, s.blocked, 1),
        s.restrict(s.alder, s.alice, RestrictionFlag.NO_DEBITS),
        s.link(s.alder, 0xBA, s.alice),
        s.set_limits(s.alder, limit_row("received_amount", 1), for_bank=True),
        s.sign(ActivateSpare, s.alder, **spare),
        s.assign_role(s.governor, "screening", s.alice),
        s.add_validator(40, ALDER),
        s.change_asset(s.governor, "JPY", issuer=ALDER),
    )
    s.expect(
        *((transaction, "BANK_SUSPENDED") for transaction in refused),
        s.assign_bank_role(s.alder, "attester", NO_ACCOUNT),
        s.replace_seed(s.alder),
        s.rekey(s.alice),
        s.restrict(s.authority, s.alice, RestrictionFlag.NO_DEBITS, order=0xBA),
    )
    assert MEMBERSHIP.decode(builder.ledger.records[MEMBERS_KEY]).members == validators
    s.expect(s.govern(ALDER, BankAction.REINSTATE), s.opening(s.alder))


def change_assets(builder: HistoryBuilder) -> None:
    """Cover a new issuer and cap, and a suspended issuer."""
    s = BankScenario(builder)
    (root,) = s.admit(12)
    (delegate,) = s.open(root)
    before = s.read_asset("EUR")
    supply_minor = before.supply_minor

    def issue_as(sender: bytes, amount: int) -> Issue:
        return s.sign(Issue, sender, creditor=root, asset="EUR", amount_minor=amount)

    s.expect(
        (s.change_asset(root, "EUR", issuer=12), "NOT_PERMITTED"),
        (s.change_asset(s.governor, "EUR", asset="USD"), "UNKNOWN_ASSET"),
        (s.change_asset(s.governor, "EUR", issuer=77), "UNKNOWN_PARTICIPANT"),
        (s.change_asset(s.governor, "EUR", supply_cap_minor=supply_minor - 1), "CAP_BELOW_SUPPLY"),
        s.change_asset(s.governor, "EUR", issuer=12, supply_cap_minor=supply_minor + 10),
        (s.change_asset(s.governor, "EUR"), "STALE"),
        (issue_as(s.central, 1), "NOT_ISSUER"),
        (issue_as(root, 11), "SUPPLY_CAP"),
        issue_as(root, 5),
        s.assign_bank_role(root, "issuer", delegate),
    )
    s.expect(
        s.govern(12, BankAction.SUSPEND),
        (issue_as(root, 1), "DECLINED"),
        (issue_as(delegate, 1), "DECLINED"),
        (s.sign(Redeem, root, asset="EUR", amount_minor=1), "DECLINED"),
        (s.calendar(root), "BANK_SUSPENDED"),
        s.change_asset(s.governor, "EUR", supply_cap_minor=supply_minor + 5),
    )
    terms = {"issuer": GOVERNOR, "supply_cap_minor": before.supply_cap_minor}
    s.expect(s.change_asset(s.governor, "EUR", **terms), issue_as(s.central, 1))
    assert s.read_asset("EUR").supply_minor == supply_minor + 6


def leave_with_funds(builder: HistoryBuilder) -> None:
    """Cover each way in which funds can be at, or on their way to, a leaving bank."""
    s = BankScenario(builder)
    (root,) = s.admit(13)
    payee, payer = s.open(root, root)
    s.expect(
        s.transfer(s.savings, payer, 30),
        (outgoing := s.authorize(payer, s.bob, 30), AUTHORIZED),
        (captured := s.authorize(s.savings, payee, 20), AUTHORIZED),
        (uncaptured := s.authorize(s.savings, payee, 40), AUTHORIZED),
        s.restrict(s.authority, s.alice, RestrictionFlag.NO_DEBITS, order=0xBB),
        (s.leave(13), "BANK_NOT_LEAVING"),
    )
    seizure = s.seize(s.authority, s.alice, root, 1, order=0xBB, cosigner=s.governor)
    s.expect(
        s.resolve(payee, captured, CAPTURE),  # its funds arrive after the block's transactions
        s.govern(13, BankAction.START_LEAVING),
        (s.resolve(payee, uncaptured, CAPTURE), "DECLINED"),
        (s.transfer(s.bob, root, 1), "DECLINED"),
        (s.issue(root, 1), "DECLINED"),
        s.endorse(s.governor, seizure),
        (seizure, "BANK_LEAVING"),
        (s.opening(root), "BANK_LEAVING"),
    )
    s.expect(
        (s.leave(13), "BANK_HOLDS_FUNDS"),
        (s.transfer(payee, root, 1), "DECLINED"),
        s.transfer(payee, s.bob, 20),
        (s.leave(13), "ACCOUNTS_UNCHECKED"),
    )
    assert s.balance(payer) == 0
    s.expect((s.leave(13), "BANK_HOLDS_FUNDS"), s.resolve(s.bob, outgoing, CAPTURE))
    s.expect(s.govern(13, BankAction.CANCEL_LEAVING), s.transfer(s.bob, root, 1))
    s.expect(s.govern(13, BankAction.START_LEAVING))
    s.expect((s.leave(13), "BANK_HOLDS_FUNDS"), s.transfer(root, s.bob, 1))
    s.expect(s.leave(13))
    s.expect(
        (s.transfer(s.bob, root, 1), "DECLINED"),
        (s.resolve(payee, uncaptured, CAPTURE), "DECLINED"),
        s.resolve(payee, uncaptured, ResolveAction.VOID),
        (s.rekey(root), "BANK_LEFT"),
        (s.govern(13, BankAction.CANCEL_LEAVING), "BANK_LEFT"),
        (s.propose(13), "BANK_LEFT"),
        (s.admission(13, "A new name"), "BANK_EXISTS"),
        (s.admission(14, "bank 13"), "BANK_NAME_USED"),
    )
    assert (s.get_status(13), s.record(departure_key(13))) == ("left", None)


def leave_with_duties(builder: HistoryBuilder) -> None:
    """Cover a leaving bank that has a validator, a network role and an asset."""
    s = BankScenario(builder)
    (root,) = s.admit(15)
    jpy_issuer = s.read_asset("JPY").issuer
    s.expect(
        s.add_validator(41, 15),
        s.assign_role(s.governor, "travel-rule", root),
        s.change_asset(s.governor, "JPY", issuer=15),
        s.govern(15, BankAction.START_LEAVING),
    )
    removal = {"leaving": (NodeId(41),), "joining": (), "spares": ()}
    s.expect(
        (s.govern(15, BankAction.START_LEAVING), "BANK_LEAVING"),
        (s.assign_role(s.governor, "governor", root), "BANK_LEAVING"),
        (s.leave(15), "BANK_HAS_VALIDATOR"),
        s.sign(ChangeMembers, s.governor, **removal),
        (s.leave(15), "BANK_HAS_ROLE"),
        s.assign_role(s.governor, "travel-rule", NO_ACCOUNT),
        (s.leave(15), "BANK_ISSUES_ASSET"),
        s.change_asset(s.governor, "JPY", issuer=jpy_issuer),
        s.leave(15),
    )
    s.expect((s.add_validator(42, 15), "BANK_LEFT"))


def recover_root_keys(builder: HistoryBuilder) -> None:
    """Cover a recovery without an objection, and withdrawn, replaced and expired proposals.

    The two disputes yield where they wait, and share this delay to keep the history short.
    """
    s = BankScenario(builder)
    disputes = resist_hostile_governor(s), resist_thief(s)
    for dispute in disputes:
        next(dispute)
    root, _ = s.admit(16, 23)
    keys = {"keys": public_keys(RECOVERED_KEY), "threshold": 1}
    s.expect(
        (s.change_bank(s.alder, 16, BankAction.PROPOSE_KEYS, **keys), "NOT_PERMITTED"),
        (s.govern(16, BankAction.WITHDRAW_PROPOSAL), "NO_PROPOSAL"),
        s.propose(16),
        s.govern(16, BankAction.WITHDRAW_PROPOSAL),
        (s.complete(16), "NO_PROPOSAL"),
        s.propose(16, key=87),
        s.propose(16),
        s.propose(23),
    )
    not_before_ms = builder.time_ms + RECOVERY_DELAY_MS
    s.skip_to(not_before_ms - 1)
    s.expect((s.complete(16), "RECOVERY_TOO_EARLY"))
    s.skip_to(not_before_ms)
    s.expect(
        (s.complete(16, key=87), "NO_PROPOSAL"),
        s.complete(16),
        (s.opening(root), "WRONG_KEYS"),
        (s.complete(16), "NO_PROPOSAL"),
    )
    assert s.get_keys(root) == public_keys(RECOVERED_KEY)
    s.expect(s.opening(root))
    for dispute in disputes:
        next(dispute, None)
    s.skip_to(not_before_ms + RECOVERY_WINDOW_MS)
    s.expect((s.complete(23), "NO_PROPOSAL"))


def resist_hostile_governor(s: BankScenario) -> Iterator[None]:
    """Cover a governor that suspends, admits a puppet, assigns roles and proposes again."""
    root, rotating, puppet = s.admit(17, 18, 19)
    s.expect(
        (s.govern(17, BankAction.APPOINT_ENDORSER, endorser=puppet), "NOT_PERMITTED"),
        s.assign_role(s.governor, "freeze-authority", puppet),
        s.govern(17, BankAction.SUSPEND),
        s.propose(17),
        s.act(root, BankAction.OBJECT),
        (s.govern(17, BankAction.WITHDRAW_OBJECTION), "NOT_PERMITTED"),
        s.govern(17, BankAction.WITHDRAW_PROPOSAL),
        s.propose(17),
        (s.endorse_keys(puppet, 17), "NOT_PERMITTED"),
        s.propose(18),
        s.rekey(rotating, key=86),
    )
    yield
    s.expect((s.complete(17), "RECOVERY_OBJECTED"), (s.complete(18), "RECOVERY_OBJECTED"))
    assert (s.get_keys(root), s.get_keys(rotating)) == (public_keys(17), public_keys(86))
    s.expect(s.act(root, BankAction.WITHDRAW_OBJECTION), s.complete(17))


def resist_thief(s: BankScenario) -> Iterator[None]:
    """Cover a thief who replaces the root keys and the endorser, queues a payment and objects."""
    root, endorser, accomplice = s.admit(20, 21, 22)
    (own_account,) = s.open(root)
    s.expect(
        (s.appoint_endorser(root, NOBODY), "UNKNOWN_HOLDER"),
        (s.appoint_endorser(root, own_account), NOT_INDEPENDENT),
        (s.appoint_endorser(root, s.governor), NOT_INDEPENDENT),
        s.appoint_endorser(root, endorser),
        s.rekey(root, key=85),
    )
    s.expect(
        s.appoint_endorser(root, accomplice),
        (stolen := s.queue(root, accomplice, 100, settle_by_ms=s.now_ms + 20 * DAY_MS), UNFUNDED),
        s.propose(20),
        s.act(root, BankAction.OBJECT),
        (s.endorse_keys(endorser, 20), "BANK_NOT_SUSPENDED"),
        s.govern(20, BankAction.SUSPEND),
        (s.appoint_endorser(root, NO_ACCOUNT), "BANK_SUSPENDED"),
        s.transfer(s.savings, root, 100),
    )
    yield
    s.expect(
        (s.complete(20), "RECOVERY_OBJECTED"),
        (s.endorse_keys(accomplice, 20), "NOT_PERMITTED"),
        (s.endorse_keys(endorser, 20, key=87), "NO_PROPOSAL"),
        s.endorse_keys(endorser, 20),
        s.act(root, BankAction.OBJECT),
        s.rekey(root, key=84),
        s.complete(20),
    )
    s.expect(s.govern(20, BankAction.REINSTATE))
    assert (s.get_keys(root), s.balance(root)) == (public_keys(RECOVERED_KEY), 100)
    assert s.final_label(stolen) == "REVOKED"


SCENARIOS = (
    admit_banks,
    suspend_payments,
    suspend_administration,
    change_assets,
    leave_with_funds,
    leave_with_duties,
    recover_root_keys,
)
