"""Scores a stream of payments with the active model, and keeps the account history and online model
up to date.

This module uses no clock or database, so a replay to the same position gives the same scores.
`services.fraud.service` supplies the payments and handles the results, and
`services.fraud.prescored_payments` tracks payments that are not yet ordered.
"""

from collections import defaultdict, deque
from collections.abc import Sequence

import msgspec
from msgspec import Struct

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.store.fraud_tables import DriftedFeature, Reason
from tallystick.services.fraud.drift import DRIFT_SAMPLE_SIZE, AnomalyRate, drifted
from tallystick.services.fraud.explanations import reasons_for
from tallystick.services.fraud.features import Features, Inspector, PaymentHistory
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.half_space_trees import DIGEST, OnlineTrees
from tallystick.services.fraud.models.score_scale import Model
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.settings_log import SettingsLog


class ScoredPayment(Struct, frozen=True, gc=False):
    """A payment with its features, its score, and the model that scored it."""

    payment: ObservedPayment
    features: Features
    score: int
    """The score in basis points."""
    model: Model

    def reasons(self) -> tuple[Reason, ...]:
        """Return the reasons for the score, strongest first. This costs as much as ten scores."""
        return reasons_for(self.features, self.model.weights(self.features))


class PaymentScorer:
    """The scoring state for one stream of payments: account history, models and drift
    statistics.
    """

    def __init__(self, model: TrainedTrees | None = None) -> None:
        self.memory = PaymentHistory()
        self.settings = SettingsLog()
        """The thresholds and kinds of customer, which callers apply to each payment first."""
        self.trees: defaultdict[int, OnlineTrees] = defaultdict(OnlineTrees)
        """The online model of each payer bank."""
        self.model = model
        """The approved model, or None if the online model is active."""
        self.shadow: TrainedTrees | None = None
        """The model awaiting approval. It also scores ordered payments, but its scores have no
        effect.
        """
        self.odd, self.shadow_odd = AnomalyRate(), AnomalyRate()
        self._last: deque[Features] = deque(maxlen=DRIFT_SAMPLE_SIZE)

    @property
    def digest(self) -> bytes:
        """The digest of the active model."""
        return DIGEST if self.model is None else self.model.digest

    def use(self, model: TrainedTrees | None, shadow: TrainedTrees | None) -> None:
        """Switch the active and shadow models, starting with the next payment.

        Raises:
            HistoryOutdated: A model reads features that the loaded history cannot compute.
        """
        self.memory.require(
            max((each.feature_version for each in (model, shadow) if each), default=1)
        )
        before = self.digest
        self.model, self.shadow, self.shadow_odd = model, shadow, AnomalyRate()
        if self.digest != before:
            self.odd = AnomalyRate()

    def scores(self, compared: Sequence[tuple[ObservedPayment, Features]]) -> list[ScoredPayment]:
        """Score these payments without updating the history. Payments that the online model cannot
        score yet are omitted.
        """
        if self.model is not None:
            marks = self.model.scores([features for _, features in compared])
            return [ScoredPayment(*each, mark, self.model) for each, mark in zip(compared, marks, strict=True)]  # fmt: skip
        found = []
        for payment, features in compared:
            trees = self.trees[payment.bank]
            if (mark := trees.score(features)) is not None:
                found.append(ScoredPayment(payment, features, mark, trees))
        return found

    def take_all(
        self, payments: Sequence[ObservedPayment], inspect: Inspector | None = None
    ) -> list[ScoredPayment]:
        """Add payments from the ledger to the account history, and return their fraud scores.

        A held payment is not scored again when it is released. A payment's own outcome never
        affects its score. `inspect` is called for every payment.
        """
        compared, found = [], list[ScoredPayment]()
        for payment in payments:
            if payment.went.is_new:
                compared.append((payment, self.memory.features(payment)))
                if self.model is None:  # score before learning from the payment
                    found += self.scores(compared[-1:])
                self.trees[payment.bank].learn(compared[-1][1], payment.time_ms)
            if inspect is not None:
                inspect(self.memory, payment)
            self.memory.take(payment)
        if self.model is not None:
            found = self.scores(compared)
        rows = [features for _, features in compared]
        self._last.extend(rows)
        for each in found:
            self.odd.see(each.score)
        for mark in () if self.shadow is None else self.shadow.scores(rows):
            self.shadow_odd.see(mark)
        return found

    def take(self, payment: ObservedPayment) -> ScoredPayment | None:
        """Process one ordered payment and return its score, or None if it gets none."""
        return next(iter(self.take_all([payment])), None)

    def remember(self, payment: ObservedPayment) -> None:
        """Update the account history and the online model with a payment, without scoring it.

        The resulting state is the same as after `take`.
        """
        if payment.went.is_new and (trees := self.trees[payment.bank]).wants(payment.time_ms):
            trees.learn(self.memory.features(payment), payment.time_ms)
        self.memory.take(payment)

    def drifted(self) -> tuple[DriftedFeature, ...]:
        """Return the features whose recent distribution has drifted from the approved model's
        training data.
        """
        return () if self.model is None else drifted(self.model.spread, self._last)

    def dump(self) -> bytes:
        """Serialize the account history and the online models, so that they can be loaded after a
        restart.
        """
        trees = {bank: each.dump() for bank, each in sorted(self.trees.items())}
        return msgspec.msgpack.encode((self.memory.dump(), trees))

    @classmethod
    def restored(cls, dumped: bytes) -> "PaymentScorer":
        """Load a scorer that `dump` serialized. No trained model is selected yet.

        Raises:
            OperationalError: The data is invalid or has another feature version.
        """
        try:
            memory, trees = msgspec.msgpack.decode(dumped, type=tuple[bytes, dict[int, bytes]])
        except msgspec.DecodeError as error:
            raise OperationalError(f"cannot decode the saved payment history ({error})") from None
        found = cls()
        found.memory = PaymentHistory.restored(memory)
        found.trees.update({bank: OnlineTrees.restored(each) for bank, each in trees.items()})
        return found
