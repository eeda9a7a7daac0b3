"""Handlers that read limit rows, restrictions, pending instructions and deals.

A customer's response must not depend on whether hidden rows or restrictions exist. The access
rules are in `tallystick.node.api.visibility`.
"""

from typing import Final

from aiohttp import web

from tallystick.contracts.aml.limit_status import (
    ConfidentialStatus,
    RowStatus,
    StateView,
    get_deferred_by_hour,
    get_limit_status,
)
from tallystick.contracts.aml.rule_outcome import RuleOutcome
from tallystick.network.proofs.control_proofs import (
    CONTROLS_FORMAT,
    ProvenControls,
    build_signed_controls,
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
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tallystick.node.api import control_schemas as schemas
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.ledger_reads import with_quorum_read
from tallystick.node.api.ports import AccountView, Ledger
from tallystick.node.api.route_terms import ACCOUNT_READERS, NEEDED, OWN_LOOKUP, READ, READERS
from tallystick.node.api.signed_reads import SignedRead, begin_signed_read
from tallystick.node.api.state_reads import require_certified_ledger, respond_with_record
from tallystick.node.api.visibility import (
    check_account_access,
    check_bank_access,
    check_pending_access,
    is_bank_or_supervisor,
)
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.parameters import parse_path_bytes, parse_query_bytes
from tallystick.server.http.route import RouteTable

ROUTES: Final = RouteTable(query=READ, refusals=OWN_LOOKUP)


@ROUTES.add("limits", "GET /v1/accounts/{account}/limits", ACCOUNT_READERS)
@with_quorum_read
async def get_limits(request: web.Request) -> schemas.LimitsResponse:
    """Get an account's limits and their usage, its reserved funds and its restrictions. A token
    restricted to specific accounts can read only the reserved funds and the limits that are visible
    to customers.
    """
    reader, account_id, account = _load_requested_account(request)
    principal = request[PRINCIPAL]
    check_account_access(principal, account_id, account)
    assets_record = reader.record(ASSETS_KEY)
    added_assets = ASSETS.decode(assets_record).codes if assets_record else ()
    assets = {*request.app[DEPENDENCIES].network.exponents, *added_assets}
    view = StateView(reader.height, reader.time_ms, reader.account, reader.record)
    current_controls = view.create_controls()
    status = get_limit_status(current_controls, account_id, assets)
    if not is_bank_or_supervisor(principal, account.participant):
        status = status.for_customer()
    confidential_controls = None
    if status.confidential is not None:
        confidential_controls = _build_confidential_controls(status.confidential)
    return schemas.LimitsResponse(
        account=account_id.hex(),
        height=reader.height,
        time_ms=reader.time_ms,
        limits=[_build_limit_usage(row) for row in status.rows],
        reserved=[
            schemas.ReservedFunds(asset=asset, amount_minor=amount_minor)
            for asset, amount_minor in status.reserved
        ],
        deferred=[
            schemas.DeferredAmount(asset=asset, hour=hour, amount_minor=amount_minor)
            for asset in sorted(assets)
            for hour, amount_minor in get_deferred_by_hour(
                current_controls, account_id, asset, reader.time_ms
            )
        ],
        confidential=confidential_controls,
    )


@ROUTES.add(
    "controls",
    "GET /v1/accounts/{account}/controls",
    READERS,
    wire_format="Record files",
    is_signed_read=True,
)
@with_quorum_read
async def get_controls(request: web.Request) -> web.Response:
    """Get the compliance control records of an account and its customer, with proofs. Only the
    account's bank and regulators may read these compliance records.
    """
    signed_read = await begin_signed_read(request)
    reader, account_id, account = _load_requested_account(request)
    check_bank_access(request[PRINCIPAL], account.participant)
    if signed_read is not None:
        return _respond_with_signed_controls(signed_read, account_id, account.participant)
    account_controls = reader.prove_record(controls_key(account_id, account.seed))
    customer_controls = None
    if account_controls.value is not None:
        customer = CONTROLS_RECORD.decode_trusted(account_controls.value).customer
        if customer:
            customer_controls = reader.prove_record(customer_key(account.participant, customer))
    proof = ProvenControls(
        format=CONTROLS_FORMAT,
        version=1,
        account=reader.prove_record(ACCOUNT_KEY_PREFIX + account_id),
        written_height=reader.last_modified_height(account_id),
        controls=account_controls,
        customer=customer_controls,
    )
    return _json_response(controls_to_bytes(proof))


def _respond_with_signed_controls(
    signed_read: SignedRead, account_id: AccountId, bank: int
) -> web.Response:
    state = signed_read.open_state()
    seed = state.read_seed(account_id)
    if seed is None:
        raise Refused(RejectReason.NOT_FOUND, "The account did not exist at that height.")
    account_controls_key = controls_key(account_id, seed)
    keys = [ACCOUNT_KEY_PREFIX + account_id, account_controls_key]
    value = state.read_value(account_controls_key)
    customer = None if value is None else CONTROLS_RECORD.decode_trusted(value).customer
    if customer:
        keys.append(customer_key(bank, customer))
    if signed_read.cosigned_height is not None:
        return signed_read.cosign_records(state, keys)
    proof = build_signed_controls(signed_read.sign_records(state, keys))
    return _json_response(controls_to_bytes(proof))


@ROUTES.add(
    "pending",
    "GET /v1/accounts/{account}/pending/{id}",
    ACCOUNT_READERS,
    wire_format="Record files",
    is_signed_read=True,
)
@with_quorum_read
async def get_pending_instruction(request: web.Request) -> web.Response:
    """Get the state record of a pending instruction, with a proof. A party other than the payer can
    read the record only if it is an open authorization or deal.
    """
    signed_read = await begin_signed_read(request)
    reader, account_id, account = _load_requested_account(request)
    key = pending_key(account.participant, account_id, parse_path_bytes(request, "id", 32))
    value = reader.record(key)
    if signed_read is not None:
        state = signed_read.open_state()
        try:
            value = state.read_value(key)
        except Refused:
            # That the record has just changed would tell another party that the id is in use.
            check_pending_access(reader, request[PRINCIPAL], account_id, value)
            raise
    check_pending_access(reader, request[PRINCIPAL], account_id, value)
    return respond_with_record(reader, signed_read, key)


@ROUTES.add(
    "deal",
    "GET /v1/accounts/{account}/deal",
    ACCOUNT_READERS,
    wire_format="Record files",
    query={
        "request": f"The hash of the deal's name (32 bytes, hex). {NEEDED}",
        "counterparty": f"The other debtor's account (20 bytes, hex). {NEEDED}",
        **READ,
    },
    is_signed_read=True,
)
@with_quorum_read
async def get_deal(request: web.Request) -> web.Response:
    """Get the state record of a deal in which the account is a debtor, with a proof."""
    signed_read = await begin_signed_read(request)
    reader, account_id, account = _load_requested_account(request)
    check_account_access(request[PRINCIPAL], account_id, account)
    deal_hash = parse_query_bytes(request, "request", 32)
    counterparty = parse_query_bytes(request, "counterparty", 20)
    if deal_hash is None or counterparty is None:
        raise bad_request_error("Both request and counterparty are required.")
    key = named_deal_key(deal_hash, (account_id, counterparty))
    return respond_with_record(reader, signed_read, key)


def _load_requested_account(request: web.Request) -> tuple[Ledger, AccountId, AccountView]:
    account_id = AccountId(parse_path_bytes(request, "account", 20))
    reader = require_certified_ledger(request.app[DEPENDENCIES])
    account = reader.account(account_id)
    if account is None:
        raise Refused(RejectReason.NOT_FOUND, "There is no such account on the certified ledger.")
    return reader, account_id, account


def _build_limit_usage(status: RowStatus) -> schemas.LimitUsage:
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


def _build_confidential_controls(status: ConfidentialStatus) -> schemas.ConfidentialControls:
    incoming = [
        {
            "height": finding.height,
            "payment": finding.payment.hex(),
            "asset": finding.asset,
            "rule": finding.rule,
            "action": RuleOutcome(finding.outcome).name.lower(),
            "window_s": finding.window_s,
            "observed": finding.observed,
            "threshold": finding.threshold,
        }
        for finding in status.incoming
    ]
    account_restrictions = [
        _build_restriction(restriction, whole_customer=False) for restriction in status.restrictions
    ]
    customer_restrictions = [
        _build_restriction(restriction, whole_customer=True)
        for restriction in status.customer_restrictions
    ]
    return schemas.ConfidentialControls(
        customer=status.customer.hex() or None,
        customer_accounts=[account_id.hex() for account_id in status.customer_accounts],
        restrictions=account_restrictions + customer_restrictions,
        incoming=[schemas.IncomingPaymentFinding.model_validate(finding) for finding in incoming],
        incoming_total=status.incoming_total,
    )


def _build_restriction(
    restriction: Restriction, whole_customer: bool
) -> schemas.RestrictionInForce:
    flags = RestrictionFlag.__members__.items()
    return schemas.RestrictionInForce(
        whole_customer=whole_customer,
        by_authority=restriction.by_authority,
        reference=restriction.reference.hex(),
        flags=[flag_name.lower() for flag_name, flag in flags if restriction.flags & flag],
        asset=restriction.asset or None,
        amount_minor=restriction.amount_minor,
        height=restriction.height,
        set_by=restriction.account.hex() or None,
        creditor=restriction.creditor.hex() or None,
    )


def _json_response(body: bytes) -> web.Response:
    return web.Response(body=body, content_type="application/json")
