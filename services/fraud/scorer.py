"""Scores a stream of payments with the active model, and keeps the account history and online model
up to date.

This module uses no clock or database, so a replay to the same position gives the same scores.
`services.fraud.service` supplies the payments and handles the results, and
`services.fraud.prescored_payments` tracks payments that are not yet ordered.
"""

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from tallystick.services.database.tables.fraud import DriftedFeature, Reason
from tallystick.services.fraud.activities import BY_ACCOUNT_SUFFIX
from tallystick.services.fraud.drift import DRIFT_SAMPLE_SIZE, AnomalyRate, find_drifted_features
from tallystick.services.fraud.explanations import explain_score
from tallystick.services.fraud.features import Features, Inspector, PaymentHistory
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.half_space_trees import DIGEST, OnlineTrees
from tallystick.services.fraud.models.score_scale import Model
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.settings_log import SettingsLog


class ScoredPayment(Struct, frozen=True, gc=False):
    payment: ObservedPayment
    features: Features
    score: int
    """The score in basis points."""
    model: Model

    def explain(self) -> tuple[Reason, ...]:
        """Return the reasons for the score, strongest first. This costs as much as ten scores."""
        return explain_score(self.features, self.model.feature_contributions(self.features))


class PaymentScorer:
    """The scoring state for one stream of payments: account history, models and drift
    statistics.
    """

    def __init__(self, model: TrainedTrees | None = None) -> None:
        self.history = PaymentHistory()
        """The history by `Party`, in which each customer of a hub is separate."""
        self.by_account_until = -1
        """The position up to which an earlier release scored by ledger account. Up to there,
        `history` also has each payment under its accounts, with `BY_ACCOUNT_SUFFIX`.
        """
        self.is_by_customer = False
        """Set by a replay for payments before that position which were scored by customer."""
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
        self.anomaly_rate = AnomalyRate()
        self.shadow_anomaly_rate = AnomalyRate()
        self._recent_features: deque[Features] = deque(maxlen=DRIFT_SAMPLE_SIZE)

    @property
    def digest(self) -> bytes:
        """The digest of the active model."""
        return DIGEST if self.model is None else self.model.digest

    def resume(self, history: PaymentHistory, trees: Mapping[int, OnlineTrees]) -> None:
        """Continue from a stored history and its online models."""
        self.history, self.trees = history, defaultdict(OnlineTrees, trees)
        self.settings.rewind(history.position)

    async def load_history(self, payments: Sequence[ObservedPayment]) -> None:
        """Load what is needed to process these ordered payments."""
        earlier = (payment for payment in payments if payment.position <= self.by_account_until)
        await self.history.load([*payments, *map(_key_by_account, earlier)])

    def set_models(self, model: TrainedTrees | None, shadow: TrainedTrees | None) -> None:
        """Switch the active and shadow models, starting with the next payment."""
        old_digest = self.digest
        self.model = model
        self.shadow = shadow
        self.shadow_anomaly_rate = AnomalyRate()
        if self.digest != old_digest:
            self.anomaly_rate = AnomalyRate()

    def score_batch(self, batch: Sequence[tuple[ObservedPayment, Features]]) -> list[ScoredPayment]:
        """Score these payments without updating the history. Payments that the online model cannot
        score yet are omitted.
        """
        if self.model is not None:
            scores = self.model.score_batch([features for _, features in batch])
            return [
                ScoredPayment(payment, features, score, self.model)
                for (payment, features), score in zip(batch, scores, strict=True)
            ]
        scored_payments = []
        for payment, features in batch:
            trees = self.trees[payment.bank]
            if (score := trees.score(features)) is not None:
                scored_payments.append(ScoredPayment(payment, features, score, trees))
        return scored_payments

    def process_payments(
        self, payments: Sequence[ObservedPayment], inspect: Inspector | None = None
    ) -> list[ScoredPayment]:
        """Add payments from the ledger to the account history, and return their fraud scores.

        A held payment is not scored again when it is released. A payment's own outcome never
        affects its score. `inspect` is called for every payment.
        """
        batch = []
        scored_payments: list[ScoredPayment] = []
        for payment in payments:
            if payment.result.is_new:
                features = self._compute_features(payment)
                batch.append((payment, features))
                if self.model is None:  # score before learning from the payment
                    scored_payments += self.score_batch([(payment, features)])
                self.trees[payment.bank].learn(features, payment.time_ms)
            if inspect is not None:
                inspect(self.history, payment)
            self._record_payment(payment)
        if self.model is not None:
            scored_payments = self.score_batch(batch)
        feature_rows = [features for _, features in batch]
        self._recent_features.extend(feature_rows)
        for result in scored_payments:
            self.anomaly_rate.record_score(result.score)
        if self.shadow is not None:
            for score in self.shadow.score_batch(feature_rows):
                self.shadow_anomaly_rate.record_score(score)
        return scored_payments

    def process_payment(self, payment: ObservedPayment) -> ScoredPayment | None:
        """Process one ordered payment and return its score, or None if it gets none."""
        return next(iter(self.process_payments([payment])), None)

    def update_without_scoring(self, payment: ObservedPayment) -> None:
        """Update the account history and the online model with a payment, without scoring it.

        The resulting state is the same as after `process_payment`.
        """
        if payment.result.is_new and (trees := self.trees[payment.bank]).should_learn(
            payment.time_ms
        ):
            trees.learn(self._compute_features(payment), payment.time_ms)
        self._record_payment(payment)

    def _compute_features(self, payment: ObservedPayment) -> Features:
        if self.is_by_customer or payment.position > self.by_account_until:
            return self.history.compute_customer_features(payment)
        return self.history.compute_features(_key_by_account(payment))

    def _record_payment(self, payment: ObservedPayment) -> None:
        self.history.record_payment(payment.between_parties())
        if payment.position <= self.by_account_until:
            self.history.update_parties(_key_by_account(payment))

    def list_drifted_features(self) -> tuple[DriftedFeature, ...]:
        """Return the features whose recent distribution has drifted from the approved model's
        training data.
        """
        return (
            ()
            if self.model is None
            else find_drifted_features(self.model.spread, self._recent_features)
        )


def _key_by_account(payment: ObservedPayment) -> ObservedPayment:
    """Return the payment under keys that no party has. They differ in the asset, because an
    activity also names its counterparties.
    """
    asset = payment.asset + BY_ACCOUNT_SUFFIX
    return replace(payment, asset=asset, payer_party=None, payee_party=None)
