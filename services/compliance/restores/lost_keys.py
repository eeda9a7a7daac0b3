"""Keeps a bank's controls in force while the records whose keys are lost are deleted.

Nobody can read those records, so officers get a new hit in place of each freeze and of each hit
that holds money. A credit whose undelivered message is deleted is held until the payer's gateway
has sent that message again.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from sqlalchemy import Connection, func, select

from tallystick.services.compliance.cases.unlisted_hits import (
    NO_MESSAGE_REASON,
    hold_credit,
    hold_payment_again,
)
from tallystick.services.compliance.restores.account_stops import (
    AccountStop,
    derive_placeholder_id,
    report_lost_stop,
)
from tallystick.services.compliance.restores.reopening import lock_decisions
from tallystick.services.compliance.screening import credit_legs
from tallystick.services.compliance.screening.freeze_scope import find_freeze_subjects
from tallystick.services.compliance.screening.hits import ANY_ACCOUNT, IS_ACTIVE
from tallystick.services.compliance.screening.requests import inbound_message_key, split_request_key
from tallystick.services.compliance.stops import store
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffixes
from tallystick.services.database.tables.screening import HITS, REQUESTS, STOPPED
from tallystick.services.personal_data.account_links import merge_linked_ids
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import batched

_LOST_ACCOUNT: Final = "The key of an account of the customer who was frozen at that time is lost."
_LOST_HIT: Final = "A hit held this payment, and was deleted because its key is lost."


@contextmanager
def preserve_controls(
    snapshot: ReadSnapshot, vault: Vault, ids: Collection[PersonId], now_ms: int
) -> Iterator[None]:
    """Replace the controls that the block ends by deleting the records of `ids`.

    `snapshot` must belong to the write transaction in which the block runs.
    """
    connection = snapshot.connection
    lock_decisions(connection)
    _report_narrowed_freezes(connection, vault, ids, now_ms)
    has_lost_hit = store.has_hit(HITS.c.person.in_(ids))
    payments = store.load_payments(connection, store.IS_UNFINISHED, has_lost_hit)
    undelivered = _list_undelivered_messages(connection)
    yield
    lost_messages = undelivered - _list_undelivered_messages(connection)
    for payment in payments:
        hold_payment_again(connection, vault, payment, _LOST_HIT, now_ms)
        if payment.is_incoming:
            lost_messages.add((payment.bank, inbound_message_key(payment.payer, payment.payment)))
    _hold_credits_without_message(snapshot, vault, lost_messages, now_ms)


def count_controls(connection: Connection, ids: Collection[PersonId]) -> dict[str, int]:
    """Count the controls that depend on the keys of `ids`, by a name for display."""
    hits: dict[bytes, bool] = {}
    payments: set[bytes] = set()
    is_freeze = func.coalesce(HITS.c.account == ANY_ACCOUNT, False)
    unfinished = select(STOPPED.c.digest).where(store.IS_UNFINISHED)
    for batch in batched(ids):
        is_lost = HITS.c.person.in_(batch)
        rows = connection.execute(select(HITS.c.id, is_freeze).where(is_lost, IS_ACTIVE))
        hits |= {row[0]: row[1] for row in rows}
        payments.update(connection.scalars(unfinished.where(store.has_hit(is_lost))))
    freeze_count = sum(hits.values())
    return {
        "freezes": freeze_count,
        "open or confirmed hits": len(hits) - freeze_count,
        "stopped payments": len(payments),
    }


def _report_narrowed_freezes(
    connection: Connection, vault: Vault, ids: Collection[PersonId], now_ms: int
) -> None:
    """Report the readable freezes that cover a lost id, because its account will get a new one."""
    subjects = merge_linked_ids(find_freeze_subjects(connection, vault, None, ids))
    query = select(*HITS.c["id", "bank", "found_ms"]).filter_by(account=ANY_ACCOUNT)
    for batch in batched(vault.filter_not_erased(map(PersonId, subjects))):
        for row in connection.execute(query.where(IS_ACTIVE, HITS.c.person.in_(batch))).all():
            hit_id = derive_placeholder_id(row.id + now_ms.to_bytes(8))
            stop = AccountStop(hit_id, row.bank, row.found_ms)
            report_lost_stop(connection, vault, stop, now_ms, _LOST_ACCOUNT)


def _list_undelivered_messages(connection: Connection) -> set[tuple[int, bytes]]:
    """Return the bank and the request key of each."""
    query = select(REQUESTS.c.bank, REQUESTS.c.key).where(REQUESTS.c.commitment.is_not(None))
    return {(row.bank, row.key) for row in connection.execute(query)}


def _hold_credits_without_message(
    snapshot: ReadSnapshot, vault: Vault, messages: Collection[tuple[int, bytes]], now_ms: int
) -> None:
    """The gateway's search has passed these credits. It finds the ones that settle later."""
    keys_by_bank = defaultdict[int, set[bytes]](set)
    for bank, key in messages:
        keys_by_bank[bank].add(key)
    for bank, keys in keys_by_bank.items():
        for batch in batched(split_request_key(key)[1] for key in keys):
            has_id = snapshot.tables.payments.c.id_end.in_(id_suffixes(batch))
            legs = credit_legs.read_credit_legs(snapshot, bank, has_id)
            legs = [leg for leg in legs if inbound_message_key(leg.payer, leg.id) in keys]
            matches = credit_legs.match_messages(snapshot, vault, legs)
            legs = [leg for leg, message in matches if message is None]
            for credit in credit_legs.build_credits(snapshot, bank, legs, now_ms):
                cause = credit_legs.NO_MESSAGE
                hold_credit(snapshot.connection, vault, credit, cause, NO_MESSAGE_REASON)
