"""Property tests that compare held payments with a simple model: who may decide on them and when,
where the funds are, and that each ends exactly once.

The model keeps balances and a list of reserved funds. It has no state records, expiry windows or
Merkle leaves.
"""

from dataclasses import dataclass, field
from random import Random

from msgspec.structs import replace

from tallystick.network.proofs.governance_records import APPOINTMENT, appointment_key, replaced
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    Appoint,
    Decide,
    Payment,
    ReplaceKeys,
    Ruling,
    Transaction,
    TwoAbove,
)
from tests.deciding import money_of
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CAP,
    HOUR_MS,
    checked,
    genesis_of,
    key_of,
    rules,
    town,
)

PEOPLE_DECIDE, TWO_ABOVE = 2_000, 1_200


@dataclass
class Case:
    """A held payment in the model."""

    payment: Payment
    since: int
    let_go: str = ""
    """The reviewer who gave the first of two approvals."""


@dataclass
class Journal:
    """A simple model of balances and held payments."""

    balances: dict[bytes, int]
    keys: dict[bytes, str]
    bank: dict[bytes, int]
    officers: dict[int, set[bytes]]
    """The accounts that may review each bank's payments, including its root account."""
    four_eyes: dict[int, bool] = field(default_factory=dict)
    waiting: dict[bytes, Case] = field(default_factory=dict)
    ended: set[bytes] = field(default_factory=set)
    ends: list[tuple[bytes, str]] = field(default_factory=list)
    """The held payments that end in the current block."""

    def plays(self, said: Transaction, height: int, now: int) -> str:
        if isinstance(said, Payment):
            return self.pays(said, height)
        if isinstance(said, Decide):
            return self.decides(said, height, now)
        if isinstance(said, ReplaceKeys):
            name = next(each for each in NAMES if (key_of(each),) == said.keys)
            self.keys[said.holder] = name
        if isinstance(said, Appoint):
            bank = self.bank[said.account]
            self.officers[bank] = {said.account, *said.deciders}
            self.four_eyes[bank] = bool(said.two_above)
        return "SETTLED"

    def pays(self, said: Payment, height: int) -> str:
        large = said.amount_minor > CAP
        if said.amount_minor > PEOPLE_DECIDE:
            return "CAP_PER_PAYMENT"
        if self.balances[said.account] < said.amount_minor:
            return "INSUFFICIENT_FUNDS"
        self.balances[said.account] -= said.amount_minor
        if large:
            self.waiting[checked(said).digest] = Case(said, height)
            return "A_PERSON_DECIDES, held"
        self.balances[said.creditor] += said.amount_minor
        return "SETTLED"

    def decides(self, said: Decide, height: int, now: int) -> str:
        case = self.waiting.get(said.payment)
        who, bank = said.account, self.bank[said.account]
        cancels, officer = said.verdict == Ruling.CANCEL, who in self.officers[bank]
        if not (cancels or officer):
            return "NOT_PERMITTED"
        if (
            case is None
            or self.bank[case.payment.account] != bank
            or case.since == height
            or said.payment in {digest for digest, _ in self.ends}
            or case.payment.valid_until_ms < now
        ):
            return "NOT_WAITING"
        if cancels and who != case.payment.account:
            return "NOT_PERMITTED" if officer else "NOT_WAITING"
        if money_of(said) != money_of(case.payment):
            return "PAYMENT_DIFFERS"
        if cancels:
            self.ends.append((said.payment, "CANCELLED"))
            return "SETTLED"
        if said.verdict == Ruling.DENY:
            self.ends.append((said.payment, "DENIED"))
            return "SETTLED"
        signed = {witness.key for witness in case.payment.witnesses}
        mine = key_of(self.keys[who])
        if who == case.payment.account or mine in signed:
            return "OWN_PAYMENT"
        if self.four_eyes.get(bank) and case.payment.amount_minor > TWO_ABOVE:
            first, _, key = case.let_go.partition(" ")
            holder = bytes.fromhex(first)
            if holder not in self.officers[bank] or self.keys[holder] != key:
                case.let_go = f"{who.hex()} {self.keys[who]}"
                return "SETTLED"
            if holder == who or key_of(key) == mine:
                return "SECOND_PERSON"
        self.ends.append((said.payment, "SETTLED"))
        return "SETTLED"

    def lapse(self, digest: bytes) -> None:
        self.ends.append((digest, "NOBODY_DECIDED"))

    def close(self) -> list[str]:
        """End the block, and move the funds of the held payments that ended in it."""
        said = []
        for digest, how in self.ends:
            payment = self.waiting.pop(digest).payment
            assert digest not in self.ended
            self.ended.add(digest)
            current = key_of(self.keys[payment.account])
            if how == "SETTLED" and payment.witnesses[0].key != current:
                how = "KEYS_REPLACED"
            paid = payment.creditor if how == "SETTLED" else payment.account
            self.balances[paid] += payment.amount_minor
            said.append(how)
        self.ends = []
        return said


