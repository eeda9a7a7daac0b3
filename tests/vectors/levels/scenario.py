"""A cast of accounts on an in-memory ledger, for the tests and golden histories of levels 4 and up.

After every block, a scenario checks that `derive_postings` explains each changed account, and that
the receipt verifier accepts each outcome.
"""

from collections import Counter, defaultdict
from functools import cache
from types import SimpleNamespace
from typing import Any, TypeAlias, cast

from tallystick.contracts.aml.rolling_window import hours_since_epoch
from tallystick.contracts.state import Account, read_level
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Finding2
from tallystick.network.proofs.control_records import CONTROLS_RECORD, CUSTOMER
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    ROLE,
    RULES_KEY,
    TIER,
    appointment_key,
    decode_limits,
    latest_limits,
    role_key,
    setting_digest,
    tier_key,
)
from tallystick.network.proofs.outcome_checks import check_outcome
from tallystick.network.proofs.postings import Posting, derive_postings
from tallystick.network.proofs.receipts import OUTCOME, Outcome, Receipt2, Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    Appoint,
    Change,
    Issue,
    NewLimit,
    NewTier,
    OpenAccount,
    RaiseLevel,
    ReplaceKeys,
    Transaction,
    TwoAbove,
)
from tallystick.network.wire.transactions.codec import decode, encode
from tests.ledger_actions import NO_CHANGE, T, TransactionBuilders
from tests.vectors.levels.history_builder import (
    ALDER,
    BIRCH,
    GOVERNOR,
    HOUR_MS,
    HistoryBuilder,
    public_keys,
)

DAY_MS = 24 * HOUR_MS
FUNDS_MINOR = 10_000
"""What each of alice, savings and bob starts with in EUR. Bob also has this amount in JPY."""

Step: TypeAlias = Transaction | tuple[Transaction, str]
"""A transaction that must settle, or one with the reason code that it must get."""


@cache
def _secrets_by_key() -> dict[bytes, int]:
    return {public_keys(byte)[0]: byte for byte in range(1, 100)}


def outcome_label(outcome: Outcome) -> str:
    """Return "SETTLED" or the outcome's reason code."""
    return "SETTLED" if outcome.status == Status.SETTLED else BY_NUMBER[outcome.reason].code


