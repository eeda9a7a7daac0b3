"""Topics, streams and webhooks report every step of a held payment to the payer's side, but only
settlement to the payee's.
"""

from tallystick.services.books.api.events import read_events_after as streamed
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.visibility import Viewer
from tallystick.services.relay.event_reader import EventFilter, read_events_after
from tallystick.services.sql.connections import Database
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import ALDER, BIRCH, load_books

HELD = "held", "A_PERSON_DECIDES"
STEPS = {
    "released": [HELD, ("settled", None)],
    "denied": [HELD, ("rejected", "DENIED")],
    "cancelled": [HELD, ("rejected", "CANCELLED")],
    "lapsed": [HELD, ("expired", "NOBODY_DECIDED")],
    "waits": [HELD],
}
PAID = {"released": [("settled", None)]}


async def test_relay_and_stream_report_same_events_for_held_payment(database: Database) -> None:
    scenario = build_held_payment_scenario()
    books = await load_books(database, scenario.fake_ledger)
    names = {outcome.id.hex(): name for name, outcome in scenario.began.items()}

    def group_steps(
        updates: list[tuple[str, str, str | None]],
    ) -> dict[str, list[tuple[str, str | None]]]:
        by_name: dict[str, list[tuple[str, str | None]]] = {}
        for id_, status, reason in updates:
            if id_ in names:
                by_name.setdefault(names[id_], []).append((status, reason))
        return by_name

    for holder, bank, expected in ((scenario.alice, ALDER, STEPS), (scenario.bob, BIRCH, PAID)):
        for for_bank in (True, False):
            batch = await books.run_query(
                read_events_after, EventFilter(bank, for_bank), LedgerPosition(0, 0), 100
            )
            entries = [event.entry for event in batch.events]
            assert (
                group_steps([(entry.id, entry.status, entry.reason) for entry in entries])
                == expected
            )
            accounts = frozenset() if for_bank else frozenset({holder.account})
            viewer = Viewer("listener", participant=bank, accounts=accounts)
            page = await books.run_query(
                streamed, viewer, holder.account, LedgerPosition(0, 0), 100
            )
            streamed_steps = [
                (line.id.hex(), line.status.name.lower(), line.reason and line.reason.code)
                for line in page.lines
            ]
            assert group_steps(streamed_steps) == expected
            assert for_bank or not any(item.findings for item in (*entries, *page.lines))