NAMES = tuple(f"key {number}" for number in range(40))


class Play:
    """Runs a ledger at protocol level 3 alongside its model."""

    def __init__(self, seed: int) -> None:
        self.draw = Random(seed)
        no_total = tuple(replace(rule, limit_minor=10**12) if rule.rule == 4 else rule for rule in rules())  # fmt: skip
        place = town(genesis_of(no_total), usd=20_000, eur=0)
        self.ledger = ledger = place.ledger
        ledger.raise_to(3)
        ledger.lets_people_decide(PEOPLE_DECIDE)
        rooted = ((BANK_A, "a"), (BANK_B, "b"))
        opened = ledger.play(*(ledger.opens(bank, root, [f"{root}{at}"]) for bank, root in rooted for at in (1, 2)))  # fmt: skip
        a1, a2, b1, b2 = (outcome.opened for outcome in opened)
        root_a, root_b = ledger.root(BANK_A), ledger.root(BANK_B)
        keys = {root_a: "a", root_b: "b", place.alice: "alice", place.bob: "bob", a1: "a1", a2: "a2", b1: "b1", b2: "b2"}  # fmt: skip
        self.roots = {int(BANK_A): root_a, int(BANK_B): root_b}
        bank = {name: int(ledger.accounts[name].participant) for name in keys}
        balances = {name: ledger.balance(name) for name in keys}
        self.journal = Journal(balances, keys, bank, {number: {root} for number, root in self.roots.items()})  # fmt: skip
        self.customers = [place.alice, place.bob, a1, b1]
        self.fresh = list(NAMES)
        self.seen: set[str] = set()
        self.asked: dict[bytes, Payment] = {}

    def one(self) -> Transaction:
        """Return a random transaction."""
        draw, ledger, journal = self.draw, self.ledger, self.journal
        what = draw.random()
        if what < 0.5:
            payer, payee = draw.sample(self.customers, 2)
            until = ledger.time_ms + draw.choice((70_000, 600_000, 5 * HOUR_MS, 20 * HOUR_MS))
            amount = draw.choice(
                (1, 40, CAP, CAP + 1, 900, TWO_ABOVE, TWO_ABOVE + 1, 1_500, 2_000, 2_001)
            )
            payment = ledger.asks(payer, payee, amount, journal.keys[payer], until_ms=until)
            self.asked[checked(payment).digest] = payment
            return payment
        if what < 0.9 and journal.waiting:
            half = [digest for digest, case in journal.waiting.items() if case.let_go]
            digest = draw.choice([*journal.waiting, *half * 5, *list(journal.ended)[-3:]])
            case = journal.waiting.get(digest)
            who = draw.choice(list(journal.keys))
            verdict = draw.choice((Ruling.LET_GO, Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL))
            if case is not None and draw.random() < 0.8:
                bank = journal.bank[case.payment.account]
                who = draw.choice(sorted(journal.officers[bank]))
                who = case.payment.account if verdict == Ruling.CANCEL else who
            shown = money_of(self.asked[digest])
            if draw.random() < 0.05:
                shown |= draw.choice(
                    ({"amount_minor": 7}, {"creditor": bytes(20)}, {"asset": "EUR"})
                )
            return ledger.says(
                Decide, who, journal.keys[who], payment=digest, verdict=verdict, **shown
            )
        if what < 0.93 and self.fresh:
            holder = draw.choice(list(journal.keys))
            keys = (key_of(self.fresh.pop()),)
            return ledger.says(ReplaceKeys, holder, journal.keys[holder], holder=holder, keys=keys, threshold=1)  # fmt: skip
        bank = draw.choice(list(self.roots))
        own = [name for name, where in journal.bank.items() if where == bank]
        deciders = tuple(sorted(draw.sample(own, 2)))
        above = draw.choice(((), *[(TwoAbove("USD", TWO_ABOVE),)] * 3))
        root, before = self.roots[bank], ledger.records.get(appointment_key(bank))
        replaces = replaced(None if before is None else APPOINTMENT.decode(before))
        return ledger.says(Appoint, root, journal.keys[root], deciders=deciders, two_above=above, replaces=replaces)  # fmt: skip

    def block(self, count: int) -> None:
        ledger, journal = self.ledger, self.journal
        said: list[Transaction] = []
        wanted: list[str] = []
        for _ in range(count):
            one = self.one()
            # A key or reviewer change must end the block, because the other transactions are signed
            # in advance.
            said.append(one)
            wanted.append(journal.plays(one, ledger.height + 1, ledger.time_ms))
            if isinstance(one, ReplaceKeys | Appoint):
                break
        outcomes = ledger.play(*said)
        self.seen.update(wanted)
        assert [words(each) for each in outcomes[: len(said)]] == wanted
        later = outcomes[len(said) :]
        for outcome in later:
            assert outcome.final
            if outcome.cause == Cause.LAPSED:
                case = journal.waiting[outcome.digest]
                assert case.payment.valid_until_ms < ledger.time_ms
                journal.lapse(outcome.digest)
        ends = [digest for digest, _ in journal.ends]
        assert [outcome.digest for outcome in later] == ends
        closed = journal.close()
        assert [words(outcome) for outcome in later] == closed
        self.seen.update(closed)
        assert {name: ledger.balance(name) for name in journal.balances} == journal.balances
        assert min(journal.balances.values()) >= 0
        assert sum(key.startswith(b"waiting/") for key in ledger.records) == len(journal.waiting)


def words(outcome: Outcome) -> str:
    if outcome.status == Status.SETTLED:
        return "SETTLED"
    return BY_NUMBER[outcome.reason].code + (", held" if outcome.status == Status.HELD else "")


WAYS = {
    "SETTLED", "A_PERSON_DECIDES, held", "CAP_PER_PAYMENT", "INSUFFICIENT_FUNDS", "NOT_WAITING", "NOT_PERMITTED",
    "PAYMENT_DIFFERS", "OWN_PAYMENT", "SECOND_PERSON", "DENIED", "CANCELLED", "NOBODY_DECIDED", "KEYS_REPLACED",
}  # fmt: skip


def test_money_that_waits_is_where_the_journal_says() -> None:
    seen: set[str] = set()
    for seed in range(12):
        play = Play(seed)
        for _ in range(60):
            play.ledger.time_ms += play.draw.choice((10, 1_000, 30_000, 90_000, HOUR_MS))
            play.block(play.draw.randint(0, 8))
        for _ in range(60):
            play.ledger.time_ms += HOUR_MS
            play.block(0)
        assert not play.journal.waiting, seed
        assert not [key for key in play.ledger.records if key.startswith(b"waiting/")]
        seen |= play.seen
    assert seen == WAYS
