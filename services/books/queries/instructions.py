"""Queries for one instruction with all of its legs, and for the assets that a bank issues.

Every party to an instruction may see all of its legs, because the receipt contains them.
"""

from dataclasses import dataclass
from typing import NamedTuple

from sqlalchemy import select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import decimals_of
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Instruction, all_parties
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.books.block_store.receipts import receipt_at
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.projection.decoded_transactions import INSTRUCTION
from tallystick.services.books.queries.active_limits import asset_codes, last_position
from tallystick.services.books.queries.name_lookup import assets_by_code, parties_by_account
from tallystick.services.books.queries.payee_names import named
from tallystick.services.books.queries.pending import (
    PendingLeg,
    PendingPayment,
    pending_by_digest,
)
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, KnownPayment, Party
from tallystick.services.books.visibility import Viewer


@dataclass(frozen=True, slots=True)
class SignedInstruction:
    """The instruction behind a payment."""

    instruction: Instruction
    digest: bytes
    legs: tuple[PendingLeg, ...]


class Ending(NamedTuple):
    """The final outcome of an authorization, or of the first side of a deal."""

    place: Place
    time_ms: int
    status: Status
    reason: RejectReason | None
    amount_minor: int
    """For a captured authorization, the captured amount."""
    is_visible: bool
    """Whether the viewer may open the payment at `place`."""


def instruction_of(
    look: ReadSnapshot, viewer: Viewer, payment: KnownPayment
) -> SignedInstruction | None:
    """Return the instruction behind a payment that the viewer may see, or None for other kinds."""
    if payment.kind != INSTRUCTION:
        return None
    receipt = receipt_at(look.connection, payment.place)
    signed = decode_canonical(receipt.transaction)
    if not isinstance(signed, Instruction):
        return None
    return SignedInstruction(signed, receipt.outcome.digest, legs_of(look, viewer, signed))


def legs_of(look: ReadSnapshot, viewer: Viewer, signed: Instruction) -> tuple[PendingLeg, ...]:
    """Return an instruction's legs with the names that the viewer knows.

    Its accounts and assets need not exist.
    """
    found = parties_by_account(look, all_parties(signed))
    people = {
        each.account: each for each in named(look, viewer, dict(enumerate(found.values()))).values()
    }
    codes = assets_by_code(look, set(asset_codes(look)) & {leg.asset for leg in signed.legs})
    return tuple(
        PendingLeg(
            people.get(leg.debtor) or Party(leg.debtor, None, ""),
            people.get(leg.creditor) or Party(leg.creditor, None, ""),
            codes.get(leg.asset) or Asset(leg.asset, decimals_of(leg.asset)),
            leg.amount_minor,
        )
        for leg in signed.legs
    )


def authorization_or_deal(
    look: ReadSnapshot, viewer: Viewer, digest: bytes
) -> tuple[PendingPayment, Ending | None]:
    """Return an authorization or the first side of a deal, and its final outcome if it has one.

    Raises:
        Refused: NOT_FOUND if there is none with this digest to which the viewer is a party.
    """
    found = pending_by_digest(look, viewer, digest)
    if found is None or found.state is PendingState.QUEUED:
        raise Refused(
            RejectReason.NOT_FOUND, "No authorization or deal with this digest was found."
        )
    waits, payments, blocks = look.tables.waits.c, look.tables.payments.c, look.tables.blocks
    ended = look.connection.scalar(select(waits.ended).where(waits.digest == digest).limit(1))
    if ended is None or ended > last_position(look):
        return found, None
    row = look.connection.execute(
        select(payments.status, payments.reason, payments.amount_minor, blocks.c.time_ms)
        .join_from(look.tables.payments, blocks, blocks.c.height == height_in(payments.position))
        .where(payments.position == ended)
        .order_by(payments.leg)
        .limit(1)
    ).one()
    status, payer = Status(row.status), found.payer
    paid = [leg.payee for leg in found.legs if leg.payer == payer and status is Status.SETTLED]
    is_visible = any(viewer.owns(each.account, each.participant) for each in (payer, *paid))
    reason = BY_NUMBER.get(row.reason)
    return found, Ending(place_at(ended), row.time_ms, status, reason, row.amount_minor, is_visible)


def issued_assets(look: ReadSnapshot, viewer: Viewer) -> tuple[str, ...]:
    """Return the codes of the assets that the viewer's bank issues."""
    if viewer.bank is None or viewer.everything:
        return ()
    table = look.tables.assets.c
    own = select(table.code).where(table.issuer == viewer.bank, table.exponent.is_not(None))
    return tuple(look.connection.scalars(own.order_by(table.code)))
