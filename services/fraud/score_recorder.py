"""Writes the fraud service's results to the books database: fraud alerts, score digests for replay,
and service health.

Alerts and the position up to which payments have been scored are written in one transaction. After
a crash the service resumes from that position, so no alert is duplicated or missed.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from hashlib import sha256
from itertools import compress
from typing import Any, Final
from zlib import crc32

import msgspec
from msgspec import Struct
from sqlalchemy import Connection, bindparam, delete, func, insert, select, text
from sqlalchemy.dialects import postgresql, sqlite

from tallystick.common.time_units import HOUR_MS
from tallystick.services.compliance.alerts import NewAlert, raise_alerts
from tallystick.services.database.store.access_log import rewind_model_position
from tallystick.services.database.store.fraud_dispositions import has_fraud_tables
from tallystick.services.database.tables.fraud import (
    HEALTH,
    LATE_MESSAGES,
    NOTICES,
    SCORE_CHECKSUMS,
    SCORED_RANGES,
    Health,
)
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.fraud.features import NAMES, feature_values
from tallystick.services.fraud.in_flight_store import delete_in_flight
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.payment_source import BEFORE_ALL
from tallystick.services.fraud.scorer import ScoredPayment
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.changes import Topic, announce

SCORED_RANGE_MAX: Final = 100_000
"""Maximum number of payments covered by one digest. This lets a replay narrow a mismatch down to a
range of positions.
"""
HOURLY_MAX: Final = 20
"""Maximum number of alerts per payer per hour, not counting held payments. More would give an
officer no new information.
"""
_BATCH_SIZE: Final = 500
_DELETE_RANGE: Final = delete(SCORED_RANGES).filter_by(after=bindparam("at"))
_DELETE_CHECKSUMS: Final = delete(SCORE_CHECKSUMS).where(SCORE_CHECKSUMS.c.after >= bindparam("at"))
_RECORDED_POSITION: Final = select(func.max(SCORED_RANGES.c.until))
_ENCODER: Final = msgspec.msgpack.Encoder()
_IS_PAYER_FEATURE: Final = [
    not name.startswith(("payee_", "comes_back", "pair_returned")) for name in NAMES
]


class RecordedScoresLost(Exception):
    """Raised when the database has lost recorded scores, as after a restore, a failover,
    or the filling of a gap in the books.
    """


class ScoredRange(Struct, frozen=True):
    """A range of payments that one model scored, with a hash of the scores so that a replay can
    verify them.

    It is stored as a row of `database.tables.fraud.SCORED_RANGES`.
    """

    after: int
    until: int
    model: bytes
    payments: int
    digest: bytes
    by_customer: bool | None = None


class ScoreChecksum(Struct, frozen=True, array_like=True, gc=False):
    """One score with checksums of its features. It identifies no customer."""

    position: int
    leg: int
    links: tuple[int, ...]
    """The number of linked keys of the payer, and of the payee."""
    payer_features: int
    features: int
    score: int


def count_links(payment: ObservedPayment) -> tuple[int, ...]:
    """Return `ScoreChecksum.links` for a payment."""
    payer, payee = payment.payer_party, payment.payee_party
    return len(payer.linked) if payer else 0, len(payee.linked) if payee else 0


def compute_checksum(scored: ScoredPayment) -> ScoreChecksum:
    """Return what a replay compares for one payment."""
    payment, values = scored.payment, feature_values(scored.features, scored.model.feature_version)
    payer_values = list(compress(values, _IS_PAYER_FEATURE))
    sums = crc32(_ENCODER.encode(payer_values)), crc32(_ENCODER.encode(values))
    return ScoreChecksum(payment.position, payment.leg, count_links(payment), *sums, scored.score)


class ScoreDigest:
    """A running hash of the features and scores that one model produced for consecutive
    payments.
    """

    def __init__(self, after: int, model: bytes) -> None:
        self.after = self.until = after
        self.model = model
        self.payments = 0
        self._digest = sha256()

    def add(self, scores: Iterable[ScoredPayment], until: int) -> None:
        """Add scores to the running hash, and extend the range that it covers to the given ledger
        position.
        """
        for scored in scores:
            values = feature_values(scored.features, scored.model.feature_version)
            self._digest.update(_ENCODER.encode((scored.payment.position, values, scored.score)))
            self.payments += 1
        self.until = until

    def to_range(self) -> ScoredRange:
        """Return the range of payments scored so far, with the hash of their scores."""
        return ScoredRange(
            self.after, self.until, self.model, self.payments, self._digest.digest(), True
        )


class ResultBuffer:
    """Alerts and score digests that have not yet been written to the database."""

    def __init__(self, until: int, high_threshold: int, vault: Vault | None = None) -> None:
        """Create an empty buffer of scoring results.

        Args:
            until: The ledger position up to which payments are already scored.
            high_threshold: The alert threshold, in basis points.
            vault: Encrypts the alerts that name a customer of the payment hub.
        """
        self.vault = vault
        self.until = self.written_until = until
        self.fraud_alerts: list[dict[str, Any]] = []
        self.rule_alerts: list[NewAlert] = []
        self.scored_ranges: dict[int, ScoredRange] = {}
        self.checksums: list[ScoreChecksum] = []
        self.ordered: list[int] = []
        """The digest suffixes of the payments that are no longer in flight."""
        self.without_message: list[ObservedPayment] = []
        self._unexplained: list[tuple[ObservedPayment, ScoredPayment]] = []
        self._high_threshold = high_threshold
        self._score_digest: ScoreDigest | None = None
        self._hour = 0
        self._hourly_alert_counts = Counter[bytes]()

    def add_scores(self, scores: Sequence[ScoredPayment], model: bytes, until: int) -> None:
        """Add a batch of scores to the running hash that a replay later verifies, and advance the
        ledger position scored so far.
        """
        score_digest = self._score_digest
        if (
            score_digest is None
            or score_digest.model != model
            or score_digest.payments >= SCORED_RANGE_MAX
        ):
            score_digest = self._score_digest = ScoreDigest(self.until, model)
        score_digest.add(scores, until)
        self.checksums += map(compute_checksum, scores)
        self.until = until
        self.scored_ranges[score_digest.after] = score_digest.to_range()

    def queue_alert(self, payment: ObservedPayment, scored: ScoredPayment) -> bool:
        """Queue an alert if the payment is held or its score is high. Return whether the score is
        high.
        """
        is_high = scored.score >= self._high_threshold
        if payment.result is PaymentResult.PENDING or (
            is_high and self._consume_hourly_quota(payment.between_parties())
        ):
            self._unexplained.append((payment, scored))
        return is_high

    def explain_next_alert(self) -> bool:
        """Compute the explanation for one queued fraud alert, or return False if none is waiting.

        An explanation takes as long as scoring ten payments.
        """
        if not self._unexplained:
            return False
        payment, scored_payment = self._unexplained.pop()
        self.fraud_alerts.append(
            {
                "position": payment.position,
                "bank": payment.bank,
                "score": scored_payment.score,
                "is_high": scored_payment.score >= self._high_threshold,
                "model": scored_payment.model.digest,
                "reasons": msgspec.json.encode(scored_payment.explain()),
            }
        )
        return True

    def mark_written(self) -> None:
        """Clear the buffer after a successful `write`."""
        self.fraud_alerts, self.scored_ranges, self.written_until = [], {}, self.until
        self.rule_alerts, self.ordered, self.without_message, self.checksums = [], [], [], []

    def restart_at(self, recorded_until: int) -> None:
        """Discard the buffer, and continue after the recorded position."""
        self.until, self._score_digest, self._unexplained = recorded_until, None, []
        self._hourly_alert_counts.clear()
        self.mark_written()

    def _consume_hourly_quota(self, payment: ObservedPayment) -> bool:
        if payment.time_ms // HOUR_MS != self._hour:
            self._hour, self._hourly_alert_counts = payment.time_ms // HOUR_MS, Counter()
        self._hourly_alert_counts[payment.payer] += 1
        return self._hourly_alert_counts[payment.payer] <= HOURLY_MAX


def write_results(
    connection: Connection, buffer: ResultBuffer, health: Health, now_ms: int
) -> None:
    """Write the buffered alerts, score digests and health. The write is idempotent, and existing
    alerts are never changed because an officer may have read them. The caller holds `lock_scores`.

    Raises:
        RecordedScoresLost: Earlier results are missing from the database. Continuing would leave
            those payments permanently without alerts.
    """
    delete_in_flight(connection, buffer.ordered, now_ms)
    if read_recorded_position(connection) < buffer.written_until:
        raise RecordedScoresLost
    for start in range(0, len(buffer.fraud_alerts), _BATCH_SIZE):
        batch = {
            alert["position"]: alert for alert in buffer.fraud_alerts[start : start + _BATCH_SIZE]
        }
        existing_query = select(NOTICES.c.position).where(NOTICES.c.position.in_(batch))
        for position in connection.scalars(existing_query).all():
            del batch[position]
        if batch:
            connection.execute(insert(NOTICES), list(batch.values()))
            announce(connection, Topic.RECORDS)
            # The alerts of a filled gap are behind the position up to which cases were opened.
            rewind_model_position(connection, min(batch))
    _expect_messages(connection, buffer.without_message, now_ms)
    raise_alerts(connection, buffer.rule_alerts, buffer.vault)
    for scored_range in buffer.scored_ranges.values():
        connection.execute(_DELETE_RANGE, {"at": scored_range.after})
        connection.execute(insert(SCORED_RANGES), msgspec.structs.asdict(scored_range))
        announce(connection, Topic.SCORES)
    if buffer.checksums:
        after, encoded = buffer.written_until, _ENCODER.encode(buffer.checksums)
        connection.execute(_DELETE_CHECKSUMS, {"at": after})
        connection.execute(insert(SCORE_CHECKSUMS), {"after": after, "checksums": encoded})
    connection.execute(delete(HEALTH))
    row = {"number": 1, "told_ms": now_ms, "health": msgspec.json.encode(health)}
    connection.execute(insert(HEALTH), row)


def _expect_messages(
    connection: Connection, payments: Sequence[ObservedPayment], now_ms: int
) -> None:
    """Record those of these payments without a message that went to the bank of the gateway."""
    bank = connection.scalar(select(GATEWAY.c.bank)) if payments else None
    rows = [
        {"position": payment.position, "id": payment.missing_message, "payer": payment.payer}
        for payment in payments
        if payment.payee_bank == bank
    ]
    if rows:
        dialect = postgresql if connection.dialect.name == "postgresql" else sqlite
        statement = dialect.insert(LATE_MESSAGES).values(time_ms=now_ms)
        connection.execute(statement.on_conflict_do_nothing(), rows)


def read_recorded_position(connection: Connection) -> int:
    """Return the position up to which scores have been recorded."""
    position = connection.scalar(_RECORDED_POSITION)
    return BEFORE_ALL if position is None else int(position)


def read_checksums(
    connection: Connection, first: int, last: int
) -> dict[tuple[int, int], ScoreChecksum]:
    """Return at least the checksums from one position to another, by position and leg."""
    after = SCORE_CHECKSUMS.c.after
    start = connection.scalar(select(func.coalesce(func.max(after), first)).where(after < first))
    query = select(SCORE_CHECKSUMS.c.checksums).where(after.between(start, last)).order_by(after)
    return {
        (checksum.position, checksum.leg): checksum
        for encoded in connection.scalars(query)
        for checksum in msgspec.msgpack.decode(encoded, type=list[ScoreChecksum])
    }


def read_scored_ranges(connection: Connection) -> list[ScoredRange]:
    """Return all recorded score digests in ledger order. Their ranges overlap if two services ran
    at the same time.
    """
    if not has_fraud_tables(connection):
        return []
    # A database that is not migrated yet lacks the last column.
    query = select(text("*")).select_from(SCORED_RANGES).order_by(SCORED_RANGES.c.after)
    return [ScoredRange(*row[: len(SCORED_RANGES.c)]) for row in connection.execute(query)]
