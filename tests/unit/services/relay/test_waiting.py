"""Topics, streams and webhooks report every step of a held payment to the payer's side, but only
settlement to the payee's.
"""

from tallystick.services.books.api.events import events_after as streamed
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import Database
from tallystick.services.books.visibility import Viewer
from tallystick.services.relay.event_reader import EventFilter, events_after
from tests.books.ledgers import ALDER, BIRCH, filled_books
from tests.books.waiting import waiting_town

HELD = "held", "A_PERSON_DECIDES"
STEPS = {
    "released": [HELD, ("settled", None)],
    "denied": [HELD, ("rejected", "DENIED")],
    "cancelled": [HELD, ("rejected", "CANCELLED")],
    "lapsed": [HELD, ("expired", "NOBODY_DECIDED")],
    "waits": [HELD],
}
PAID = {"released": [("settled", None)]}


async def test_each_side_hears_the_same_steps_wherever_it_listens(database: Database) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    names = {outcome.id.hex(): name for name, outcome in stage.began.items()}

    def steps(told: list[tuple[str, str, str | None]]) -> dict[str, list[tuple[str, str | None]]]:
        found: dict[str, list[tuple[str, str | None]]] = {}
        for id_, status, reason in told:
            if id_ in names:
                found.setdefault(names[id_], []).append((status, reason))
        return found

    for holder, bank, expected in ((stage.alice, ALDER, STEPS), (stage.bob, BIRCH, PAID)):
        for for_bank in (True, False):
            read = await books.ask(events_after, EventFilter(bank, for_bank), Place(0, 0), 100)
            entries = [each.entry for each in read.events]
            assert steps([(each.id, each.status, each.reason) for each in entries]) == expected
            own = frozenset() if for_bank else frozenset({holder.account})
            viewer = Viewer("listener", participant=bank, accounts=own)
            page = await books.ask(streamed, viewer, holder.account, Place(0, 0), 100)
            told = [(each.id.hex(), each.status.name.lower(), each.reason and each.reason.code) for each in page.lines]  # fmt: skip
            assert steps(told) == expected
            assert for_bank or not any(each.findings for each in (*entries, *page.lines))
