"""Reopens cleared hits after a restore, and shows each to the officers only when it matters.

A dormant hit is open, so every check stops its party. It just has no alert until a payment needs
the decision.
"""

from collections.abc import Collection, Iterator
from typing import Final

from sqlalchemy import Connection, case, select, tuple_, update

from tallystick.services.compliance.cases.unlisted_hits import raise_hit_alert
from tallystick.services.compliance.screening.credit_legs import (
    LOST_DECISION,
    NO_MESSAGE,
    derive_hit_id,
)
from tallystick.services.compliance.screening.hits import (
    ANY_ACCOUNT,
    has_bank,
    iter_cleared_pages,
    load_hits,
)
from tallystick.services.compliance.screening.lists import LOST_FREEZE
from tallystick.services.compliance.screening.requests import split_request_key
from tallystick.services.compliance.stops.store import select_unfinished_hits
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.screening import BLOCKED, HITS, REQUESTS
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

_TITLE: Final = "Reopened after a restore"
_WARNING: Final = (
    "This hit was cleared, but the database was restored, and a later decision may have been lost."
)
_WAKE: Final = (
    update(HITS)
    .where(HITS.c.is_dormant, HITS.c.state.not_in(("cleared", "confirmed")))
    .values(is_dormant=None)
    .returning(HITS.c.id)
)


def reopen_cleared_hits(connection: Connection, vault: Vault, bank: int, now_ms: int) -> None:
    """Reopen a bank's cleared hits. Those that stop nothing yet become dormant."""
    held_ids = set(connection.scalars(select_unfinished_hits()))
    freeze_state = case((HITS.c.freeze_state == "lift", "done"))  # which keeps the freeze
    reopening = update(HITS).values(state="open", is_dormant=True, freeze_state=freeze_state)
    for page in iter_cleared_pages(connection, bank):
        unerased_people = vault.filter_not_erased(page.values())
        ids = {hit_id for hit_id, person in page.items() if person in unerased_people}
        ids -= _find_credit_hits(connection, ids) - held_ids
        connection.execute(reopening.where(HITS.c.id.in_(ids)))
    wake_hits(connection, vault, bank, set(_iter_needed_ids(connection)), now_ms)


def wake_hits(
    connection: Connection, vault: Vault, bank: int, ids: Collection[bytes], now_ms: int
) -> None:
    """Ask the officers to decide those of these hits that are dormant."""
    for batch in batched(ids):
        statement = _WAKE.where(has_bank(bank), HITS.c.id.in_(batch))
        for hit in load_hits(connection, vault, bank, connection.scalars(statement).all()):
            raise_hit_alert(connection, vault, bank, hit, _TITLE, _WARNING, now_ms)


def _find_credit_hits(connection: Connection, ids: set[bytes]) -> set[bytes]:
    """Return those of these hits that concern only one credit, and no party."""
    digests = connection.scalars(select(BLOCKED.c.digest).where(BLOCKED.c.hit.in_(ids)))
    causes = NO_MESSAGE, LOST_DECISION
    return ids.intersection(derive_hit_id(cause, digest) for digest in digests for cause in causes)


def _iter_needed_ids(connection: Connection) -> Iterator[bytes]:
    """Yield the hits that freeze an account, or that have an unfinished payment or an open case."""
    is_needed = HITS.c.account.in_((ANY_ACCOUNT, LOST_FREEZE)) | HITS.c.freeze_state.is_not(None)
    yield from connection.scalars(select(HITS.c.id).where(is_needed))
    yield from connection.scalars(select_unfinished_hits())
    open_cases = select(CASES.c.bank, CASES.c.number).where(CASES.c.closed_ms.is_(None))
    is_in_open_case = tuple_(ALERTS.c.bank, ALERTS.c.case_number).in_(open_cases)
    people = select(ALERTS.c.person).where(is_in_open_case | ALERTS.c.case_number.is_(None))
    yield from connection.scalars(select(HITS.c.id).where(HITS.c.person.in_(people)))
    undelivered = select(REQUESTS.c.key).where(REQUESTS.c.commitment.is_not(None))
    payment_ids = {split_request_key(key)[1] for key in connection.scalars(undelivered)}
    unanswered = select(MESSAGES.c.key).where(MESSAGES.c.due_ms.is_not(None))
    payment_ids.update(connection.scalars(unanswered))
    for batch in batched(payment_ids):
        yield from connection.scalars(select(BLOCKED.c.hit).where(BLOCKED.c.payment.in_(batch)))
