"""Lists the findings of payees' limit rows, for the payee's bank and the supervisor.

The payer of a rejected payment is not named, because a payee's side sees only settled payments.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import select

from tallystick.contracts.aml.measures import row_rule
from tallystick.contracts.aml.rule_outcome import REJECT
from tallystick.network.proofs.aml_findings import Finding2, Unit
from tallystick.services.books.cursor import Place, first_position_in, place_at
from tallystick.services.books.incoming_findings import GAP_ALERT, complete_through
from tallystick.services.books.queries.index_ranges import settled
from tallystick.services.books.queries.name_lookup import assets_by_code, require_readable_account
from tallystick.services.books.queries.versions import ControlQuery, of_visible_banks, versions_page
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.tables import ALARMS, INCOMING, id_ends
from tallystick.services.books.view_models import AsOf, Asset
from tallystick.services.books.visibility import ControlDetail, Viewer


@dataclass(frozen=True, slots=True)
class KnownIncomingFinding:
    """A limit row of a payee that reported or rejected a payment."""

    height: int
    time_ms: int
    participant: int
    bank: str
    account: bytes
    digest: bytes
    place: Place | None
    """The position of the settled payment. None if it was rejected."""
    asset: Asset
    amount_minor: int
    finding: Finding2


@dataclass(frozen=True, slots=True)
class IncomingPage:
    """One page of findings, newest first."""

    lines: tuple[KnownIncomingFinding, ...]
    next: Place | None
    as_of: AsOf
    complete_through: int
    """Every finding up to this block is stored. Later ones may still be missing."""
    has_gap: bool
    """Whether some findings are known to exist, but no node provides them."""


def incoming_findings(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery, first: int = 0
) -> IncomingPage:
    """Return a page of the findings from block `first` on that the viewer may see.

    Raises:
        Refused: The viewer may not read the account in `wanted`.
    """
    table = INCOMING.findings
    conditions = [
        of_visible_banks(viewer, ControlDetail.INCOMING_FINDINGS, table),
        table.c.position >= first_position_in(first),
    ]
    if wanted.account is not None:
        require_readable_account(look, viewer, wanted.account)
    filters = {"account": wanted.account, "bank": wanted.bank, "asset": wanted.asset}
    conditions += [table.c[name] == value for name, value in filters.items() if value is not None]
    rows, cursor = versions_page(look, table, conditions, wanted)
    assets, places = assets_by_code(look, (row.asset for row in rows)), _places(look, rows)
    banks = {int(each.id): each.name for each in look.genesis.participants}
    lines = tuple(
        KnownIncomingFinding(
            height=place_at(row.position).height,
            time_ms=row.time_ms,
            participant=row.bank,
            bank=banks[row.bank],
            account=row.account,
            digest=row.payment,
            place=None if row.outcome == REJECT else places.get(id_ends([row.payment])[0]),
            asset=assets[row.asset],
            amount_minor=row.amount_minor,
            finding=_finding(row),
        )
        for row in rows
    )
    through = min(complete_through(look.connection, look.shard), look.as_of.height)
    alert = select(ALARMS.c.number).where(ALARMS.c.about == GAP_ALERT, ALARMS.c.ended_ms.is_(None))
    has_gap = look.connection.scalar(alert.limit(1)) is not None
    return IncomingPage(lines, cursor, look.as_of, through, has_gap)


def _finding(row: Any) -> Finding2:
    rule = row_rule(row.rule)
    unit = Unit.COUNT if rule is None else rule.measure.unit
    return Finding2(row.rule, 0, row.outcome, unit, row.window_s, row.observed, row.threshold, 0)


def _places(look: ReadSnapshot, rows: Sequence[Any]) -> dict[int, Place]:
    """Return the positions at which the rows' payments settled, by the end of their digests."""
    payments = look.tables.payments.c
    ends = sorted(set(id_ends([row.payment for row in rows])))
    found = select(payments.digest_end, payments.position).where(
        payments.digest_end.in_(ends), settled(look)
    )
    return {end: place_at(position) for end, position in look.connection.execute(found)}
