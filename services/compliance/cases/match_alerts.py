"""Builds the alerts of list matches, and puts payments that no validator assessed into cases.

A signed payment gets its alert when a validator has it assessed. If it fails before that, only its
screening request links it to the hit, and the gateway raises the alert.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from sqlalchemy import Connection, bindparam, exists, select

from tallystick.services.compliance.alerts import (
    UNPAID_REASON,
    AlertDetails,
    AlertSource,
    NewAlert,
    raise_alerts,
)
from tallystick.services.compliance.screening.hits import (
    BlockedPayment,
    Hit,
    ScreenedParty,
    load_hits,
)
from tallystick.services.compliance.screening.requests import (
    attempt_request_key,
    outgoing_request_key,
)
from tallystick.services.compliance.stops.store import link_hit
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.wallet.core.alert_facts import ROLE_FACT

DESCRIBED_MAX: Final = 10
"""Maximum number of matches that an alert describes. The hit keeps all of them."""

_OTHER: Final = BLOCKED.alias("other")
_UNREPORTED: Final = select(BLOCKED.c.hit, BLOCKED.c.payment).where(
    BLOCKED.c.digest.in_(bindparam("keys")),
    exists().where(HITS.c.id == BLOCKED.c.hit, HITS.c.state != "cleared"),
    ~exists().where(
        _OTHER.c.payment == BLOCKED.c.payment,
        _OTHER.c.hit == BLOCKED.c.hit,
        _OTHER.c.digest != BLOCKED.c.digest,
    ),
)


def describe_matches(hit: Hit) -> tuple[list[str], list[tuple[str, str]]]:
    """Return why a hit's best list entries match, and the labelled details of those entries."""
    top_matches = hit.matches[:DESCRIBED_MAX]
    reasons = [
        f'{match.list_name} entry {match.entry_id}, "{match.listed_name}", scores {match.score}: '
        f"{'; '.join(match.reasons)}."
        for match in top_matches
    ]
    if omitted_count := len(hit.matches) - len(top_matches):
        reasons.append(f"{omitted_count} more entries match with lower scores.")
    facts = [
        (f"{match.list_name} {match.entry_id}: {label}", text)
        for match in top_matches
        for label, text in match.details
    ]
    return reasons, facts


def build_match_alert(
    bank: int, hit: Hit, party: ScreenedParty, role: str, occasion: str, remark: str, now_ms: int
) -> NewAlert:
    """Return a hit's alert for one `occasion`, such as a payment. A `remark` comes first."""
    reasons, entry_facts = describe_matches(hit)
    if remark:
        reasons.insert(0, remark)
    facts = [
        (ROLE_FACT, role),
        ("Identifiers", ", ".join(party.identifiers)),
        ("Date of birth", party.birth_date),
        *entry_facts,
    ]
    return NewAlert(
        AlertSource.SANCTIONS,
        bank,
        key=f"{hit.id.hex()} {occasion}",
        title=", ".join(dict.fromkeys(match.list_name for match in hit.matches)),
        raised_ms=now_ms,
        details=AlertDetails(
            tuple(reasons),
            tuple((label, text) for label, text in facts if text),
            party.display_name,
            hit.id.hex(),
        ),
        subject_marks=party.marks,
    )


def find_unreported_hits(
    connection: Connection, payer: bytes, ids: Collection[bytes]
) -> list[tuple[bytes, bytes]]:
    """Return each uncleared hit that has no alert for one of these payments, with that id."""
    return [
        (row.hit, row.payment)
        for batch in batched(outgoing_request_key(payer, id_) for id_ in ids)
        for row in connection.execute(_UNREPORTED, {"keys": batch})
    ]


def report_unpaid_payments(
    connection: Connection,
    vault: Vault,
    bank: int,
    payer: bytes,
    ids: Collection[bytes],
    now_ms: int,
) -> None:
    """Record the `find_unreported_hits` of failed payments as attempts, each with an alert."""
    lock_access_log_head(connection, bank)
    for hit_id, id_ in find_unreported_hits(connection, payer, ids):
        attempt = BlockedPayment(attempt_request_key(payer, id_), payer, id_, "", 0, now_ms)
        link_hit(connection, hit_id, attempt)
        remark = UNPAID_REASON.format(id_.hex())
        for hit in load_hits(connection, vault, bank, [hit_id]):  # unless it is erased
            party = hit.party
            alert = build_match_alert(bank, hit, party, party.role, id_.hex(), remark, now_ms)
            raise_alerts(connection, [replace(alert, account=payer)], vault)