class Scenario(TransactionBuilders):
    """Opens and funds accounts in tier 2, where rules R01 and R04 are out of reach.

    Alder has the customer accounts alice, savings and blocked, the reviewers reviewer and deputy,
    and an attester. Birch has bob and carol. The central bank has the freeze authority.
    """

    asset = "EUR"
    pending_ms = 7 * DAY_MS

    def __init__(self, builder: HistoryBuilder | int) -> None:
        """Set up on an existing ledger, or on a new one at the given protocol level."""
        self.builder = HistoryBuilder(builder) if isinstance(builder, int) else builder
        self.outcomes: list[tuple[Transaction, Outcome]] = []
        """The latest block's outcomes, including those without a transaction."""
        self.ended: dict[bytes, Outcome] = {}
        """The final outcome of each payment that was pending, by digest."""
        self.central, self.alder, self.birch = map(self.builder.root, (GOVERNOR, ALDER, BIRCH))
        self.governor = self._role_holder("governor", self.central)
        self.compliance = self._role_holder("compliance", self.governor)
        opened = self.open(*[self.alder] * 6, self.birch, self.birch, self.central)
        self.alice, self.savings, self.blocked, self.reviewer, self.deputy = opened[:5]
        self.attester, self.bob, self.carol, self.authority = opened[5:]
        self.expect(
            self.change_rules({(rule, code): 10**8 for rule in (1, 4) for code in ("EUR", "JPY")}),
            *(self.issue(account, FUNDS_MINOR) for account in (self.alice, self.savings, self.bob)),
            self.issue(self.bob, FUNDS_MINOR, "JPY"),
            self.appoint(),
        )
        if read_level(self.builder.ledger).controls:
            self.assign_roles()

    def _role_holder(self, role: str, default: bytes) -> bytes:
        record = self.read_record(ROLE, role_key(role))
        return default if record is None else record.holder

    def assign_roles(self) -> None:
        self.expect(
            self.assign_role(self.governor, "freeze-authority", self.authority),
            self.assign_bank_role(self.alder, "attester", self.attester),
        )

    # -- the ledger --

    def sign(self, kind: type[T], account: bytes, /, **fields: Any) -> T:
        secrets = self._get_secrets(account)
        transaction = decode(self.builder.sign_transaction(kind, account, secrets, **fields))
        assert transaction.find_field_error() is None, transaction.find_field_error()
        return cast("T", transaction)

    def _get_secrets(self, account: bytes) -> tuple[int, ...]:
        signer = self.builder.ledger.accounts[account]
        return tuple(_secrets_by_key()[key] for key in signer.keys[: signer.threshold])

    def digest(self, transaction: Transaction) -> bytes:
        return self.builder.ledger.digester.digest(transaction)

    def record(self, key: bytes) -> bytes | None:
        return self.builder.ledger.record(key)

    def account(self, name: bytes) -> Account | None:
        return self.builder.ledger.account(name)

    @property
    def now_ms(self) -> int:
        """The time of the next block."""
        return self.builder.time_ms + 1_000

    def pick(self, from_level_8: Any, at_level_7: Any) -> Any:
        """Return the value that this ledger's level must produce."""
        return from_level_8 if read_level(self.builder.ledger).guards_pending else at_level_7

    def skip_to(self, time_ms: int) -> None:
        """Set the time of the next block."""
        assert time_ms >= self.builder.history.blocks[-1][0]
        self.builder.time_ms = time_ms - 1_000

    def balance(self, name: bytes, asset: str = "EUR") -> int:
        return self.builder.ledger.accounts[name].balance(asset)

    def reserved(self, name: bytes, asset: str = "EUR") -> int:
        return dict(self.read_controls(name).reserved).get(asset, 0)

    def findings(self, index: int = -1) -> tuple[Finding2, ...]:
        """Return the findings of a transaction of the latest block."""
        return SHOWN_FINDINGS.decode(self.builder.result.findings[index]).findings

    def final_label(self, payment: Transaction) -> str | None:
        """Return the label of a pending payment's final outcome, or None if it has not ended."""
        outcome = self.ended.get(self.digest(payment))
        return None if outcome is None else outcome_label(outcome)

    # -- blocks --

    def run(self, *transactions: Transaction) -> list[str]:
        """Execute a block and return the label of each transaction's outcome."""
        accounts_before = dict(self.builder.ledger.accounts)
        self.builder.block(*map(encode, transactions))
        result = self.builder.result
        subjects = [*transactions, *(ended.transaction for ended in result.resolved_payments)]
        self.outcomes = list(zip(subjects, map(OUTCOME.decode, result.outcomes), strict=True))
        self.ended |= {
            later_outcome.digest: later_outcome
            for _, later_outcome in self.outcomes[len(transactions) :]
        }
        self._check_postings(accounts_before)
        self._check_customers()
        if not any(isinstance(transaction, RaiseLevel) for transaction in transactions):
            self._check_receipts()
        return [outcome_label(outcome) for _, outcome in self.outcomes[: len(transactions)]]

    def expect(self, *steps: Step) -> None:
        """Execute a block and check each transaction's outcome."""
        pairs = [step if isinstance(step, tuple) else (step, "SETTLED") for step in steps]
        actual, expected = (
            self.run(*(transaction for transaction, _ in pairs)),
            [code for _, code in pairs],
        )
        comparisons = [
            (index, *pair) for index, pair in enumerate(zip(actual, expected, strict=True))
        ]
        assert actual == expected, [
            mismatch for mismatch in comparisons if mismatch[1] != mismatch[2]
        ]

    def sweep(self) -> None:
        """Run empty blocks until the expiry index has caught up."""
        cursor: bytes | None = b""
        while cursor != (cursor := self.record(b"due")):
            self.run()

    def _check_customers(self) -> None:
        """Check each customer's running totals against its accounts."""
        for key, value in self.builder.ledger.records.items():
            if key.startswith(CUSTOMER):
                customer, funds = CONTROLS_RECORD.decode(value), Counter[str]()
                for member_id in customer.members:
                    funds.update(dict(self.builder.ledger.accounts[member_id].balances))
                    funds.update(dict(self.read_controls(member_id).reserved))
                assert customer.holdings == tuple(sorted((+funds).items()))

    def _check_postings(self, accounts_before: dict[bytes, Account]) -> None:
        postings: defaultdict[bytes, list[Posting]] = defaultdict(list)
        for transaction, outcome in self.outcomes:
            for posting in derive_postings(transaction, outcome):
                postings[posting.account].append(posting)
        hour = hours_since_epoch(self.builder.time_ms)
        for holder in postings.keys() | self.builder.result.accounts.keys():
            new = self.builder.ledger.accounts[holder]
            old = accounts_before.get(holder) or Account(0, 0, 0, 1, ())
            balances = Counter(dict(old.balances))
            sent = Counter({code: window.sent_minor(hour) for code, window in old.sent})
            for entry in postings[holder]:
                balances[entry.asset] += entry.in_minor - entry.out_minor
                sent[entry.asset] += entry.sent_minor
            assert balances == Counter(dict(new.balances))
            assert sent == Counter({code: window.sent_minor(hour) for code, window in new.sent})
            assert new.began - old.began == sum(entry.began for entry in postings[holder])
            assert new.ended - old.ended == sum(entry.ended for entry in postings[holder])

    def _check_receipts(self) -> None:
        """Check the outcomes as the verifier does once a receipt's proofs have been verified."""
        header = SimpleNamespace(
            lane=0, height=self.builder.ledger.height, time_ms=self.builder.time_ms
        )
        empty: dict[str, Any] = dict.fromkeys(Receipt2.__struct_fields__)
        encoded_findings = dict(enumerate(self.builder.result.findings))
        for index, (transaction, outcome) in enumerate(self.outcomes):
            findings = (
                SHOWN_FINDINGS.decode(encoded_findings[index])
                if encoded_findings.get(index)
                else None
            )
            fields = {"version": 2, "outcome": outcome, "findings": findings}
            fields["block"] = SimpleNamespace(header=header)
            check_outcome(transaction, Receipt2(**(empty | fields)))

    # -- transactions of earlier levels --

    def open(self, *roots: bytes, first_key: int = 50) -> list[bytes]:
        """Open one account per bank in `roots`, each with a key of its own."""
        self.expect(
            *(
                self.sign(
                    OpenAccount,
                    root,
                    keys=public_keys(key),
                    threshold=1,
                    tier=2,
                    seed=bytes([key]) * 16,
                )
                for key, root in enumerate(roots, start=first_key)
            )
        )
        return [outcome.opened for _, outcome in self.outcomes[: len(roots)]]

    def issue(self, payee: bytes, amount: int, asset: str = "EUR") -> Issue:
        issuer = self.birch if asset == "JPY" else self.central
        return self.sign(Issue, issuer, creditor=payee, asset=asset, amount_minor=amount)

    def change_rules(self, limits: dict[tuple[int, str], int], tier: int = 2) -> Change:
        """Return a change of the limits with the given (rule, asset)."""
        current = latest_limits(decode_limits(self.record(RULES_KEY)))
        new_limits = tuple(
            NewLimit(*key, tier, minor, 0, setting_digest(current.get((*key, tier))))
            for key, minor in sorted(limits.items())
        )
        return self.sign(Change, self.compliance, **(NO_CHANGE | {"limits": new_limits}))

    def set_tier(self, holder: Any, tier: int) -> Change:
        new_tier = NewTier(holder, tier, setting_digest(self.read_record(TIER, tier_key(holder))))
        return self.sign(Change, self.compliance, **(NO_CHANGE | {"tiers": (new_tier,)}))

    def appoint(self, two_above: int | None = None) -> Appoint:
        """Return the appointment of Alder's two reviewers."""
        return self.sign(
            Appoint,
            self.alder,
            deciders=tuple(sorted((self.reviewer, self.deputy))),
            two_above=() if two_above is None else (TwoAbove("EUR", two_above),),
            replaces=setting_digest(self.read_record(APPOINTMENT, appointment_key(ALDER))),
        )

    def rekey(self, holder: bytes, key: int = 99, by: bytes = b"") -> ReplaceKeys:
        return self.sign(
            ReplaceKeys, by or holder, holder=holder, keys=public_keys(key), threshold=1
        )

    def upgrade(self) -> None:
        """Upgrade a ledger that still has its genesis validators by one protocol level."""
        self.expect(
            decode(
                self.builder.sign_upgrade(*self._get_secrets(self.governor), sender=self.governor)
            )
        )
