"""Property tests that compare held payments with a simple model: who may decide on them and when,
where the funds are, and that each ends exactly once.

The model keeps balances and a list of reserved funds. It has no state records, expiry windows or
Merkle leaves.
"""

from dataclasses import dataclass, field
from random import Random

from msgspec.structs import replace

from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    appointment_key,
    setting_digest,
)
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
from tests.decision_fields import payment_fields
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CAP,
    HOUR_MS,
    default_rules,
    fake_public_key,
    make_checked,
    make_funded_ledger,
    make_genesis,
)

REVIEW_LIMIT, DUAL_APPROVAL_ABOVE = 2_000, 1_200


@dataclass
class ModelHeldPayment:
    """A held payment in the model."""

    payment: Payment
    since: int
    first_approver: str = ""
    """The reviewer who gave the first of two approvals."""


@dataclass
class LedgerModel:
    """A simple model of balances and held payments."""

    balances: dict[bytes, int]
    keys: dict[bytes, str]
    bank: dict[bytes, int]
    reviewers: dict[int, set[bytes]]
    """The accounts that may review each bank's payments, including its root account."""
    dual_approval: dict[int, bool] = field(default_factory=dict)
    waiting: dict[bytes, ModelHeldPayment] = field(default_factory=dict)
    ended: set[bytes] = field(default_factory=set)
    ending: list[tuple[bytes, str]] = field(default_factory=list)
    """The held payments that end in the current block."""

    def apply_transaction(self, transaction: Transaction, height: int, now: int) -> str:
        if isinstance(transaction, Payment):
            return self.apply_payment(transaction, height)
        if isinstance(transaction, Decide):
            return self.apply_decision(transaction, height, now)
        if isinstance(transaction, ReplaceKeys):
            key_name = next(
                candidate
                for candidate in KEY_NAMES
                if (fake_public_key(candidate),) == transaction.keys
            )
            self.keys[transaction.holder] = key_name
        if isinstance(transaction, Appoint):
            bank = self.bank[transaction.account]
            self.reviewers[bank] = {transaction.account, *transaction.deciders}
            self.dual_approval[bank] = bool(transaction.two_above)
        return "SETTLED"

    def apply_payment(self, payment: Payment, height: int) -> str:
        needs_review = payment.amount_minor > CAP
        if payment.amount_minor > REVIEW_LIMIT:
            return "CAP_PER_PAYMENT"
        if self.balances[payment.account] < payment.amount_minor:
            return "INSUFFICIENT_FUNDS"
        self.balances[payment.account] -= payment.amount_minor
        if needs_review:
            self.waiting[make_checked(payment).digest] = ModelHeldPayment(payment, height)
            return "A_PERSON_DECIDES, held"
        self.balances[payment.creditor] += payment.amount_minor
        return "SETTLED"

    def apply_decision(self, said: Decide, height: int, now: int) -> str:
        held = self.waiting.get(said.payment)
        sender, bank = said.account, self.bank[said.account]
        is_cancel, is_reviewer = said.verdict == Ruling.CANCEL, sender in self.reviewers[bank]
        if not (is_cancel or is_reviewer):
            return "NOT_PERMITTED"
        if (
            held is None
            or self.bank[held.payment.account] != bank
            or held.since == height
            or said.payment in {digest for digest, _ in self.ending}
            or held.payment.valid_until_ms < now
        ):
            return "NOT_WAITING"
        if is_cancel and sender != held.payment.account:
            return "NOT_PERMITTED" if is_reviewer else "NOT_WAITING"
        if payment_fields(said) != payment_fields(held.payment):
            return "PAYMENT_DIFFERS"
        if is_cancel:
            self.ending.append((said.payment, "CANCELLED"))
            return "SETTLED"
        if said.verdict == Ruling.DENY:
            self.ending.append((said.payment, "DENIED"))
            return "SETTLED"
        signer_keys = {witness.key for witness in held.payment.witnesses}
        reviewer_key = fake_public_key(self.keys[sender])
        if sender == held.payment.account or reviewer_key in signer_keys:
            return "OWN_PAYMENT"
        if self.dual_approval.get(bank) and held.payment.amount_minor > DUAL_APPROVAL_ABOVE:
            holder_hex, _, key_name = held.first_approver.partition(" ")
            holder = bytes.fromhex(holder_hex)
            if holder not in self.reviewers[bank] or self.keys[holder] != key_name:
                held.first_approver = f"{sender.hex()} {self.keys[sender]}"
                return "SETTLED"
            if holder == sender or fake_public_key(key_name) == reviewer_key:
                return "SECOND_PERSON"
        self.ending.append((said.payment, "SETTLED"))
        return "SETTLED"

    def expire(self, digest: bytes) -> None:
        self.ending.append((digest, "NOBODY_DECIDED"))

    def end_block(self) -> list[str]:
        """End the block, and move the funds of the held payments that ended in it."""
        results = []
        for digest, result in self.ending:
            payment = self.waiting.pop(digest).payment
            assert digest not in self.ended
            self.ended.add(digest)
            current_key = fake_public_key(self.keys[payment.account])
            if result == "SETTLED" and payment.witnesses[0].key != current_key:
                result = "KEYS_REPLACED"
            recipient = payment.creditor if result == "SETTLED" else payment.account
            self.balances[recipient] += payment.amount_minor
            results.append(result)
        self.ending = []
        return results


