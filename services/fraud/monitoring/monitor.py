"""Applies every bank's active rules to live payments, before and after they are ordered.

Before ordering, `should_hold` decides whether the payer's bank holds a payment. After ordering,
`queue_alerts` queues the alerts, which `score_recorder` writes together with the stream's position.
Nothing here logs a rule's name or thresholds, because one service can serve several banks.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

import structlog
from msgspec.structs import replace
from sqlalchemy import Connection, select

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import OperationalError
from tallystick.common.time_units import HOUR_MS
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.bounds import LEGS_MAX
from tallystick.network.wire.genesis import Genesis
from tallystick.services.compliance.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    NewAlert,
    derive_storage_key,
)
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.model_approval import FileOpener, open_local_file
from tallystick.services.fraud.monitoring.rule_store import (
    RuleStore,
    check_bank_exists,
    genesis_decimals,
)
from tallystick.services.fraud.monitoring.rules import Hit, RuleSet, iter_observations
from tallystick.services.fraud.monitoring.variables import Observation
from tallystick.services.fraud.payment_record import ObservedPayment, Party, PaymentResult
from tallystick.services.fraud.prescored_payments import InFlightPayments

HOURLY_MAX: Final = 20
"""Maximum number of alerts per rule and customer in one clock hour, not counting held payments."""
HELD_MAX: Final = 50_000
"""Maximum number of hold decisions that are remembered until their payments are ordered."""
LIMIT_TITLE: Final = "Customer limit exceeded"

log = structlog.get_logger("fraud")


class RuleMonitor:
    """The active rules of all banks, and the alerts that the stream has not collected yet."""

    def __init__(self, stores: Sequence[RuleStore] = ()) -> None:
        self.active: dict[int, RuleSet] = {}
        """The active rules by bank."""
        self.errors: dict[int, str] = {}
        """Why a bank's latest decision could not be applied, by bank."""
        self._stores = stores
        self._alerts: list[NewAlert] = []
        self._hold_hits: BoundedCache[tuple[bytes, int], list[Hit]] = BoundedCache(limit=HELD_MAX)
        self._hour = 0
        self._hourly_alert_counts = Counter[tuple[bytes, str]]()

    def reload(self) -> None:
        """Apply new activations and rollbacks. A bank whose log or file fails verification keeps
        its current rules and is listed in `errors`.
        """
        for store in self._stores:
            try:
                version = store.read_state().active
                rule_set = self.active.get(store.bank)
                if version is not None and (rule_set is None or rule_set.version != version):
                    self.active[store.bank] = store.load(version)
                    log.info("monitoring rules activated", bank=store.bank, version=version[:12])
                self.errors.pop(store.bank, None)
            except OperationalError as error:
                if self.errors.get(store.bank) != str(error):
                    log.error("cannot load monitoring rules", bank=store.bank, why=str(error))
                self.errors[store.bank] = str(error)

    def check_no_rules_lost(self, connection: Connection) -> None:
        """Raise `OperationalError` if a bank without active rules has an alert from a rule. No
        decision removes the last version, so the bank's log was lost.
        """
        for store in self._stores:
            if store.bank not in self.active and _has_rule_alert(connection, store.bank):
                raise OperationalError(
                    f"bank {store.bank}'s monitoring rules have raised alerts, but none is active; "
                    f"restore {store.folder}, or propose and activate the rules again"
                )

    def should_hold(self, payment: ObservedPayment, in_flight: InFlightPayments) -> bool:
        """Return whether the rules of the payer's bank hold a payment that is not ordered yet.

        The customer's earlier in-flight payments count as settled, so simultaneous payments cannot
        evade a rule. `in_flight` must be kept by party, and serve no other purpose.
        """
        rule_set = self.active.get(payment.bank)
        hits: list[Hit] = []
        if rule_set is None or not any(rule.action == "hold" for rule in rule_set.rules):
            return False
        grouped = group_by_customer(payment)

        def collect_hold_hits(history: PaymentHistory, timed_payment: ObservedPayment) -> None:
            timed = replace(grouped, time_ms=timed_payment.time_ms)
            observation = Observation(history, timed, "outgoing")
            hits.extend(hit for hit in rule_set.find_hits(observation) if hit.rule.action == "hold")

        in_flight.compute_features(grouped.between_parties(), collect_hold_hits)
        if hits:
            self._hold_hits.put((payment.payer, payment.digest_end), hits)
        return bool(hits)

    def queue_alerts(self, history: PaymentHistory, payment: ObservedPayment) -> None:
        """Queue the alerts for an ordered payment. `history` must not contain the payment yet."""
        hits: dict[tuple[int, str], Hit] = {}
        for bank in dict.fromkeys((payment.bank, payment.payee_bank)):
            rule_set = self.active.get(bank)
            if rule_set is None:
                continue
            for observation in iter_observations(bank, history, payment):
                hits |= {(bank, hit.rule.name): hit for hit in rule_set.find_hits(observation)}
        if payment.result.is_new:
            # The reviewer needs the values that caused the hold, even if they have changed since.
            hold_hits = self._hold_hits.get((payment.payer, payment.digest_end)) or ()
            hits |= {(hit.bank, hit.rule.name): hit for hit in hold_hits}
            if (party := payment.payer_party) is not None and party.limit_reason:
                self._alerts.append(_build_limit_alert(party, party.limit_reason, payment))
        for hit in hits.values():
            if payment.result is PaymentResult.PENDING or self._consume_hourly_quota(hit, payment):
                self._alerts.append(_build_alert(hit, payment))

    def drain_alerts(self) -> list[NewAlert]:
        """Return the queued alerts and empty the queue."""
        alerts, self._alerts = self._alerts, []
        return alerts

    def reset_quotas(self) -> None:
        """Forget this hour's alerts, because those that were not written are raised again."""
        self._hourly_alert_counts.clear()

    def _consume_hourly_quota(self, hit: Hit, payment: ObservedPayment) -> bool:
        if payment.time_ms // HOUR_MS != self._hour:
            self._hour, self._hourly_alert_counts = payment.time_ms // HOUR_MS, Counter()
        self._hourly_alert_counts[hit.customer, hit.rule.name] += 1
        return self._hourly_alert_counts[hit.customer, hit.rule.name] <= HOURLY_MAX


