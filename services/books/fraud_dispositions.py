"""Takes a person's verdict on a noticed payment, for the pages and the interface alike: who may give one, and on what."""

import asyncio

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place
from tallystick.services.books.fraud_views import Verdict
from tallystick.services.books.queries.fraud_alerts import notice_at
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.store.fraud_dispositions import Said, house_of, say
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.authors import conceal


def may_judge(viewer: Viewer, *, compliance: bool) -> bool:
    """Return whether the caller may record verdicts, for a bank or for the supervisor.

    `compliance` says whether their token has that scope. No read scope implies it, because models
    are trained on verdicts.
    """
    return compliance and house_of(viewer) is not None


async def give_verdict(
    books: Books, viewer: Viewer, place: Place, now_ms: int, *, is_fraud: bool, compliance: bool
) -> Verdict:
    """Keep the verdict of the viewer's house, and return it. `Refused(FORBIDDEN)` without the right; `Refused(NOT_FOUND)` if there is no
    notice that he may see."""
    house = house_of(viewer)
    if house is None or not may_judge(viewer, compliance=compliance):
        raise Refused(
            RejectReason.FORBIDDEN,
            "A verdict requires the scope compliance, together with read:own or read:all.",
        )
    notice = await books.ask(notice_at, viewer, place)
    author = viewer.name.partition(":")[2] or viewer.name
    said = Said(notice.payment.place.position, house, is_fraud)
    stored = await asyncio.to_thread(conceal, books.keys, author)
    await books.database.keep(say, said, stored, now_ms)
    return Verdict(is_fraud, author, now_ms)
