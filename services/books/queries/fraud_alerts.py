"""What a fraud model has noticed, what people have said of it, and how the service goes that scores.

Who sees a notice says `seeing`. It is never a part of a payment's own value, so no stream, webhook, file or cache holds one. Not here: how a
score comes about (`services.fraud`, which fills the tables).
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
from sqlalchemy import ColumnElement, Connection, and_, func, or_, select, true

from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place, first_of, last_of, place_at
from tallystick.services.books.fraud_views import Notice, Scoring, Verdict
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.holds import payments_at
from tallystick.services.books.queries.name_lookup import account_number
from tallystick.services.books.queries.payments import payment
from tallystick.services.books.queries.periods import height_at, time_of
from tallystick.services.books.queries.row_mapping import AnyRow
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.store.fraud_dispositions import has_tables, house_of
from tallystick.services.books.store.fraud_tables import (
    HEALTH,
    NOTICES,
    TOLD_S,
    VERDICT_HISTORY,
    VERDICTS,
    Health,
    Reason,
)
from tallystick.services.books.view_models import KnownPayment, Page
from tallystick.services.books.visibility import SEEN, Shown, Viewer
from tallystick.services.personal_data.authors import reveal

REASONS_MAX: Final = 5
EARLIER_VERDICTS_MAX: Final = 100
"""Replaced verdicts that a notice shows for each institution. The database keeps all of them."""
SEARCHED_MAX: Final = 10_000
"""High notices that one answer looks at, before it says how far it came."""
SILENT_MS: Final = 6 * TOLD_S * 1000
"""A service that has said nothing for so long is silent: a restart and clocks that differ a little take less."""
BEHIND_MS: Final = 60_000
"""Of block time: a service that has more to score is far behind."""
OF_ANOTHER_BANK: Final = "something about the payee, who is at another bank"
"""Stands for all reasons that tell of the dealings of another bank's customer."""

_REASONS: Final = msgspec.json.Decoder(tuple[Reason, ...])


@dataclass(frozen=True, slots=True)
class WantedNotices:
    """Which high notices, the newest first. A field that is None leaves nothing out."""

    from_ms: int | None = None
    to_ms: int | None = None
    """Payments of this moment and later are left out."""
    judged: bool | None = None
    """Whether the viewer's own house has given a verdict: a bank's word takes nothing off the supervisor's list."""
    judged_before_ms: int | None = None
    """For `judged`, later verdicts do not count."""
    before: Place | None = None
    limit: int = 50


def notices(look: Look, viewer: Viewer, wanted: WantedNotices) -> Page[Notice]:
    """Return one page of the high notices that the viewer may see."""
    if not 1 <= wanted.limit <= LIMIT_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit is 1 to {LIMIT_MAX}.")
    if not _has_any(look, viewer):
        return Page((), look.as_of, None)
    position, (first, last) = NOTICES.c.position, _span(look, wanted)
    high = select(NOTICES).where(*_high(viewer)).order_by(position.desc())
    edge = high.with_only_columns(position).where(position.between(first, last))
    beyond = look.connection.scalar(edge.offset(SEARCHED_MAX).limit(1))
    first = first if beyond is None else beyond + 1
    asked = high.where(position.between(first, last), _fits(viewer, wanted))
    rows = look.connection.execute(asked.limit(wanted.limit + 1)).all()
    found = tuple(_shown(look, viewer, rows[: wanted.limit]))
    if len(rows) > wanted.limit:
        return Page(found, look.as_of, place_at(rows[wanted.limit - 1].position))
    reached = None if beyond is None else place_at(first)
    return Page(found, look.as_of, reached, reached)


def judged_between(
    look: Look, viewer: Viewer, from_ms: int, to_ms: int, limit: int
) -> tuple[Notice, ...]:
    """Return the notices on which the viewer's house has given its verdict in a period, of whatever day they are; the last verdict first."""
    if not _has_any(look, viewer):
        return ()
    said = VERDICTS.c
    rows = look.connection.execute(
        select(NOTICES)
        .join_from(VERDICTS, NOTICES, NOTICES.c.position == said.position)
        .where(said.house == house_of(viewer), said.said_ms.between(from_ms, to_ms - 1))
        .order_by(said.said_ms.desc())
        .limit(limit)
    ).all()
    return tuple(_shown(look, viewer, rows))


