"""Builds the hits of a case, and finds the alerts and waiting batches that contain a hit."""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from sqlalchemy import Connection, select

from tallystick.common.errors import require_present
from tallystick.services.compliance.alerts import (
    AlertSource,
    alert_id,
    decrypt_alert_details,
    derive_storage_key,
)
from tallystick.services.compliance.cases import freezes
from tallystick.services.compliance.cases.views import (
    AlertView,
    FreezeOrder,
    HitView,
    WaitingBatch,
)
from tallystick.services.compliance.screening.hits import FROZEN_CUSTOMER, Hit, load_hits
from tallystick.services.compliance.screening.lists import ListVersion, list_versions
from tallystick.services.compliance.screening.policy import Batch
from tallystick.services.compliance.screening.signed_log import list_batch_proposals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES
from tallystick.services.database.tables.screening import BLOCKED
from tallystick.services.personal_data.account_links import merge_linked_ids
from tallystick.services.personal_data.authors import resolve_pseudonyms
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.wallet.core.screening_statements import parse_cleared_hit


class OpenAlert(NamedTuple):
    """An alert of a hit, in an open case."""

    id: str
    case_number: int | None
    """None until the alert is filed."""


def find_open_alerts(
    connection: Connection, vault: Vault, bank: int, hits: Sequence[Hit]
) -> dict[bytes, list[OpenAlert]]:
    """Return the alerts of these hits that are in no closed case, oldest first, by hit id."""
    people = {bytes(hit.person) for hit in hits}
    people |= merge_linked_ids(vault.find_linked_ids(people))
    is_case = (CASES.c.bank == ALERTS.c.bank) & (CASES.c.number == ALERTS.c.case_number)
    query = select(ALERTS).outerjoin(CASES, is_case)
    query = query.where(ALERTS.c.bank + 0 == bank, CASES.c.closed_ms.is_(None))
    rows = [
        row
        for batch in batched(people)
        for row in connection.execute(query.where(ALERTS.c.person.in_(batch)))
    ]
    rows.sort(key=lambda row: row.number)
    alerts: dict[bytes, list[OpenAlert]] = {hit.id: [] for hit in hits}
    for row, details in zip(rows, decrypt_alert_details(vault, rows), strict=True):
        if details is not None and (hit_id := bytes.fromhex(details.hit)) in alerts:
            alerts[hit_id].append(OpenAlert(alert_id(row.key), row.case_number))
    return alerts


def build_hit_views(
    snapshot: ReadSnapshot, bank: int, alerts: Sequence[AlertView]
) -> tuple[HitView, ...]:
    """Group a case's alerts by hit. Undecided hits come first, and erased ones are left out."""
    alerts_by_hit = defaultdict(list)
    for alert in sorted(alerts, key=lambda alert: (alert.raised_ms, alert.id)):
        if alert.hit_state is not None:
            alerts_by_hit[bytes.fromhex(alert.details.hit)].append(alert)
    if not alerts_by_hit:
        return ()
    vault = require_present(snapshot.vault, "cases require the vault")
    hits = load_hits(snapshot.connection, vault, bank, alerts_by_hit)
    versions = list_versions(snapshot.connection, bank, ended=True)
    officers = resolve_pseudonyms(vault, filter(None, (hit.first_approver for hit in hits)))
    has_open_hit = any(hit.state == "open" for hit in hits)
    batches = list_waiting_batches(snapshot.connection, bank) if has_open_hit else []
    views = []
    for hit in sorted(hits, key=lambda hit: hit.state != "open"):
        accounts = freezes.list_accounts_to_freeze(snapshot, vault, bank, hit)
        views.append(
            HitView(
                id=hit.id.hex(),
                state=hit.state,
                found_ms=hit.found_ms,
                party=hit.party,
                matches=hit.matches,
                lists=_find_list_versions(hit, versions),
                alerts=tuple(alerts_by_hit[hit.id]),
                first_approver=officers.get(hit.first_approver or ""),
                accounts=tuple(accounts),
                unfrozen=tuple(freezes.list_unfrozen_accounts(snapshot, bank, accounts)),
                freeze_state=hit.freeze_state,
                freeze_refusal=hit.freeze_refusal,
                is_hub_customer=freezes.is_hub_customer(snapshot, vault, bank, hit),
                is_frozen_at_gateway=hit.is_freeze and hit.state != "cleared",
                freeze_order=_read_freeze_order(snapshot.connection, vault, bank, hit),
                batch=find_hit_batch(batches, hit),
            )
        )
    return tuple(views)


def list_waiting_batches(connection: Connection, bank: int) -> list[WaitingBatch]:
    """Return the batches with a first signature. Another decision on one of its hits voids it."""
    return [
        WaitingBatch([parse_cleared_hit(item.sentence) for item in change.releases], signers[0])
        for _, _, signers, change in list_batch_proposals(connection, bank)
        if signers and isinstance(change, Batch)
    ]


def find_hit_batch(batches: Sequence[WaitingBatch], hit: Hit) -> WaitingBatch | None:
    """Return the first of these batches that would clear a hit."""
    return next((batch for batch in batches if hit.id.hex().startswith(tuple(batch.hits))), None)


def list_hit_references(connection: Connection, hits: Sequence[HitView]) -> set[bytes]:
    """Return the references of the freezes and blocks that these hits can cause."""
    ids = [bytes.fromhex(hit.id) for hit in hits]
    references = set(map(freezes.freeze_reference, ids))
    for batch in batched(ids):
        references.update(
            connection.scalars(select(BLOCKED.c.digest).where(BLOCKED.c.hit.in_(batch)))
        )
    return references


def _read_freeze_order(
    connection: Connection, vault: Vault, bank: int, hit: Hit
) -> FreezeOrder | None:
    """Return the order in a freeze's first alert, which may be in an earlier case."""
    if hit.party.role != FROZEN_CUSTOMER:
        return None
    key = derive_storage_key(bank, AlertSource.SANCTIONS, hit.id.hex())
    rows = connection.execute(select(ALERTS).filter_by(key=key)).all()
    for details in filter(None, decrypt_alert_details(vault, rows)):
        author = resolve_pseudonyms(vault, [details.author])[details.author]
        return FreezeOrder(author or None, " ".join(details.reasons))
    return FreezeOrder(None, "")


def _find_list_versions(hit: Hit, versions: Sequence[ListVersion]) -> tuple[ListVersion, ...]:
    """Return the version of each matching list that was in force when the hit was found."""
    in_force = {}
    for version in versions:
        if version.imported_ms <= hit.found_ms or version.name not in in_force:
            in_force[version.name] = version
    names = dict.fromkeys(match.list_name for match in hit.matches)
    return tuple(in_force[name] for name in names if name in in_force)
