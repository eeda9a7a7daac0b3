"""Serializes cases for the API and for exports."""

from collections.abc import Iterable

from msgspec import UNSET, structs

from tallystick.services.books.api.serializers import build_document
from tallystick.services.books.compliance.cases import documents
from tallystick.services.compliance.alerts import AlertSide
from tallystick.services.compliance.cases.hit_queue import QueuedHit
from tallystick.services.compliance.cases.signed_changes import WaitingChange
from tallystick.services.compliance.cases.views import (
    AlertView,
    CaseFile,
    CaseSummary,
    Counterparty,
    HitView,
    LedgerEvent,
    MoneyFlow,
    StoppedPaymentView,
)


def serialize_case_summary(case: CaseSummary) -> documents.CaseSummary:
    """Serialize the current state of a case."""
    return build_document(
        documents.CaseSummary,
        case,
        account=None if case.customer is None else case.customer.account,
        screened_name=case.screened_name or None,
        customer_name=(case.hub_customer_name if case.customer is None else case.name) or UNSET,
    )


def serialize_case_file(case: CaseFile, statements: list[str] | None = None) -> documents.CaseFile:
    return build_document(
        documents.CaseFile,
        case,
        **structs.asdict(serialize_case_summary(case.summary)),
        accounts=[account.party.account for account in case.accounts],
        alerts=map(_serialize_alert, case.alerts),
        other_cases=map(serialize_case_summary, case.other_cases),
        customer_cases=map(serialize_case_summary, case.customer_cases),
        hits=map(_serialize_hit, case.hits),
        stopped_payments=map(_serialize_stopped_payment, case.stopped_payments),
        statements=statements or UNSET,
        ledger_events=map(_serialize_ledger_event, case.ledger_events),
        flow=_serialize_flow(case.flow),
        customer_flows=[_serialize_flow(flow, named.id) for named, flow in case.customer_flows],
    )


def serialize_changes(changes: list[WaitingChange]) -> documents.ScreeningChanges:
    return documents.ScreeningChanges(
        changes=[documents.ScreeningChange(**change._asdict()) for change in changes]
    )


def serialize_open_hit(queued: QueuedHit) -> documents.OpenHit:
    hit = queued.hit
    return documents.OpenHit(
        id=hit.id.hex(),
        case=queued.case_number,
        found_ms=hit.found_ms,
        screened_name=hit.party.display_name,
        facts=_serialize_facts(hit.party.facts),
        matches=[
            build_document(documents.OpenHitMatch, match, facts=_serialize_facts(match.details))
            for match in hit.matches
        ],
        can_batch=hit.is_list_match,
    )


def _serialize_facts(facts: Iterable[tuple[str, str]]) -> list[documents.CaseAlertFact]:
    return [documents.CaseAlertFact(label=label, value=value) for label, value in facts]


def _serialize_flow(money_flow: MoneyFlow, customer: bytes = b"") -> documents.CaseMoneyFlow:
    flows = [
        build_document(
            documents.CaseAssetFlow,
            flow,
            received=map(_serialize_counterparty, flow.received),
            sent=map(_serialize_counterparty, flow.sent),
        )
        for flow in money_flow.assets
    ]
    return build_document(
        documents.CaseMoneyFlow, money_flow, assets=flows, customer=customer or UNSET
    )


def _serialize_alert(alert: AlertView) -> documents.CaseAlert:
    details = alert.details
    return build_document(
        documents.CaseAlert,
        alert,
        reasons=details.reasons,
        facts=_serialize_facts(details.facts),
        screened_name=details.screened_name or None,
        hit=details.hit or None,
    )


def _serialize_hit(hit: HitView) -> documents.CaseHit:
    return build_document(
        documents.CaseHit,
        hit,
        screened_name=hit.party.display_name,
        alerts=[alert.id for alert in hit.alerts],
        unfrozen_accounts=hit.unfrozen,
        is_freeze_declined=hit.freeze_state == "declined",
        freeze_order=hit.freeze_order
        and build_document(documents.CaseFreezeOrder, hit.freeze_order),
    )


def _serialize_stopped_payment(payment: StoppedPaymentView) -> documents.CaseStoppedPayment:
    side = AlertSide.INCOMING if payment.is_incoming else AlertSide.OUTGOING
    outstanding = payment.outstanding or None
    return build_document(documents.CaseStoppedPayment, payment, side=side, outstanding=outstanding)


def _serialize_ledger_event(event: LedgerEvent) -> documents.CaseLedgerEvent:
    amount_minor = None if event.asset is None else event.amount_minor
    return build_document(documents.CaseLedgerEvent, event, amount_minor=amount_minor)


def _serialize_counterparty(counterparty: Counterparty) -> documents.CaseCounterparty:
    account = None if counterparty.party is None else counterparty.party.account
    name = (counterparty.named and counterparty.named.name) or UNSET
    return build_document(documents.CaseCounterparty, counterparty, account=account, name=name)
