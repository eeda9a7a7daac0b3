"""Finds the stopped amounts that releases up to 0.6.0 left unblocked, or let leave twice.

It reads only columns that `screening_stopped` has always had, and its `state` until the migration
drops that. Afterwards the fraud service blocks these amounts, and `bank check` reports conflicts.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from sqlalchemy import column, inspect, select

from tallystick.network.iso20022.values import Return
from tallystick.network.proofs.uetr_ids import derive_return_ids
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.screening.credit_legs import build_credits, read_credit_legs
from tallystick.services.compliance.screening.hits import find_uncleared_hit_ids
from tallystick.services.compliance.screening.requests import inbound_message_key
from tallystick.services.compliance.screening.signed_log import read_policy
from tallystick.services.compliance.stops.blocks import BlockReader
from tallystick.services.compliance.stops.signatures import build_payment_release
from tallystick.services.compliance.stops.store import StoppedPayment, has_hit
from tallystick.services.database.queries.name_lookup import load_assets_by_code
from tallystick.services.database.queries.rejection_advice import format_money
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.tables.screening import HITS, REQUESTS, STOPPED
from tallystick.services.iso.screening.return_orders import is_ordered_return
from tallystick.services.iso.store.stored_messages import decrypt_intact, decrypt_messages

_UNBLOCKED: Final = (
    "These stopped amounts are not blocked in full, although a hit stands. After the upgrade, the "
    "fraud service blocks them again, unless reviewers lifted the block after the hit's decision"
)
_MISSED_LEGS: Final = (
    "An account with a hit paid these amounts together with a stopped one, and they were never "
    "blocked. Review them, and block them with `tallystick controls block`"
)
_RETURNED_TWICE: Final = (
    "These credits were released although the gateway had stored their return. Ask your payment "
    "hub whether it booked them, and check whether the return was paid too"
)
_REJECTED: Final = (
    "The hub got RJCT for these outgoing amounts, although their hits are not cleared. They are "
    "blocked where possible. Check that it has not refunded them, as their cases will ask"
)
_OLD_ORDERS: Final = (
    "These held credits have a signed order to return them, which the upgrade carries out while "
    "their hits are confirmed"
)
_UNSIGNED_ORDERS: Final = "Officers must sign the return of these credits again"
_TERMS: Final = StoppedPayment._fields[: StoppedPayment._fields.index("stopped_ms") + 1]


async def describe_stopped_amounts(books: Books, bank: int) -> list[str]:
    """Return one paragraph for each kind of finding, with all of its amounts."""
    try:
        return await books.run_query(_describe_findings, bank)
    except Refused as error:
        return [f"It is unknown whether a sanctions hit's amount is unblocked ({error.detail})"]


def _describe_findings(snapshot: ReadSnapshot, bank: int) -> list[str]:
    inspector = inspect(snapshot.connection)
    columns = inspector.get_columns(STOPPED.name) if inspector.has_table(STOPPED.name) else ()
    if "state" not in (item["name"] for item in columns):
        return []
    amounts = defaultdict[str, list[str]](list)
    for text, payment in _iter_findings(snapshot, bank):
        asset = load_assets_by_code(snapshot, [payment.asset])[payment.asset]
        amounts[text].append(
            f"{format_money(payment.amount_minor, asset.exponent)} {asset.code} on account "
            f"{payment.account.hex()}, reference {payment.digest.hex()}"
        )
    return [f"{text}: {'; '.join(dict.fromkeys(lines))}." for text, lines in amounts.items()]


def _iter_findings(snapshot: ReadSnapshot, bank: int) -> Iterator[tuple[str, StoppedPayment]]:
    connection, blocks = snapshot.connection, BlockReader(snapshot, bank)
    policy = read_policy(connection, bank)
    is_uncleared = has_hit(HITS.c.state != "cleared")
    query = select(*STOPPED.c[_TERMS], column("state"), is_uncleared).where(STOPPED.c.bank == bank)
    rows = connection.execute(query.order_by(STOPPED.c.stopped_ms)).all()
    stopped = {_identify(StoppedPayment(*row[: len(_TERMS)])) for row in rows}
    for *terms, state, has_standing_hit in rows:
        payment = StoppedPayment(*terms)
        if state == "released" and _has_ordered_return(snapshot, payment):
            yield _RETURNED_TWICE, payment
        if not has_standing_hit:
            continue
        block = blocks.read_block(payment.account, payment.digest, payment.asset)
        if not payment.is_incoming:
            is_rejected = ANSWERS.c.message == MESSAGES.c.number, ANSWERS.c.status == "RJCT"
            rejection = select(ANSWERS.c.id).where(MESSAGES.c.key == payment.payment, *is_rejected)
            is_licensed = block.reviewers_lift_ms and not block.blocked_minor + block.seized_minor
            if connection.execute(rejection).first() and not is_licensed:
                yield _REJECTED, payment
            continue
        is_short = block.blocked_minor + block.seized_minor < payment.amount_minor
        request = select(REQUESTS.c.key).filter_by(
            key=inbound_message_key(payment.payer, payment.payment)
        )
        is_undelivered = state == "released" and connection.scalar(request) is not None
        if is_short and (is_undelivered or state in ("held", "returning")):
            yield _UNBLOCKED, payment
        has_order = policy.has_release(build_payment_release("return_payment", payment).sentence)
        if state == "held" and has_order:
            yield _OLD_ORDERS, payment
        elif state in ("returning", "return_due", "return_sent") and not has_order:
            yield _UNSIGNED_ORDERS, payment
        if find_uncleared_hit_ids(connection, bank, [payment.payer]):
            legs = _list_legs(snapshot, payment)
            yield from ((_MISSED_LEGS, leg) for leg in legs if _identify(leg) not in stopped)


def _identify(payment: StoppedPayment) -> tuple[bytes, bytes, bytes, str]:
    return payment.payer, payment.payment, payment.account, payment.asset


def _list_legs(snapshot: ReadSnapshot, payment: StoppedPayment) -> list[StoppedPayment]:
    """Return what a credit's payer paid to each of the bank's accounts in that payment."""
    is_payment = snapshot.tables.payments.c.digest_end == id_suffix(payment.digest)
    legs = read_credit_legs(snapshot, payment.bank, is_payment)
    return [
        payment._replace(
            digest=item.digest, account=item.payer, asset=item.asset, amount_minor=item.amount_minor
        )
        for _, _, payer, item in build_credits(snapshot, payment.bank, legs, 0)
        if payer == payment.payer
    ]


def _has_ordered_return(snapshot: ReadSnapshot, payment: StoppedPayment) -> bool:
    if (vault := snapshot.vault) is None:
        return False
    is_return = MESSAGES.c.key.in_(derive_return_ids(payment.payment))
    rows = snapshot.connection.execute(
        select(MESSAGES.c.people, MESSAGES.c.sealed).where(is_return)
    )
    messages = decrypt_intact(lambda group: decrypt_messages(vault, group), rows.all())
    return any(
        message
        and isinstance(message.content, Return)
        and is_ordered_return(message.content, payment)
        for _, message in messages
    )