def notices_at(look: Look, viewer: Viewer, places: Iterable[Place]) -> Mapping[Place, Notice]:
    """Return the notices, high or not, of those payments at these places that have one and whose notice the viewer may see."""
    positions = sorted({place.position for place in places})
    if not positions or not _has_any(look, viewer):
        return {}
    rows = look.connection.execute(select(NOTICES).where(NOTICES.c.position.in_(positions))).all()
    return {each.payment.place: each for each in _shown(look, viewer, rows)}


def notice_of(look: Look, viewer: Viewer, of: KnownPayment) -> Notice | None:
    """Return the notice of one payment, also by the final outcome of one that has waited. None if it has none that the viewer may see."""
    places = [of.place]
    if of.cause != Cause.TRANSACTION:
        waits = look.tables.waits.c
        began = look.connection.scalar(
            select(waits.position)
            .where(
                waits.payer == account_number(look, of.payer.account),
                waits.position < of.place.position,
                waits.ended == of.place.position,
            )
            .order_by(waits.position.desc())
            .limit(1)
        )
        places += [] if began is None else [place_at(began)]
    found = notices_at(look, viewer, places)
    return found[min(found)] if found else None


def notice_at(look: Look, viewer: Viewer, place: Place) -> Notice:
    """Return the notice of the payment at a place. `Refused(NOT_FOUND)` if it has none, or none for the viewer: he cannot tell which."""
    found = notice_of(look, viewer, payment(look, viewer, place))
    if found is None:
        raise Refused(RejectReason.NOT_FOUND, "There is no notice of this payment for you.")
    return found


def told_health(connection: Connection) -> tuple[Health, int] | None:
    """Return how the fraud service went when it last said so, and when that was; None if none ever ran."""
    row = connection.execute(select(HEALTH)).first() if has_tables(connection) else None
    return None if row is None else (msgspec.json.decode(row.health, type=Health), row.told_ms)


def scoring(look: Look, viewer: Viewer, now_ms: int) -> Scoring | None:
    """Return how the fraud service goes now. None where none ever ran, and for a customer."""
    told = told_health(look.connection) if _has_any(look, viewer) else None
    if told is None:
        return None
    health, told_ms = told
    scored_ms = time_of(look, min(health.height, look.as_of.height))
    return Scoring(
        health,
        told_ms,
        scored_ms,
        is_silent=now_ms - told_ms > SILENT_MS,
        is_behind=look.as_of.time_ms - scored_ms > BEHIND_MS,
    )


def _has_any(look: Look, viewer: Viewer) -> bool:
    """Whether there can be anything for the viewer."""
    return house_of(viewer) is not None and has_tables(look.connection)


def _span(look: Look, wanted: WantedNotices) -> tuple[int, int]:
    """The first and the last position that may be wanted."""
    first = 0 if wanted.from_ms is None else first_of(height_at(look, wanted.from_ms - 1) + 1)
    ends = [last_of(look.as_of.height)]
    if wanted.to_ms is not None:
        ends.append(last_of(height_at(look, wanted.to_ms - 1)))
    if wanted.before is not None:
        ends.append(wanted.before.position - 1)
    return first, min(ends)


def _high(viewer: Viewer) -> list[ColumnElement[bool]]:
    high = NOTICES.c.is_high == true()
    return [high] if viewer.everything else [high, NOTICES.c.bank == viewer.bank]


