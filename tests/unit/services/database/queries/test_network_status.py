"""Tests the queries for validator status and alerts."""

from dataclasses import dataclass, field

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.services.books.sync.alerts import BooksAlertKind, raise_alert, resolve_alert
from tallystick.services.books.sync.node_monitor import NodeMonitor
from tallystick.services.database.queries.network_status import (
    list_open_alerts,
    list_validator_statuses,
)
from tallystick.services.database.view_models import AsOf, MemberState
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tallystick.wallet.errors import Unreachable
from tallystick.wallet.reads.node_reader import NodeStatus
from tallystick.wallet.transport.responses import StatusAnswer
from tests.books.ledgers import build_random_ledger, load_books
from tests.unit.network.proofs.sample_statement import get_fixture

BANK_VIEWER = Viewer("a bank", participant=2)


async def test_validator_list_includes_newest_signed_block(database: Database) -> None:
    """Lists the latest epoch's validators. Two of the six have never signed, because four votes
    form a quorum.
    """
    fake_ledger = get_fixture().fake_ledger
    books = await load_books(database, fake_ledger)
    validators = await books.run_query(list_validator_statuses, BANK_VIEWER)
    assert [validator.id for validator in validators] == [0, 1, 2, 3, 5, 7]
    assert {validator.bank for validator in validators} == {
        "Central Bank",
        "Alder Bank",
        "Birch & Sons <Bank>",
        "Cedar Bank",
    }
    last_header = fake_ledger.blocks[-1].header
    last_votes = [validator.last_vote for validator in validators]
    assert (
        await books.run_query(
            list_validator_statuses, Viewer("a", accounts=frozenset({get_fixture().account}))
        )
        == ()
    )
    assert last_votes == [AsOf(last_header.height, last_header.time_ms)] * 4 + [None] * 2


async def test_alerts_stay_open_until_resolved_and_only_supervisor_sees_them(
    database: Database,
) -> None:
    books = await load_books(database, build_random_ledger(1, blocks=1))
    for subject, now_ms in (("aa", 20), ("bb", 10)):
        await database.write(
            raise_alert, BooksAlertKind.BALANCE, subject, 7, f"{subject} differs", now_ms
        )
    supervisor = Viewer("s", everything=True)
    assert [alert.about for alert in await books.run_query(list_open_alerts, supervisor)] == [
        "bb",
        "aa",
    ]
    assert await books.run_query(list_open_alerts, BANK_VIEWER) == ()
    await database.write(resolve_alert, BooksAlertKind.BALANCE, "bb", 30)
    (remaining,) = await books.run_query(list_open_alerts, supervisor)
    assert (remaining.height, remaining.sentence) == (7, "aa differs")


@dataclass
class FakeNodes:
    """Fake nodes that report the given heights. None means no response."""

    heights: dict[str, int | None]
    halted: str | None = None
    node_ids: dict[str, int | None] = field(
        default_factory=lambda: {f"node-{each}": each for each in range(4)}
    )

    async def fetch_statuses(self) -> list[NodeStatus]:
        return [
            NodeStatus(name, "", None, Unreachable(f"{name} is away"), None)
            if height is None
            else NodeStatus(name, "", self._build_answer(name, height), None, 0)
            for name, height in self.heights.items()
        ]

    def _build_answer(self, name: str, height: int) -> StatusAnswer:
        halted = self.halted if name == "node-2" else None
        number, time_ms = self.node_ids[name] or 0, 1_000 * height
        return StatusAnswer(
            "town",
            "",
            number,
            "member",
            "pbft",
            0,
            0,
            0,
            height,
            "",
            "",
            time_ms,
            0,
            0,
            (),
            halted,
            True,
            release="test",
            level=NEWEST,
            level_newest=NEWEST,
        )


async def test_validator_state_comes_from_its_own_status(database: Database) -> None:
    books = await load_books(database, build_random_ledger(1, blocks=1))
    before_poll = await books.run_query(list_validator_statuses, BANK_VIEWER)
    assert {validator.state for validator in before_poll} == {MemberState.UNKNOWN}
    # inferred from their votes
    assert [validator.is_up for validator in before_poll] == [True, True, True, False]

    heights = {f"node-{index}": 100 - index for index in range(4)}
    await NodeMonitor(database, FakeNodes(dict(heights)), lambda: 1_000).poll_once()
    validators = await books.run_query(list_validator_statuses, BANK_VIEWER)
    assert {(validator.state, validator.is_up) for validator in validators} == {
        (MemberState.LEVEL, True)
    }
    assert [validator.behind for validator in validators] == [0, 1, 2, 3]

    nodes = FakeNodes(
        {**heights, "node-1": None, "node-3": 90}, halted="a rule of its own was broken"
    )
    await NodeMonitor(database, nodes, lambda: 6_000).poll_once()
    healthy, silent, halted, behind = await books.run_query(list_validator_statuses, BANK_VIEWER)
    assert (healthy.is_up, healthy.answered_ms) == (True, 6_000)
    assert (silent.state, silent.height, silent.answered_ms) == (MemberState.SILENT, 99, 1_000)
    assert silent.sentence == "node-1 is away"
    assert (halted.state, halted.sentence) == (MemberState.HALTED, "a rule of its own was broken")
    assert (behind.state, behind.behind, behind.is_up) == (MemberState.BEHIND, 10, False)

    await NodeMonitor(database, FakeNodes({"node-1": 120}), lambda: 9_000).poll_once()
    validators = await books.run_query(list_validator_statuses, BANK_VIEWER)
    # no longer in network.json
    assert [validator.state for validator in validators].count(MemberState.UNKNOWN) == 3
    assert (validators[1].state, validators[1].sentence) == (MemberState.LEVEL, "")
