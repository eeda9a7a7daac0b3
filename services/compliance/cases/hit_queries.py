"""Builds the hits of a case, and what the ledger has done because of them."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from sqlalchemy import Connection, Row, select

from tallystick.common.errors import require_present
from tallystick.network.wire.transactions import Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.compliance.alerts import alert_id, decrypt_alert_details
from tallystick.services.compliance.cases import freezes
from tallystick.services.compliance.cases.views import (
    AlertView,
    HitView,
    LedgerEvent,
    LedgerEventKind,
)
from tallystick.services.compliance.screening.hits import Hit, load_hits
from tallystick.services.compliance.screening.lists import ListVersion, list_versions
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.queries.name_lookup import load_assets_by_code
from tallystick.services.database.queries.periods import get_block_time_ms
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES
from tallystick.services.database.tables.controls import reference_end
from tallystick.services.database.tables.screening import BLOCKED
from tallystick.services.personal_data.authors import resolve_pseudonyms
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched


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
    people = people.union(*vault.find_linked_ids(people).values())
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
            )
        )
    return tuple(views)


def list_ledger_events(
    snapshot: ReadSnapshot, bank: int, hit_ids: Collection[str]
) -> tuple[LedgerEvent, ...]:
    """Return the freezes, seizures and releases that these hits have caused, oldest first."""
    ids = [bytes.fromhex(hit_id) for hit_id in hit_ids]
    references = set(map(freezes.freeze_reference, ids))
    for batch in batched(ids):
        query = select(BLOCKED.c.digest).where(BLOCKED.c.hit.in_(batch))
        references.update(snapshot.connection.scalars(query))
    table = snapshot.tables.controls.restrictions
    changes_query = select(table).filter_by(by_authority=False).where(table.c.bank + 0 == bank)
    rows = [
        row
        for batch in batched(references)
        for row in snapshot.connection.execute(
            changes_query.where(
                reference_end(table).in_([reference[-8:] for reference in batch]),
                table.c.reference.in_(batch),
            )
        )
    ]
    assets = load_assets_by_code(snapshot, (row.asset for row in rows))
    events = []
    amounts_by_restriction: dict[tuple[bytes, bytes], dict[str, int]] = {}
    for row in sorted(rows, key=lambda row: (row.position, row.step)):
        blocked_amounts = amounts_by_restriction.setdefault((row.subject, row.reference), {})
        if (change := _describe_change(snapshot, row, blocked_amounts)) is not None:
            position = decode_position(row.position)
            kind, code, amount_minor = change
            time_ms = get_block_time_ms(snapshot, position.height)
            events.append(LedgerEvent(kind, time_ms, position, assets.get(code), amount_minor))
    return tuple(events)


def _describe_change(
    snapshot: ReadSnapshot, row: Row[Any], blocked_amounts: dict[str, int]
) -> tuple[LedgerEventKind, str, int] | None:
    """Return a change's kind, asset and amount, and update the reference's `blocked_amounts`."""
    if not row.asset and not blocked_amounts:
        kind = LedgerEventKind.FROZEN if row.flags else LedgerEventKind.UNFROZEN
        return kind, "", 0
    if row.kind == NUMBER_BY_KIND[Seize]:
        payments = snapshot.tables.payments.c
        assets = snapshot.tables.assets.c
        asset_code, amount_minor = snapshot.connection.execute(
            select(assets.code, payments.amount_minor).where(
                payments.position == row.position, assets.number == payments.asset
            )
        ).one()
        blocked_amounts[asset_code] = row.amount_minor
        if not row.amount_minor:
            del blocked_amounts[asset_code]
        return LedgerEventKind.SEIZED, asset_code, amount_minor
    if row.asset:
        blocked_amounts[row.asset] = row.amount_minor
        return None
    asset_code = next(iter(blocked_amounts))  # A release writes one row for each asset.
    return LedgerEventKind.RELEASED, asset_code, blocked_amounts.pop(asset_code)


def _find_list_versions(hit: Hit, versions: Sequence[ListVersion]) -> tuple[ListVersion, ...]:
    """Return the version of each matching list that was in force when the hit was found."""
    in_force = {}
    for version in versions:
        if version.imported_ms <= hit.found_ms or version.name not in in_force:
            in_force[version.name] = version
    names = dict.fromkeys(match.list_name for match in hit.matches)
    return tuple(in_force[name] for name in names if name in in_force)