def _fits(viewer: Viewer, wanted: WantedNotices) -> ColumnElement[bool]:
    if wanted.judged is None:
        return true()
    judged = []
    for said in (VERDICTS.c, VERDICT_HISTORY.c):
        own = and_(said.position == NOTICES.c.position, said.house == house_of(viewer))
        if wanted.judged_before_ms is not None:
            own = and_(own, said.said_ms < wanted.judged_before_ms)
        judged.append(select(said.position).where(own).exists())
    return or_(*judged) if wanted.judged else ~or_(*judged)


def _shown(look: Look, viewer: Viewer, rows: Sequence[AnyRow]) -> Iterable[Notice]:
    """Yield the rows as notices. Who may see one follows from its payment, whatever its row says of the bank."""
    positions = {row.position for row in rows if row.position <= last_of(look.as_of.height)}
    found = payments_at(look, viewer, positions)
    ends = {
        at: each.waited.ended.position
        for at, each in found.items()
        if each.waited is not None and each.waited.ended is not None
    }
    ended, said = payments_at(look, viewer, set(ends.values())), _verdicts(look, positions)
    earlier = _earlier_verdicts(look, {position for position, _ in said})
    for row in rows:
        of = found.get(row.position)
        if of is None or not _may_see(viewer, of):
            continue
        bank = of.payer.participant
        own, banks = (row.position, house_of(viewer)), (row.position, bank)
        yield Notice(
            payment=of,
            ended=ended.get(ends.get(row.position, -1)),
            score=row.score,
            is_high=row.is_high,
            model=row.model,
            reasons=_reasons(viewer, of, _REASONS.decode(row.reasons)),
            verdict=said.get(own),
            bank_verdict=said.get(banks) if viewer.everything else None,
            earlier_verdicts=tuple(earlier.get(own, ())),
            earlier_bank_verdicts=tuple(earlier.get(banks, ())) if viewer.everything else (),
        )


def _may_see(viewer: Viewer, of: KnownPayment) -> bool:
    payee = (None, None) if of.payee is None else (of.payee.account, of.payee.participant)
    return Shown.NOTICE in SEEN[viewer.side(of.payer.account, of.payer.participant, *payee)]


def _reasons(viewer: Viewer, of: KnownPayment, reasons: Iterable[Reason]) -> tuple[str, ...]:
    """The reasons in words; those about a payee who is not the viewer's as one sentence, where the first of them stood."""
    is_own = of.payee is not None and viewer.owns(of.payee.account, of.payee.participant)
    texts = (OF_ANOTHER_BANK if each.is_of_payee and not is_own else each.text for each in reasons)
    return tuple(dict.fromkeys(texts))[:REASONS_MAX]


def _earlier_verdicts(
    look: Look, positions: set[int]
) -> Mapping[tuple[int, int | None], Sequence[Verdict]]:
    """Return the replaced verdicts by `(position, house)`, newest first."""
    if not positions:
        return {}
    rows = VERDICT_HISTORY.c
    group, newest_first = (rows.position, rows.house), rows.number.desc()
    age = func.row_number().over(partition_by=group, order_by=newest_first).label("age")
    ranked = select(VERDICT_HISTORY, age).where(rows.position.in_(sorted(positions))).subquery()
    newest = select(ranked).where(ranked.c.age <= EARLIER_VERDICTS_MAX).order_by(ranked.c.age)
    found: dict[tuple[int, int | None], list[Verdict]] = {}
    replaced = look.connection.execute(newest).all()
    name = reveal(look.vault, (row.author for row in replaced))
    for row in replaced:
        verdict = Verdict(row.is_fraud, name[row.author], row.said_ms)
        found.setdefault((row.position, row.house), []).append(verdict)
    return found


def _verdicts(look: Look, positions: set[int]) -> Mapping[tuple[int, int | None], Verdict]:
    """Return (position, house) → its verdict."""
    if not positions:
        return {}
    asked = select(VERDICTS).where(VERDICTS.c.position.in_(sorted(positions)))
    rows = look.connection.execute(asked).all()
    name = reveal(look.vault, (row.author for row in rows))
    return {
        (row.position, row.house): Verdict(row.is_fraud, name[row.author], row.said_ms)
        for row in rows
    }
