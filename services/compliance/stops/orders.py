"""Records the hits and the officers' decisions that change what happens to stopped payments.

The caller holds the bank's lock (`lock_access_log_head`).
"""

from sqlalchemy import Connection, case, select, update

from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.screening.hits import (
    BlockedPayment,
    HitState,
    set_hit_state,
)
from tallystick.services.compliance.screening.outdated_results import outdate_results
from tallystick.services.compliance.screening.policy import Release
from tallystick.services.compliance.screening.requests import rescreen_messages
from tallystick.services.compliance.stops import store
from tallystick.services.compliance.stops.facts import Stop
from tallystick.services.compliance.stops.signatures import (
    build_denial,
    void_orders,
)
from tallystick.services.database.tables.screening import BLOCKED, HITS, STOPPED
from tallystick.services.sql.changes import Topic, change_rows


def stop_payment(
    connection: Connection,
    bank: int,
    hit_id: bytes,
    blocked: BlockedPayment,
    payer: bytes | None = None,
) -> bool:
    """Record that a hit stops a signed payment, and return whether that is new.

    Only an incoming payment has a `payer`.
    """
    if not store.link_hit(connection, hit_id, blocked):
        return False
    if not store.has_payment(connection, blocked.digest):
        store.add_payment(connection, store.build_payment(bank, blocked, payer))
    else:
        void_orders(connection, bank, [blocked.digest])
        store.wake_payments(connection, [blocked.digest])
    return True


def clear_hit(connection: Connection, bank: int, hit: str, now_ms: int) -> None:
    """Record that a hit is a false positive, so that it stops no further payment.

    Its freeze is lifted. Raises `Refused` (NOT_FOUND) if the bank has no such hit.
    """
    freeze_state = case((HITS.c.freeze_state.in_(("due", "done", "lift")), "lift"))
    _decide_hit(connection, bank, hit, "cleared", now_ms, freeze_state)


def confirm_hit(
    connection: Connection, bank: int, hit: str, now_ms: int, *, freeze: bool = True
) -> None:
    """Record that a hit is a true match, so that it stops payments for as long as it is listed.

    With `freeze`, the fraud service freezes the party's accounts at the bank. Raises `Refused`
    (NOT_FOUND) if the bank has no such hit.
    """
    _decide_hit(connection, bank, hit, "confirmed", now_ms, "due" if freeze else "declined")
    # The hit may have been cleared before.
    rescreen_messages(connection, bank)


def reopen_hit(connection: Connection, bank: int, hit_id: bytes) -> None:
    """Undo a hit's clearance. A freeze that was about to be lifted stays."""
    freeze_state = case((HITS.c.freeze_state == "lift", "done"), else_=HITS.c.freeze_state)
    reopening = update(HITS).values(
        state="open", decided_ms=None, is_dormant=None, freeze_state=freeze_state
    )
    change_rows(connection, Topic.RECORDS, reopening.filter_by(id=hit_id))
    reconsider_payments(connection, bank, hit_id, is_changed=True)


def reconsider_payments(connection: Connection, bank: int, hit_id: bytes, is_changed: bool) -> None:
    """Wake a hit's payments. If its state has changed, their orders and waivers are void."""
    digests = connection.scalars(select(BLOCKED.c.digest).filter_by(hit=hit_id)).all()
    if is_changed:
        void_orders(connection, bank, digests)
    store.wake_payments(connection, digests)


def sign_order(connection: Connection, stop: Stop, release: Release, signature: str) -> bool:
    """Record a reviewer's signature on a return or a waiver. Return whether it is the second."""
    is_complete = signed_log.add_signature(connection, stop.payment.bank, release, signature)
    if is_complete and release == build_denial(stop.payment):  # any recorded release had no effect
        store.update_payments(connection, STOPPED.c.digest == stop.payment.digest, released_ms=None)
    store.wake_payments(connection, [stop.payment.digest])
    return is_complete


def _decide_hit(
    connection: Connection, bank: int, hit: str, state: HitState, now_ms: int, freeze_state: object
) -> None:
    previous_state = set_hit_state(connection, bank, hit, state, now_ms, freeze_state)
    reconsider_payments(connection, bank, bytes.fromhex(hit), is_changed=state != previous_state)
    store.wake_messages(connection, bytes.fromhex(hit), now_ms)
    if previous_state == "cleared" and state != "cleared":
        outdate_results(connection, bank)  # last, because the gateway locks messages first
