"""Tells the reserve service whether screening lets it redeem a payment to the issuer's account."""

from typing import Final, get_args

from sqlalchemy import select

from tallystick.network.proofs.governance_records import ISSUER
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.cases.credit_legs import (
    CreditLeg,
    build_credits,
    match_messages,
    read_credit_legs,
)
from tallystick.services.compliance.cases.payment_enforcement import read_enforcement
from tallystick.services.compliance.cases.unlisted_hits import Credit
from tallystick.services.compliance.screening.hits import find_uncleared_hit_ids
from tallystick.services.compliance.screening.lists import read_current_digest
from tallystick.services.compliance.screening.requests import inbound_message_key
from tallystick.services.compliance.screening.stopped_payments import (
    StoppedPayment,
    load_stopped_payments,
)
from tallystick.services.database.queries.bank_accounts import get_role_holders
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.interbank import CHECKED_POSITION, PASSED
from tallystick.services.database.tables.screening import REQUESTS, STOPPED
from tallystick.wallet.core.reserve_steps import Clearance

_QUEUED: Final = 5
"""The stored `iso.store.interbank_store.State` of a message that the hub has not fetched yet."""


def read_clearance(snapshot: ReadSnapshot, account: bytes, position: int) -> Clearance:
    """Return the most restrictive result of a payment's legs, or raise `Refused(NOT_FOUND)`."""
    bank = lookup_account_bank(snapshot, account)
    results: list[Clearance] = []
    if bank is not None and get_role_holders(snapshot, bank).get(ISSUER) == account:
        is_payment = snapshot.tables.payments.c.position == position
        legs = read_credit_legs(snapshot, bank, is_payment, includes_own=True)
        for credit in build_credits(snapshot, bank, legs, snapshot.as_of.time_ms):
            route = credit.payer, credit.blocked.payer, credit.blocked.asset
            results += [
                _read_hold(snapshot, credit) or _read_message_result(snapshot, bank, leg)
                for leg in legs
                if leg.payee == account and (leg.payer, leg.payee, leg.asset) == route
            ]
    if not results:
        message = "No payment at this position credits an account with the issuer role."
        raise Refused(RejectReason.NOT_FOUND, message)
    return min(results, key=get_args(Clearance).index)


def _read_hold(snapshot: ReadSnapshot, credit: Credit) -> Clearance | None:
    """Return what the ledger, the hits and the officers decide, or None if the message decides."""
    connection, blocked = snapshot.connection, credit.blocked
    is_stored = STOPPED.c.digest == blocked.digest, STOPPED.c.account == blocked.payer
    stored = next(iter(load_stopped_payments(connection, *is_stored)), None)
    payment = stored or StoppedPayment(
        digest=blocked.digest,
        bank=credit.bank,
        account=blocked.payer,
        payer=credit.payer,
        payment=blocked.payment,
        asset=blocked.asset,
        amount_minor=blocked.amount_minor,
        stopped_ms=blocked.attested_ms,
        state="held",
    )
    enforcement = read_enforcement(snapshot, payment)
    if enforcement.blocked_minor or enforcement.seized_minor:
        return "blocked"
    if find_uncleared_hit_ids(connection, credit.bank, [credit.payer]):
        return "pending"
    if stored is None:
        return None
    if stored.state != "released" or not enforcement.is_cleared:
        return "pending"
    return "clear" if stored.is_manual else None


def _read_message_result(snapshot: ReadSnapshot, bank: int, leg: CreditLeg) -> Clearance:
    connection = snapshot.connection
    if leg.payer_bank == bank:  # the bank's own screening has let it settle
        return "clear"
    if snapshot.vault is None:
        return "pending"
    if not (matches := match_messages(snapshot, snapshot.vault, [leg])):
        return "unscreened"
    if matches[0][1] is None:  # the gateway's search opens a hit, unless the bank is exempt
        checked_position = connection.scalar(select(CHECKED_POSITION.c.position)) or 0
        return "unscreened" if leg.position <= checked_position else "pending"
    query = select(*PASSED.c["state", "screened_ms", "delivered_ms"]).filter_by(key=leg.message_key)
    message = connection.execute(query).one()
    if message.delivered_ms is not None:
        return "unscreened" if message.screened_ms is None else "clear"
    result = select(REQUESTS.c.lists).filter_by(
        key=inbound_message_key(leg.payer, leg.id), commitment=leg.commitment, is_clear=True
    )
    lists = connection.scalar(result) if message.state == _QUEUED else None
    return "clear" if lists and lists == read_current_digest(connection, bank) else "pending"
