"""Finds other banks' credits that should have an ISO 20022 message, and have none that fits them.

Such a credit has a UETR, or the hash of a message that awaits its payment. Any other hash cannot be
told from that of a payment request. `delivery.lost_messages` acts on these credits.
"""

from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Final

from sqlalchemy import ColumnElement, Executable, Table, bindparam, exists, select

from tallystick.services.compliance.alerts import AlertSource, derive_storage_key
from tallystick.services.compliance.cases.unlisted_hits import build_alert_key
from tallystick.services.compliance.screening.credit_legs import (
    NO_MESSAGE,
    Credit,
    CreditLeg,
    build_credits,
    exclude_withdrawals,
    match_messages,
    read_credit_legs,
)
from tallystick.services.compliance.stops.blocks import BlockReader
from tallystick.services.database.cursor import first_block_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.interbank import CHECKED_POSITION
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.iso.messages.instant_terms import is_instant_document
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.iso.store.offer_store import fetch_offers, find_breaches
from tallystick.services.personal_data.vault import Vault

_SEARCH: Final = select(CHECKED_POSITION)


def derive_received_key(leg: CreditLeg) -> Key:
    """Return the key of a credit's message."""
    return Key(Side.RECEIVED, leg.payer_bank, leg.id)


def select_without_message(
    snapshot: ReadSnapshot, vault: Vault, legs: Sequence[CreditLeg], *, needs_answer: bool = True
) -> list[CreditLeg]:
    """Return the legs that need a message, and differ from the stored one or have none. An
    offer does not count for a payment that was late or refused, or with `needs_answer`, unanswered.
    """
    matches = match_messages(snapshot, vault, legs)
    keys = [
        derive_received_key(leg) for leg, item in matches if item and is_instant_document(*item)
    ]
    offers = fetch_offers(snapshot.connection, keys)
    offered = {
        leg.position: offers[key] for leg in legs if (key := derive_received_key(leg)) in offers
    }
    breaches = find_breaches(snapshot, offered)
    breaches |= {at for at, offer in offered.items() if needs_answer and offer.is_unanswered}
    return [leg for leg, message in matches if message is None or leg.position in breaches]


def find_unapplied(
    snapshot: ReadSnapshot, vault: Vault, bank: int, positions: Collection[int]
) -> dict[int, bool]:
    """Return the positions of the credits that lack their message, each with whether it may arrive
    in a moment. Those that officers have released, or whose message was erased later, do not count.
    """
    connection = snapshot.connection
    search = connection.execute(_SEARCH).first() if positions else None
    if search is None or search.exempt_banks is None:
        return {}
    alerts = [
        row
        for row in connection.execute(_select_alerts(bank), {"positions": list(positions)})
        if row.key == derive_storage_key(bank, row.source, build_alert_key(NO_MESSAGE, row.digest))
    ]
    unreleased = {row.position for row in alerts if row.released_ms is None}
    unchecked = {position for position in positions if position > search.position}
    unchecked -= {row.position for row in alerts}
    if not unreleased and not unchecked:
        return {}
    is_candidate = snapshot.tables.payments.c.position.in_(unreleased | unchecked)
    legs = exclude_withdrawals(snapshot, bank, read_credit_legs(snapshot, bank, is_candidate))
    return {
        leg.position: leg.position in unchecked and leg.commitment is not None
        for leg in select_without_message(snapshot, vault, legs)
        if leg.position in unreleased or str(leg.payer_bank) not in search.exempt_banks.split()
    }


def find_disturbed_credits(
    snapshot: ReadSnapshot, bank: int, commitments: Sequence[bytes]
) -> list[Credit]:
    """Return the credits with these hashes that a return or a block may have followed."""
    if not commitments:
        return []
    payments = snapshot.tables.payments
    is_credit = payments.c.request.in_(commitments)
    may_have_left, precedes_block = _select_later_events(
        payments, snapshot.tables.controls.restrictions, bank
    )
    if snapshot.gaps:
        may_have_left |= payments.c.position < first_block_position(snapshot.gaps[-1].first)
    legs = read_credit_legs(snapshot, bank, is_credit & (may_have_left | precedes_block))
    if not legs:
        return []
    query = select(payments.c.position).where(is_credit, may_have_left)
    positions = set(snapshot.connection.scalars(query))
    candidates = build_credits(snapshot, bank, legs, snapshot.as_of.time_ms)
    suffixes = {id_suffix(credit.blocked.digest) for credit in candidates}
    references = {digest for _, digest in BlockReader(snapshot, bank).find_references(suffixes)}
    return [
        credit
        for credit in candidates
        if credit.position in positions or credit.blocked.digest in references
    ]


@lru_cache(maxsize=2)
def _select_alerts(bank: int) -> Executable:
    has_position = ALERTS.c.position.in_(bindparam("positions", expanding=True))
    return (
        select(*ALERTS.c["key", "source", "digest", "position"], STOPPED.c.released_ms)
        .outerjoin(STOPPED, STOPPED.c.digest == ALERTS.c.digest)
        .where(ALERTS.c.source.in_(list(map(str, AlertSource))), has_position)
        .where(ALERTS.c.bank == bank, ALERTS.c.digest.is_not(None))
    )


@lru_cache(maxsize=2)
def _select_later_events(
    payments: Table, restrictions: Table, bank: int
) -> tuple[ColumnElement[bool], ColumnElement[bool]]:
    """Return whether a repayment follows a credit, and whether any of its bank's blocks does."""
    credit, later, block = payments.c, payments.alias("later").c, restrictions.c
    # A payment's id and its return's both end with the UETR.
    is_repaid = later.id_end == credit.id_end, later.payee == credit.payer
    return (
        exists().where(*is_repaid, later.position > credit.position),
        exists().where(block.bank == bank, block.position > credit.position),
    )
