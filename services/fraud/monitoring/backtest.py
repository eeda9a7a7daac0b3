"""Replays past payments against a draft and the active rules, and counts what each would flag.

A backtest writes nothing. It counts only the bank's own payments and uses only its own labels.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.fraud_dispositions import list_dispositions
from tallystick.services.fraud.activity_store.temporary_store import open_temporary_activities
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.history.cells import OTHER_BANK
from tallystick.services.fraud.monitoring.rules import Hit, RuleSet, iter_observations
from tallystick.services.fraud.payment_record import UNSPECIFIED, LabelledPayment
from tallystick.services.fraud.payment_source import iter_payment_batches

EXAMPLES_MAX: Final = 3
"""Number of recent matches that a report shows."""
_BATCH_SIZE: Final = 5_000


@dataclass(slots=True)
class Tally:
    """A number of payments, and how many of them are labelled as fraud or as legitimate."""

    payments: int = 0
    fraud: int = 0
    legitimate: int = 0

    def add(self, payment: LabelledPayment) -> None:
        self.payments += 1
        self.fraud += payment.is_fraud
        self.legitimate += payment.is_labelled and not payment.is_fraud

    @property
    def precision(self) -> float | None:
        """The share of fraud among the labelled payments, or None if there are none."""
        labelled = self.fraud + self.legitimate
        return self.fraud / labelled if labelled else None


@dataclass(slots=True)
class RuleResult:
    """What one rule of the draft would have done."""

    in_scope: int = 0
    flagged: Tally = field(default_factory=Tally)
    customers: set[bytes] = field(default_factory=set)
    flagged_by_active: int = 0
    """Number of payments that the active rule of the same name flags."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A payment that the draft or the active rules flag."""

    payment: LabelledPayment
    draft_hits: list[Hit]
    active_hits: list[Hit]


class Backtest:
    """Accumulates the results of a backtest. Payments must be added in chronological order."""

    def __init__(
        self,
        draft: RuleSet,
        active: RuleSet | None = None,
        since_ms: int = 0,
        on_finding: Callable[[Finding], None] | None = None,
    ) -> None:
        """Payments before `since_ms` only build up the accounts' history."""
        self.draft = draft
        self.active = active
        self.rules = {rule.name: RuleResult() for rule in draft.rules}
        self.total = Tally()
        self.flagged = Tally()
        self.held = Tally()
        self.flagged_by_active = Tally()
        self.added = Tally()
        self.removed = Tally()
        self.patterns: defaultdict[str, list[int]] = defaultdict(lambda: [0, 0])
        """The numbers of flagged and of all payments, by fraud pattern."""
        self.examples: deque[Finding] = deque(maxlen=EXAMPLES_MAX)
        self.first_ms = self.last_ms = 0
        self.notes: list[str] = []
        """Limits of the input that the reader of the report should know."""
        self._since_ms = since_ms
        self._on_finding = on_finding
        self.history = PaymentHistory()

    def add(self, record: LabelledPayment) -> None:
        """Evaluate one payment outcome, then add it to the history."""
        payment = record.payment
        observations = list(iter_observations(self.draft.bank, self.history, payment))
        if observations and payment.time_ms >= self._since_ms:
            self.first_ms = self.first_ms or payment.time_ms
            self.last_ms = payment.time_ms
            for rule in self.draft.rules:
                if any(map(rule.applies_to, observations)):
                    self.rules[rule.name].in_scope += 1
            draft_hits: list[Hit] = []
            active_hits: list[Hit] = []
            for observation in observations:
                draft_hits.extend(self.draft.find_hits(observation))
                if self.active:
                    active_hits.extend(self.active.find_hits(observation))
            self._record_finding(Finding(record, draft_hits, active_hits))
        self.history.record_payment(payment.between_parties())

    def _record_finding(self, finding: Finding) -> None:
        """Count a payment in the overall, per-rule and per-pattern tallies that apply to it."""
        payment = finding.payment
        for tally, applies in (
            (self.total, True),
            (self.flagged, finding.draft_hits),
            (self.held, any(draft_hit.rule.action == "hold" for draft_hit in finding.draft_hits)),
            (self.flagged_by_active, finding.active_hits),
            (self.added, finding.draft_hits and not finding.active_hits),
            (self.removed, finding.active_hits and not finding.draft_hits),
        ):
            if applies:
                tally.add(payment)
        for hit in finding.draft_hits:
            self.rules[hit.rule.name].flagged.add(payment)
            self.rules[hit.rule.name].customers.add(hit.customer)
        for hit in finding.active_hits:
            if hit.rule.name in self.rules:
                self.rules[hit.rule.name].flagged_by_active += 1
        if payment.is_fraud:
            flagged_count, total_count = self.patterns[payment.pattern]
            flagged_count += bool(finding.draft_hits)
            self.patterns[payment.pattern] = [flagged_count, total_count + 1]
        if finding.draft_hits:
            self.examples.append(finding)
        if self._on_finding is not None and (finding.draft_hits or finding.active_hits):
            self._on_finding(finding)

    def recall(self, flagged: Tally) -> float | None:
        """Return the share of all labelled fraud that is among `flagged`, or None without any."""
        return flagged.fraud / self.total.fraud if self.total.fraud else None


async def replay_ledger(backtest: Backtest, books: Books, settings: FeatureSettings) -> None:
    """Add every payment in the books database, labelled with the bank's own dispositions."""
    labels = {
        disposition.position: disposition.is_fraud
        for disposition in await books.database.read(list_dispositions)
        if disposition.house == backtest.draft.bank
    }
    async with open_temporary_activities() as activities:
        backtest.history = PaymentHistory(activities)
        async for payments in iter_payment_batches(books, _BATCH_SIZE, settings, with_parties=True):
            await backtest.history.load(payments)
            for payment in payments:
                label = labels.get(payment.position)
                payment_id = str(decode_position(payment.position))
                pattern = "fraud" if label else ""
                is_labelled = label is not None
                backtest.add(LabelledPayment(payment, pattern, is_labelled, id=payment_id))
    if labels:
        backtest.notes.append(
            "The labels are your officers' dispositions of model alerts. Fraud that nobody "
            "reviewed is not counted, so the true recall can be lower."
        )


def replay_history(backtest: Backtest, payments: Iterable[LabelledPayment], own_bank: int) -> None:
    """Add the payments of a history file.

    `own_bank` is the number by which the file identifies the bank. An account without a bank
    counts as the bank's own.

    Raises:
        OperationalError: The file names only other banks.
    """
    bank_mapping = dict.fromkeys((own_bank, UNSPECIFIED), backtest.draft.bank)
    has_own_bank = lacks_banks = False
    for record in payments:
        payer_bank = record.payment.bank
        payee_bank = record.payment.payee_bank
        if payer_bank in bank_mapping or payee_bank in bank_mapping:
            has_own_bank = True
        if payer_bank == payee_bank == UNSPECIFIED:
            lacks_banks = True
        payment = replace(
            record.payment,
            bank=bank_mapping.get(payer_bank, OTHER_BANK),
            payee_bank=bank_mapping.get(payee_bank, OTHER_BANK),
        )
        backtest.add(replace(record, payment=payment))
    if not has_own_bank:
        raise OperationalError(
            "no payment in the file belongs to your bank; specify --own-bank with your bank's "
            "name or BIC as the file spells it"
        )
    if lacks_banks:
        backtest.notes.append(
            "Some rows name neither the payer's nor the payee's bank, so both accounts were "
            "treated as your customers. Add payer_bank and payee_bank columns for exact counts."
        )