def start_monitor(
    config: FraudConfig,
    genesis: Genesis,
    banks: Banks | None = None,
    open_file: FileOpener = open_local_file,
) -> RuleMonitor:
    """Load the active rules of every bank in fraud.toml. `banks` defaults to the founders.

    Raises:
        OperationalError: A bank is unknown, or its rules fail verification. Starting without them
            would leave payments unmonitored permanently, whereas a later start catches up.
    """
    for bank_config in config.monitoring:
        check_bank_exists(bank_config.bank, banks or Banks.of(genesis))
    decimals = genesis_decimals(genesis)
    monitor = RuleMonitor(
        [RuleStore(config.rules, bank, decimals, open_file) for bank in config.monitoring]
    )
    monitor.reload()
    if monitor.errors:
        raise OperationalError("; ".join(monitor.errors.values()))
    return monitor


def group_by_customer(payment: ObservedPayment) -> ObservedPayment:
    """Return the payment with the key that all of its payer's in-flight payments share."""
    party = payment.payer_party
    if party is None or not party.linked:
        return payment
    return replace(payment, payer_party=replace(party, key=party.linked[0]))


def is_alert_of_rules(key: bytes, bank: int, position: int, rule_names: Sequence[str]) -> bool:
    """Return whether one of these rules has raised the stored alert about a payment."""
    return any(
        key == derive_rule_alert_key(bank, position, leg, name)
        for leg in range(LEGS_MAX)
        for name in rule_names
    )


def derive_rule_alert_key(bank: int, position: int, leg: int, rule_name: str) -> bytes:
    """Return the stored key of a rule's alert about one leg of a payment."""
    return derive_storage_key(bank, AlertSource.RULE, _build_rule_key(position, leg, rule_name))


def _build_rule_key(position: int, leg: int, rule_name: str) -> str:
    """Return the idempotency key of a rule's alert. It omits the version, so rescoring under newer
    rules does not repeat an alert.
    """
    leg_suffix = f"/{leg}" if leg else ""
    return f"{position}{leg_suffix} {rule_name}"


def _build_limit_key(position: int) -> str:
    return f"limit {position}"


def _has_rule_alert(connection: Connection, bank: int) -> bool:
    """Customer limits and held credits use the same source. Only a credit's alert has a digest."""
    query = select(ALERTS.c.key, ALERTS.c.position).execution_options(yield_per=1_000)
    query = query.filter_by(bank=bank, source=AlertSource.RULE.value, digest=None)
    with connection.execute(query) as rows:
        return any(
            key != derive_storage_key(bank, AlertSource.RULE, _build_limit_key(position))
            for key, position in rows
        )


def _build_limit_alert(party: Party, reason: str, payment: ObservedPayment) -> NewAlert:
    return NewAlert(
        AlertSource.RULE,
        payment.bank,
        key=_build_limit_key(payment.position),
        title=LIMIT_TITLE,
        raised_ms=payment.time_ms,
        account=party.account,
        side=AlertSide.OUTGOING,
        position=payment.position,
        details=AlertDetails((reason,)),
        gateway_payment=party.gateway_payment,
    )


def _build_alert(hit: Hit, payment: ObservedPayment) -> NewAlert:
    rule = hit.rule
    facts = (
        ("Rule", rule.description or rule.name),
        ("Rule action", rule.action),
        ("Rule version", hit.version[:12]),
    )
    return NewAlert(
        AlertSource.RULE,
        hit.bank,
        key=_build_rule_key(payment.position, payment.leg, rule.name),
        title=rule.name,
        raised_ms=payment.time_ms,
        account=hit.customer if hit.party is None else hit.party.account,
        side=AlertSide(rule.scope.direction),
        position=payment.position,
        details=AlertDetails(hit.format_reasons(), facts),
        gateway_payment=None if hit.party is None else hit.party.gateway_payment,
    )
