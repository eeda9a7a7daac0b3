"""Handlers that read accounts and other state records from the certified ledger, with proofs.

The access rules are in `tallystick.node.api.visibility`.
"""

from functools import partial
from typing import Any, Final

from aiohttp import web

from tallystick.contracts.aml.limit_status import StateView
from tallystick.network.proofs.governance_records import RULES_KEY
from tallystick.network.proofs.json_format import to_document
from tallystick.network.proofs.receipts import BlockProof
from tallystick.network.proofs.state_records import parse_record_name, record_to_bytes
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.json_codec import to_json_compatible
from tallystick.network.wire.money import asset_decimals
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import DEPENDENCIES, ApiDependencies
from tallystick.node.api.ledger_reads import with_quorum_read
from tallystick.node.api.ports import AccountView, Ledger
from tallystick.node.api.route_terms import ACCOUNT_READERS, NEEDED, OPERATORS, OWN_LOOKUP, READ
from tallystick.node.api.schemas import to_json_value
from tallystick.node.api.signed_reads import SignedRead, begin_signed_read
from tallystick.node.api.visibility import check_account_access, check_record_access
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.route import RouteTable, model_response

ROUTES: Final = RouteTable()


@ROUTES.add(
    "account",
    "GET /v1/accounts/{account}",
    ACCOUNT_READERS,
    response=schemas.AccountResponse,
    query=READ,
    refusals=OWN_LOOKUP,
    is_signed_read=True,
)
@with_quorum_read
async def account(request: web.Request) -> web.Response:
    """Get an account's certified balances and remaining AML limits, with a proof."""
    dependencies = request.app[DEPENDENCIES]
    principal = request[PRINCIPAL]
    account_id = AccountId(parse_path_bytes(request, "account", 20))
    signed_read = await begin_signed_read(request)
    reader = require_certified_ledger(dependencies)
    record = reader.account(account_id)
    if record is None:
        raise Refused(RejectReason.NOT_FOUND, "There is no such account on the certified ledger.")
    check_account_access(principal, account_id, record)
    key = ACCOUNT_KEY_PREFIX + account_id
    if signed_read is None:
        proven_record = reader.prove_record(key)
        proof = schemas.AccountProof(
            key=proven_record.key.hex(),
            value=None if proven_record.value is None else proven_record.value.hex(),
            blind=proven_record.blind.hex(),
            state=to_document(proven_record.state),
            block=to_document(proven_record.block),
        )
        fields = _describe_account(dependencies, account_id, record, proven_record.block)
        return model_response(schemas.AccountResponse(**fields, proof=proof))
    if signed_read.cosigned_height is not None:
        return signed_read.respond_with_record(key)
    (signed_record,) = signed_read.sign_records(signed_read.open_state(), [key])
    fields = _describe_account(dependencies, account_id, record, signed_record.block)
    return model_response(
        schemas.ConfidentialAccountResponse(**fields, record=to_json_compatible(signed_record))
    )


def _describe_account(
    dependencies: ApiDependencies, account_id: AccountId, record: AccountView, block: BlockProof
) -> dict[str, Any]:
    """Return the values of `schemas.AccountFields` after the last final block."""
    reader = dependencies.node.reader
    header = block.header
    controls = StateView(
        header.height, header.time_ms, reader.account, reader.record
    ).create_controls()
    headrooms = dependencies.network.compute_remaining_limits(
        record,
        reader.record(RULES_KEY),
        header.height,
        header.time_ms,
        partial(controls.deferred_minor, account_id),
    )
    return {
        "account": account_id.hex(),
        "participant": record.participant,
        "serial": record.serial,
        "tier": record.tier,
        "threshold": record.threshold,
        "keys": [spend_key.hex() for spend_key in record.keys],
        "balances": _build_balances(dependencies, record),
        "headroom": [
            schemas.Headroom.model_validate({"rule": "R04"} | to_json_value(headroom))
            for headroom in headrooms
            if headroom.cap_minor is not None and headroom.limit_minor is not None
        ],
        "height": header.height,
        "time_ms": header.time_ms,
        "state_root": block.result.state_root.hex(),
    }


@ROUTES.add(
    "record",
    "GET /v1/records",
    ACCOUNT_READERS | OPERATORS,
    wire_format="Record files",
    query={
        "name": (
            "The record name: `account/` followed by 40 hex digits, `asset/USD`, `rules`, "
            "`members`, `limits/USD`, `bank-limits/BANK/USD`, `bank-role/BANK/ROLE`, "
            f"`customer/BANK/PSEUDONYM`, `queue/BANK/USD` or `calendar/USD`. {NEEDED}"
        ),
        **READ,
    },
    refusals=OWN_LOOKUP,
    is_signed_read=True,
)
@with_quorum_read
async def get_record(request: web.Request) -> web.Response:
    """Get a certified state record, or a proof that it does not exist, in the format that
    `tallystick record verify` accepts. A token with only the `operate` scope can read just the
    `members` record (the validator set).
    """
    parts, principal = request.app[DEPENDENCIES], request[PRINCIPAL]
    key = parse_record_name(request.query.get("name", ""))
    signed_read = await begin_signed_read(request)
    reader = require_certified_ledger(parts)
    check_record_access(reader, principal, key)
    return respond_with_record(reader, signed_read, key)


def respond_with_record(reader: Ledger, signed_read: SignedRead | None, key: bytes) -> web.Response:
    """Respond with a record that the caller may read, with a signature or a Merkle proof."""
    if signed_read is not None:
        return signed_read.respond_with_record(key)
    body = record_to_bytes(reader.prove_record(key))
    return web.Response(body=body, content_type="application/json")


def require_certified_ledger(dependencies: ApiDependencies) -> Ledger:
    """Return the ledger reader. Raises `Refused(NOT_READY)` until the first block is certified,
    because proofs need one.
    """
    if dependencies.node.reader.height == 0:
        raise Refused(
            RejectReason.NOT_READY, "No block is certified yet, so the node cannot provide proofs."
        )
    return dependencies.node.reader


def _build_balances(dependencies: ApiDependencies, record: AccountView) -> list[schemas.Balance]:
    exponents = dependencies.network.exponents
    return [
        schemas.Balance(
            asset=asset, exponent=exponents.get(asset, asset_decimals(asset)), amount_minor=amount
        )
        for asset, amount in record.balances
    ]
