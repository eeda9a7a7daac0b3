"""Reports how much of an incoming payment the payee's bank has returned with a pacs.004.

The bank pays a return from its own account, which the payee's token may not read. The payee learns
only the amounts, which it needs to avoid refunding the payment a second time.
"""

from typing import Final

from aiohttp import web
from sqlalchemy import select

from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.receipts import INTERIM_STATUSES, Status
from tallystick.network.proofs.uetr_ids import derive_claim_id, derive_return_ids
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.schemas import Model
from tallystick.services.books.api.dependencies import read_as_viewer
from tallystick.services.books.api.route_table import BooksRouteTable
from tallystick.services.books.api.route_terms import ACCOUNT_REFUSALS, MIN_HEIGHT_PARAM, READERS
from tallystick.services.books.api.schemas import AsOf, Minor
from tallystick.services.books.api.serializers import serialize_as_of
from tallystick.services.database.cursor import LedgerPosition, parse_position
from tallystick.services.database.queries.gaps import require_no_blocking_gap
from tallystick.services.database.queries.name_lookup import require_readable_account
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.visibility import Viewer


class Returned(Model):
    """The amount of a payment that the account's bank has returned with a pacs.004."""

    settled_minor: Minor
    pending_minor: Minor
    """The amount of returns that are announced, held or queued. They may still fail."""
    as_of: AsOf


ROUTES: Final = BooksRouteTable(has_etags=True, refusals=ACCOUNT_REFUSALS)


@ROUTES.add(
    "returned", "GET /v1/accounts/{account}/returns/{place}", READERS, query=MIN_HEIGHT_PARAM
)
async def get_returned_amounts(request: web.Request) -> Returned:
    """Get the amount of an incoming payment that the account's bank has returned with a
    pacs.004.
    """
    account = parse_path_bytes(request, "account", 20)
    position = parse_position(request.match_info["place"])
    totals, as_of = await read_as_viewer(request, fetch_return_totals, account, position)
    settled_minor, pending_minor = map(str, totals)
    return Returned(
        settled_minor=settled_minor, pending_minor=pending_minor, as_of=serialize_as_of(as_of)
    )


def fetch_return_totals(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, position: LedgerPosition
) -> tuple[int, int]:
    """Return the settled and the pending amount of a payment's returns, in minor units.

    Raises:
        Refused: FOREIGN_ACCOUNT if the viewer may not read the account; NOT_FOUND if the account
            received no payment at this position; NOT_READY if a return may be in a gap.
    """
    payee = require_readable_account(snapshot, viewer, account)
    require_no_blocking_gap(snapshot, account, position.height)
    payments = snapshot.tables.payments.c
    accounts = snapshot.tables.accounts
    original = snapshot.connection.execute(
        select(payments.id, payments.payer, payments.asset, accounts.c.participant)
        .join_from(snapshot.tables.payments, accounts, accounts.c.number == payments.payee)
        .where(
            payments.position == position.position,
            payments.payee == payee,
            payments.status == int(Status.SETTLED),
        )
        .order_by(payments.leg)
    ).first()
    if original is None:
        raise Refused(
            RejectReason.NOT_FOUND,
            f"The account received no payment at ledger position {position}.",
        )
    return_ids = derive_return_ids(original.id)
    if not return_ids:
        return 0, 0
    claimed_ids = {derive_claim_id(position.height, position.index, id_): id_ for id_ in return_ids}
    ids = [*return_ids, *claimed_ids]
    rows = snapshot.connection.execute(
        select(payments.id, payments.payer, payments.payee, payments.asset)
        .add_columns(payments.status, payments.amount_minor)
        .join_from(snapshot.tables.payments, accounts, accounts.c.number == payments.payer)
        .where(
            payments.id_end.in_(set(map(id_suffix, ids))),
            payments.id.in_(ids),
            accounts.c.participant == original.participant,
            payments.reason.not_in([reason.number for reason in ID_NOT_CONSUMED_REASONS]),
        )
        .order_by(payments.position)
    ).all()
    returns = [
        row
        for row in rows
        if row.id in return_ids and (row.payee, row.asset) == (original.payer, original.asset)
    ]
    settled_minor = sum(row.amount_minor for row in returns if row.status == Status.SETTLED)
    latest_by_payer = {row.payer: row for row in returns}
    pending_minor = sum(
        row.amount_minor for row in latest_by_payer.values() if row.status in INTERIM_STATUSES
    )
    # A claim counts until its return, or the marker that rejects it, has used the return's id.
    used_ids = {(row.payer, row.id) for row in rows}
    claimed_minor = sum(
        row.amount_minor or 0
        for row in rows
        if row.id in claimed_ids and (row.payer, claimed_ids[row.id]) not in used_ids
    )
    return settled_minor, pending_minor + claimed_minor
