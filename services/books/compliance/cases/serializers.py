"""Serializes cases for the API and for exports."""

from collections.abc import Sequence

from msgspec import UNSET, structs

from tallystick.services.books.api.serializers import serialize_payment
from tallystick.services.books.compliance.alerts.store import AlertSide
from tallystick.services.books.compliance.cases import documents
from tallystick.services.books.compliance.cases.views import (
    AlertView,
    CaseEvent,
    CaseFile,
    CaseSummary,
    Counterparty,
    HitView,
    LedgerEvent,
    StoppedPaymentView,
)


def serialize_case_summary(case: CaseSummary) -> documents.CaseSummary:
    """Serialize the current state of a case."""
    return documents.CaseSummary(
        number=case.number,
        account=None if case.customer is None else case.customer.account.hex(),
        opened_ms=case.opened_ms,
        version=case.version,
        owner=case.owner,
        deadline_ms=case.deadline_ms,
        outcome=case.outcome,
        closed_ms=case.closed_ms,
        counts=[
            documents.CaseAlertCount(source=count.source, title=count.title, alerts=count.alerts)
            for count in case.counts
        ],
        screened_name=case.screened_name or None,
        customer_name=(case.hub_customer_name if case.customer is None else case.name) or UNSET,
    )


def serialize_case_file(case: CaseFile) -> documents.CaseFile:
    """Serialize a case in full."""
    flow = case.flow
    return documents.CaseFile(
        **structs.asdict(serialize_case_summary(case.summary)),
        accounts=[account.party.account.hex() for account in case.accounts],
        alerts=[_serialize_alert(alert) for alert in case.alerts],
        other_cases=[serialize_case_summary(other_case) for other_case in case.other_cases],
        history=[_serialize_event(event) for event in case.history],
        hits=[_serialize_hit(hit) for hit in case.hits],
        stopped_payments=[_serialize_stopped_payment(item) for item in case.stopped_payments],
        ledger_events=[_serialize_ledger_event(event) for event in case.ledger_events],
        flow=documents.CaseMoneyFlow(
            from_ms=flow.from_ms,
            to_ms=flow.to_ms,
            is_partial=flow.is_partial,
            assets=[
                documents.CaseAssetFlow(
                    asset=asset_flow.asset.code,
                    exponent=asset_flow.asset.exponent,
                    received=_serialize_counterparties(asset_flow.received),
                    sent=_serialize_counterparties(asset_flow.sent),
                    internal_minor=str(asset_flow.internal_minor),
                )
                for asset_flow in flow.assets
            ],
        ),
        as_of=case.as_of,
    )


def _serialize_alert(alert: AlertView) -> documents.CaseAlert:
    details = alert.details
    return documents.CaseAlert(
        id=alert.id,
        source=alert.source,
        title=alert.title,
        raised_ms=alert.raised_ms,
        account=None if alert.account is None else alert.account.hex(),
        side=alert.side,
        reasons=list(details.reasons),
        facts=[documents.CaseAlertFact(label=label, value=value) for label, value in details.facts],
        screened_name=details.screened_name or None,
        hit=details.hit or None,
        hit_state=alert.hit_state,
        payment=None if alert.payment is None else serialize_payment(alert.payment),
        ended=None if alert.ended is None else serialize_payment(alert.ended),
    )


def _serialize_hit(hit: HitView) -> documents.CaseHit:
    return documents.CaseHit(
        id=hit.id,
        state=hit.state,
        screened_name=hit.party.display_name,
        found_ms=hit.found_ms,
        lists=[
            documents.CaseListVersion(
                name=version.name,
                version=version.version,
                published=version.published,
                digest=version.digest.hex(),
            )
            for version in hit.lists
        ],
        alerts=[alert.id for alert in hit.alerts],
        first_approver=hit.first_approver,
        accounts=[account.hex() for account in hit.accounts],
        unfrozen_accounts=[account.hex() for account in hit.unfrozen],
        is_freeze_declined=hit.freeze_state == "declined",
        freeze_refusal=hit.freeze_refusal,
    )


def _serialize_stopped_payment(payment: StoppedPaymentView) -> documents.CaseStoppedPayment:
    return documents.CaseStoppedPayment(
        reference=payment.reference,
        alert=payment.alert,
        hits=list(payment.hits),
        side=AlertSide.INCOMING if payment.is_incoming else AlertSide.OUTGOING,
        account=payment.account.hex(),
        asset=payment.asset.code,
        exponent=payment.asset.exponent,
        amount_minor=str(payment.amount_minor),
        state=payment.state,
        status=payment.status,
        outstanding=payment.outstanding or None,
        is_waived=payment.is_waived,
        approved_action=payment.approved_action,
        first_approver=payment.first_approver,
    )


def _serialize_ledger_event(event: LedgerEvent) -> documents.CaseLedgerEvent:
    return documents.CaseLedgerEvent(
        kind=event.kind,
        time_ms=event.time_ms,
        place=str(event.place),
        asset=None if event.asset is None else event.asset.code,
        amount_minor=None if event.asset is None else str(event.amount_minor),
    )


def _serialize_event(event: CaseEvent) -> documents.CaseEvent:
    return documents.CaseEvent(
        number=event.number,
        kind=event.kind,
        time_ms=event.time_ms,
        author=event.author,
        value=event.value,
        alert=event.alert,
        text=event.text,
    )


def _serialize_counterparties(
    counterparties: Sequence[Counterparty],
) -> list[documents.CaseCounterparty]:
    return [
        documents.CaseCounterparty(
            account=None if counterparty.party is None else counterparty.party.account.hex(),
            accounts=counterparty.accounts,
            total_minor=str(counterparty.total_minor),
            payments=counterparty.payments,
            has_alert=counterparty.has_alert,
        )
        for counterparty in counterparties
    ]
