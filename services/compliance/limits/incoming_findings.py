"""Lists the findings of payees' limit rows, for the payee's bank and the supervisor.

The payer of a rejected payment is not named, because a payee's side sees only settled payments.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import select

from tallystick.contracts.aml.measures import decode_rule_number
from tallystick.contracts.aml.rule_outcome import REJECT
from tallystick.network.proofs.aml_findings import Finding2, Unit
from tallystick.services.database.cursor import (
    LedgerPosition,
    decode_position,
    first_block_position,
)
from tallystick.services.database.incoming_findings import GAP_ALERT, find_findings_complete_height
from tallystick.services.database.queries.index_ranges import settled_condition
from tallystick.services.database.queries.name_lookup import (
    load_assets_by_code,
    require_readable_account,
)
from tallystick.services.database.queries.versions import (
    ControlQuery,
    fetch_versions_page,
    visible_banks_condition,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffixes
from tallystick.services.database.tables.permanent import ALARMS, INCOMING
from tallystick.services.database.view_models import AsOf, Asset
from tallystick.services.database.visibility import ControlDetail, Viewer


@dataclass(frozen=True, slots=True)
class IndexedIncomingFinding:
    """A record of an incoming payment that was reported or rejected under the payee's limits."""

    height: int
    time_ms: int
    participant: int
    bank: str
    account: bytes
    digest: bytes
    place: LedgerPosition | None
    """The position of the settled payment. None if it was rejected."""
    asset: Asset
    amount_minor: int
    finding: Finding2


@dataclass(frozen=True, slots=True)
class IncomingPage:
    """One page of findings, newest first."""

    lines: tuple[IndexedIncomingFinding, ...]
    next: LedgerPosition | None
    as_of: AsOf
    complete_through: int
    """Every finding up to this block is stored. Later findings may still be missing."""
    has_gap: bool
    """Whether some findings are known to exist, but no node provides them."""


def list_incoming_findings(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery, first_height: int = 0
) -> IncomingPage:
    """Return a page of the findings from block `first_height` on that the viewer may see.

    Raises:
        Refused: The viewer may not read the account in `query`.
    """
    table = INCOMING.findings
    conditions = [
        visible_banks_condition(viewer, ControlDetail.INCOMING_FINDINGS, table),
        table.c.position >= first_block_position(first_height),
    ]
    if query.account is not None:
        require_readable_account(snapshot, viewer, query.account)
    filters = {"account": query.account, "bank": query.bank, "asset": query.asset}
    conditions += [table.c[name] == value for name, value in filters.items() if value is not None]
    rows, cursor = fetch_versions_page(snapshot, table, conditions, query)
    assets = load_assets_by_code(snapshot, (row.asset for row in rows))
    positions = _find_settled_positions(snapshot, rows)
    findings = tuple(
        IndexedIncomingFinding(
            height=decode_position(row.position).height,
            time_ms=row.time_ms,
            participant=row.bank,
            bank=snapshot.banks.name_of(row.bank),
            account=row.account,
            digest=row.payment,
            place=None if row.outcome == REJECT else positions.get(id_suffixes([row.payment])[0]),
            asset=assets[row.asset],
            amount_minor=row.amount_minor,
            finding=_build_finding(row),
        )
        for row in rows
    )
    complete_height = min(
        find_findings_complete_height(snapshot.connection, snapshot.shard), snapshot.as_of.height
    )
    gap_alert_query = select(ALARMS.c.number).where(
        ALARMS.c.about == GAP_ALERT, ALARMS.c.ended_ms.is_(None)
    )
    has_gap = snapshot.connection.scalar(gap_alert_query.limit(1)) is not None
    return IncomingPage(findings, cursor, snapshot.as_of, complete_height, has_gap)


def _build_finding(row: Any) -> Finding2:
    rule = decode_rule_number(row.rule)
    unit = Unit.COUNT if rule is None else rule.measure.unit
    return Finding2(row.rule, 0, row.outcome, unit, row.window_s, row.observed, row.threshold, 0)


def _find_settled_positions(
    snapshot: ReadSnapshot, rows: Sequence[Any]
) -> dict[int, LedgerPosition]:
    """Return the positions at which the rows' payments settled, by the end of their digests."""
    payments = snapshot.tables.payments.c
    digest_ends = sorted(set(id_suffixes([row.payment for row in rows])))
    query = select(payments.digest_end, payments.position).where(
        payments.digest_end.in_(digest_ends), settled_condition(snapshot)
    )
    return {
        digest_end: decode_position(position)
        for digest_end, position in snapshot.connection.execute(query)
    }