KEY_NAMES = tuple(f"key {number}" for number in range(40))


class ModelHarness:
    """Runs a ledger at protocol level 3 alongside its model."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        relaxed_rules = tuple(
            replace(rule, limit_minor=10**12) if rule.rule == 4 else rule
            for rule in default_rules()
        )
        world = make_funded_ledger(make_genesis(relaxed_rules), usd=20_000, eur=0)
        self.ledger = ledger = world.ledger
        ledger.upgrade_to(3)
        ledger.set_review_limit(REVIEW_LIMIT)
        bank_roots = ((BANK_A, "a"), (BANK_B, "b"))
        outcomes = ledger.execute(
            *(
                ledger.opens(bank, root, [f"{root}{index}"])
                for bank, root in bank_roots
                for index in (1, 2)
            )
        )
        a1, a2, b1, b2 = (outcome.opened for outcome in outcomes)
        root_a, root_b = ledger.root(BANK_A), ledger.root(BANK_B)
        keys = {
            root_a: "a",
            root_b: "b",
            world.alice: "alice",
            world.bob: "bob",
            a1: "a1",
            a2: "a2",
            b1: "b1",
            b2: "b2",
        }
        self.roots = {int(BANK_A): root_a, int(BANK_B): root_b}
        bank = {account_id: int(ledger.accounts[account_id].participant) for account_id in keys}
        balances = {account_id: ledger.balance(account_id) for account_id in keys}
        self.model = LedgerModel(
            balances, keys, bank, {number: {root} for number, root in self.roots.items()}
        )
        self.customers = [world.alice, world.bob, a1, b1]
        self.unused_keys = list(KEY_NAMES)
        self.seen_outcomes: set[str] = set()
        self.payments: dict[bytes, Payment] = {}

    def random_transaction(self) -> Transaction:
        """Return a random transaction."""
        rng, ledger, model = self.rng, self.ledger, self.model
        roll = rng.random()
        if roll < 0.5:
            payer, payee = rng.sample(self.customers, 2)
            until_ms = ledger.time_ms + rng.choice((70_000, 600_000, 5 * HOUR_MS, 20 * HOUR_MS))
            amount = rng.choice(
                (
                    1,
                    40,
                    CAP,
                    CAP + 1,
                    900,
                    DUAL_APPROVAL_ABOVE,
                    DUAL_APPROVAL_ABOVE + 1,
                    1_500,
                    2_000,
                    2_001,
                )
            )
            payment = ledger.asks(payer, payee, amount, model.keys[payer], until_ms=until_ms)
            self.payments[make_checked(payment).digest] = payment
            return payment
        if roll < 0.9 and model.waiting:
            half_approved = [
                digest for digest, held in model.waiting.items() if held.first_approver
            ]
            digest = rng.choice([*model.waiting, *half_approved * 5, *list(model.ended)[-3:]])
            held = model.waiting.get(digest)
            sender = rng.choice(list(model.keys))
            verdict = rng.choice((Ruling.LET_GO, Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL))
            if held is not None and rng.random() < 0.8:
                bank = model.bank[held.payment.account]
                sender = rng.choice(sorted(model.reviewers[bank]))
                sender = held.payment.account if verdict == Ruling.CANCEL else sender
            shown = payment_fields(self.payments[digest])
            if rng.random() < 0.05:
                shown |= rng.choice(
                    ({"amount_minor": 7}, {"creditor": bytes(20)}, {"asset": "EUR"})
                )
            return ledger.says(
                Decide, sender, model.keys[sender], payment=digest, verdict=verdict, **shown
            )
        if roll < 0.93 and self.unused_keys:
            holder = rng.choice(list(model.keys))
            keys = (fake_public_key(self.unused_keys.pop()),)
            return ledger.says(
                ReplaceKeys, holder, model.keys[holder], holder=holder, keys=keys, threshold=1
            )
        bank = rng.choice(list(self.roots))
        bank_accounts = [
            account_id for account_id, account_bank in model.bank.items() if account_bank == bank
        ]
        reviewers = tuple(sorted(rng.sample(bank_accounts, 2)))
        thresholds = rng.choice(((), *[(TwoAbove("USD", DUAL_APPROVAL_ABOVE),)] * 3))
        root, previous = self.roots[bank], ledger.records.get(appointment_key(bank))
        replaces = setting_digest(None if previous is None else APPOINTMENT.decode(previous))
        return ledger.says(
            Appoint,
            root,
            model.keys[root],
            deciders=reviewers,
            two_above=thresholds,
            replaces=replaces,
        )

    def block(self, count: int) -> None:
        ledger, model = self.ledger, self.model
        transactions: list[Transaction] = []
        expected: list[str] = []
        for _ in range(count):
            transaction = self.random_transaction()
            # A key or reviewer change must end the block, because the other transactions are signed
            # in advance.
            transactions.append(transaction)
            expected.append(model.apply_transaction(transaction, ledger.height + 1, ledger.time_ms))
            if isinstance(transaction, ReplaceKeys | Appoint):
                break
        outcomes = ledger.execute(*transactions)
        self.seen_outcomes.update(expected)
        assert [describe_outcome(outcome) for outcome in outcomes[: len(transactions)]] == expected
        final_outcomes = outcomes[len(transactions) :]
        for outcome in final_outcomes:
            assert outcome.final
            if outcome.cause == Cause.LAPSED:
                held = model.waiting[outcome.digest]
                assert held.payment.valid_until_ms < ledger.time_ms
                model.expire(outcome.digest)
        ending_digests = [digest for digest, _ in model.ending]
        assert [outcome.digest for outcome in final_outcomes] == ending_digests
        expected_final = model.end_block()
        assert [describe_outcome(outcome) for outcome in final_outcomes] == expected_final
        self.seen_outcomes.update(expected_final)
        assert {
            account_id: ledger.balance(account_id) for account_id in model.balances
        } == model.balances
        assert min(model.balances.values()) >= 0
        assert sum(key.startswith(b"waiting/") for key in ledger.records) == len(model.waiting)


def describe_outcome(outcome: Outcome) -> str:
    if outcome.status == Status.SETTLED:
        return "SETTLED"
    return BY_NUMBER[outcome.reason].code + (", held" if outcome.status == Status.HELD else "")


EXPECTED_OUTCOMES = {
    "SETTLED",
    "A_PERSON_DECIDES, held",
    "CAP_PER_PAYMENT",
    "INSUFFICIENT_FUNDS",
    "NOT_WAITING",
    "NOT_PERMITTED",
    "PAYMENT_DIFFERS",
    "OWN_PAYMENT",
    "SECOND_PERSON",
    "DENIED",
    "CANCELLED",
    "NOBODY_DECIDED",
    "KEYS_REPLACED",
}


def test_held_payments_and_balances_match_model() -> None:
    seen_outcomes: set[str] = set()
    for seed in range(12):
        harness = ModelHarness(seed)
        for _ in range(60):
            harness.ledger.time_ms += harness.rng.choice((10, 1_000, 30_000, 90_000, HOUR_MS))
            harness.block(harness.rng.randint(0, 8))
        for _ in range(60):
            harness.ledger.time_ms += HOUR_MS
            harness.block(0)
        assert not harness.model.waiting, seed
        assert not [key for key in harness.ledger.records if key.startswith(b"waiting/")]
        seen_outcomes |= harness.seen_outcomes
    assert seen_outcomes == EXPECTED_OUTCOMES
