"""Handlers that read limit rows, restrictions, pending instructions and deals.

A customer's response must not depend on whether hidden rows or restrictions exist. The access
rules are in `tallystick.node.api.visibility`.
"""

from aiohttp import web

from tallystick.contracts.aml.limit_status import (
    ConfidentialStatus,
    RowStatus,
    StateView,
    deferred_hours,
    limit_status,
)
from tallystick.contracts.aml.rule_outcome import RuleOutcome
from tallystick.network.proofs.control_proofs import (
    CONTROLS_FORMAT,
    ProvenControls,
    controls_to_bytes,
)
from tallystick.network.proofs.control_records import (
    CONTROLS_RECORD,
    Restriction,
    controls_key,
    customer_key,
)
from tallystick.network.proofs.governance_records import ASSETS, ASSETS_KEY
from tallystick.network.proofs.pending_records import named_deal_key, pending_key
from tallystick.network.proofs.state_records import record_to_bytes
from tallystick.network.proofs.verifier import ACCOUNT_KEY
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tallystick.node.api import control_schemas as schemas
from tallystick.node.api.dependencies import PARTS
from tallystick.node.api.ledger_reads import certified, confirmable
from tallystick.node.api.ports import AccountView, Ledger
from tallystick.node.api.visibility import (
    check_account,
    check_bank,
    check_pending,
    is_bank_or_supervisor,
)
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.parameters import path_bytes, query_bytes


@confirmable
async def limits(request: web.Request) -> web.Response:
    """Respond with the limit rows that apply to an account, their usage and its reserved funds."""
    reader, name, account = _named_account(request)
    principal = request[PRINCIPAL]
    check_account(principal, name, account)
    added = reader.record(ASSETS_KEY)
    assets = {*request.app[PARTS].network.exponents, *(ASSETS.decode(added).codes if added else ())}
    view = StateView(reader.height, reader.time_ms, reader.account, reader.record)
    current = view.controls()
    status = limit_status(current, name, assets)
    if not is_bank_or_supervisor(principal, account.participant):
        status = status.for_customer()
    response = schemas.LimitsResponse(
        account=name.hex(),
        height=reader.height,
        time_ms=reader.time_ms,
        limits=[_usage(each) for each in status.rows],
        reserved=[
            schemas.ReservedFunds(asset=asset, amount_minor=amount_minor)
            for asset, amount_minor in status.reserved
        ],
        deferred=[
            schemas.DeferredAmount(asset=asset, hour=hour, amount_minor=amount_minor)
            for asset in sorted(assets)
            for hour, amount_minor in deferred_hours(current, name, asset, reader.time_ms)
        ],
        confidential=None if status.confidential is None else _confidential(status.confidential),
    )
    return _json(response.model_dump_json().encode())


@confirmable
async def controls(request: web.Request) -> web.Response:
    """Respond with the controls records of an account and of its customer, with their proofs."""
    reader, name, account = _named_account(request)
    check_bank(request[PRINCIPAL], account.participant)
    own = reader.proven(controls_key(name, account.seed))
    customer = b"" if own.value is None else CONTROLS_RECORD.decode_own(own.value).customer
    linked = reader.proven(customer_key(account.participant, customer)) if customer else None
    record, height = reader.proven(ACCOUNT_KEY + name), reader.written_height(name)
    return _json(controls_to_bytes(ProvenControls(CONTROLS_FORMAT, 1, record, height, own, linked)))


@confirmable
async def pending(request: web.Request) -> web.Response:
    """Respond with the record of a pending instruction, or with proof that there is none."""
    reader, name, account = _named_account(request)
    key = pending_key(account.participant, name, path_bytes(request, "id", 32))
    check_pending(reader, request[PRINCIPAL], name, reader.record(key))
    return _json(record_to_bytes(reader.proven(key)))


@confirmable
async def deal(request: web.Request) -> web.Response:
    """Respond with the record of one of an account's deals, or with proof that there is none."""
    reader, name, account = _named_account(request)
    check_account(request[PRINCIPAL], name, account)
    hashed, other = query_bytes(request, "request", 32), query_bytes(request, "counterparty", 20)
    if hashed is None or other is None:
        raise Refused(RejectReason.BAD_REQUEST, "Both request and counterparty are required.")
    return _json(record_to_bytes(reader.proven(named_deal_key(hashed, (name, other)))))


def _named_account(request: web.Request) -> tuple[Ledger, AccountId, AccountView]:
    name, reader = AccountId(path_bytes(request, "account", 20)), certified(request.app[PARTS])
    account = reader.account(name)
    if account is None:
        raise Refused(RejectReason.NOT_FOUND, "There is no such account on the certified ledger.")
    return reader, name, account


def _usage(status: RowStatus) -> schemas.LimitUsage:
    row = status.row
    return schemas.LimitUsage.model_validate(
        {
            "asset": status.asset,
            "source": status.source.name.lower(),
            "measure": status.measure.name,
            "unit": status.measure.unit.name.lower(),
            "period": Period(row.period).name.lower(),
            "per_customer": row.per_customer,
            "threshold": row.threshold,
            "action": RuleOutcome(row.action).name.lower(),
            "if_missing": RuleOutcome(row.if_missing).name.lower(),
            "wait_ms": row.wait_ms,
            "visible": row.visible,
            "used": status.used,
            "headroom": status.headroom,
            "counted_since_ms": status.counted_since_ms,
        }
    )


def _confidential(status: ConfidentialStatus) -> schemas.ConfidentialControls:
    incoming = [
        {
            "height": each.height,
            "payment": each.payment.hex(),
            "asset": each.asset,
            "rule": each.rule,
            "action": RuleOutcome(each.outcome).name.lower(),
            "window_s": each.window_s,
            "observed": each.observed,
            "threshold": each.threshold,
        }
        for each in status.incoming
    ]
    return schemas.ConfidentialControls(
        customer=status.customer.hex() or None,
        customer_accounts=[each.hex() for each in status.customer_accounts],
        restrictions=[_restriction(each, False) for each in status.restrictions]
        + [_restriction(each, True) for each in status.customer_restrictions],
        incoming=[schemas.IncomingPaymentFinding.model_validate(each) for each in incoming],
        incoming_total=status.incoming_total,
    )


def _restriction(restriction: Restriction, whole_customer: bool) -> schemas.RestrictionInForce:
    flags = RestrictionFlag.__members__.items()
    return schemas.RestrictionInForce(
        whole_customer=whole_customer,
        by_authority=restriction.by_authority,
        reference=restriction.reference.hex(),
        flags=[name.lower() for name, flag in flags if restriction.flags & flag],
        asset=restriction.asset or None,
        amount_minor=restriction.amount_minor,
        height=restriction.height,
        set_by=restriction.account.hex() or None,
        creditor=restriction.creditor.hex() or None,
    )


def _json(body: bytes) -> web.Response:
    return web.Response(body=body, content_type="application/json")
