"""Tests the queries for validator status and alerts."""

from dataclasses import dataclass, field

from tallystick.services.books.database import Database
from tallystick.services.books.queries import alarms, members
from tallystick.services.books.sync.alerts import BooksAlertKind, raise_alert, resolve_alert
from tallystick.services.books.sync.node_monitor import NodeMonitor
from tallystick.services.books.view_models import AsOf, MemberState
from tallystick.services.books.visibility import Viewer
from tallystick.wallet.errors import Unreachable
from tallystick.wallet.reads.node_reader import NodeStatus
from tallystick.wallet.transport.responses import StatusAnswer
from tests.books.ledgers import filled_books, random_town
from tests.unit.network.proofs.test_statement_verifier import kept

BANK = Viewer("a bank", participant=2)


async def test_members_come_with_the_newest_block_that_each_signed(database: Database) -> None:
    """Lists the latest epoch's validators. Two of the six have never signed, because four votes
    form a quorum.
    """
    town = kept().town
    books = await filled_books(database, town)
    found = await books.ask(members, BANK)
    assert [each.id for each in found] == [0, 1, 2, 3, 5, 7]
    assert {each.bank for each in found} == {"Central Bank", "Alder Bank", "Birch & Sons <Bank>", "Cedar Bank"}  # fmt: skip
    last = town.blocks[-1].header
    signed = [each.last_vote for each in found]
    assert await books.ask(members, Viewer("a", accounts=frozenset({kept().account}))) == ()
    assert signed == [AsOf(last.height, last.time_ms)] * 4 + [None] * 2


async def test_alarms_are_open_until_they_end_and_for_the_supervisor_alone(
    database: Database,
) -> None:
    books = await filled_books(database, random_town(1, blocks=1))
    for about, now_ms in (("aa", 20), ("bb", 10)):
        await database.write(
            raise_alert, BooksAlertKind.BALANCE, about, 7, f"{about} differs", now_ms
        )
    supervisor = Viewer("s", everything=True)
    assert [each.about for each in await books.ask(alarms, supervisor)] == ["bb", "aa"]
    assert await books.ask(alarms, BANK) == ()
    await database.write(resolve_alert, BooksAlertKind.BALANCE, "bb", 30)
    (left,) = await books.ask(alarms, supervisor)
    assert (left.height, left.sentence) == (7, "aa differs")


@dataclass
class Told:
    """Fake nodes that report the given heights. None means no response."""

    heights: dict[str, int | None]
    halted: str | None = None
    numbers: dict[str, int | None] = field(default_factory=lambda: {f"node-{each}": each for each in range(4)})  # fmt: skip

    async def ask(self) -> list[NodeStatus]:
        return [
            NodeStatus(name, "", None, Unreachable(f"{name} is away"), None)
            if height is None
            else NodeStatus(name, "", self._answer(name, height), None, 0)
            for name, height in self.heights.items()
        ]

    def _answer(self, name: str, height: int) -> StatusAnswer:
        halted = self.halted if name == "node-2" else None
        number, time_ms = self.numbers[name] or 0, 1_000 * height
        return StatusAnswer("town", "", number, "member", "pbft", 0, 0, 0, height, "", "", time_ms, 0, 0, (), halted, True)  # fmt: skip


async def test_each_member_says_itself_how_it_is(database: Database) -> None:
    books = await filled_books(database, random_town(1, blocks=1))
    unasked = await books.ask(members, BANK)
    assert {each.state for each in unasked} == {MemberState.UNKNOWN}
    # inferred from their votes
    assert [each.is_up for each in unasked] == [True, True, True, False]

    level = {f"node-{each}": 100 - each for each in range(4)}
    await NodeMonitor(database, Told(dict(level)), lambda: 1_000).round()
    found = await books.ask(members, BANK)
    assert {(each.state, each.is_up) for each in found} == {(MemberState.LEVEL, True)}
    assert [each.behind for each in found] == [0, 1, 2, 3]

    told = Told({**level, "node-1": None, "node-3": 90}, halted="a rule of its own was broken")
    await NodeMonitor(database, told, lambda: 6_000).round()
    first, silent, halted, behind = await books.ask(members, BANK)
    assert (first.is_up, first.answered_ms) == (True, 6_000)
    assert (silent.state, silent.height, silent.answered_ms) == (MemberState.SILENT, 99, 1_000)
    assert silent.sentence == "node-1 is away"
    assert (halted.state, halted.sentence) == (MemberState.HALTED, "a rule of its own was broken")
    assert (behind.state, behind.behind, behind.is_up) == (MemberState.BEHIND, 10, False)

    await NodeMonitor(database, Told({"node-1": 120}), lambda: 9_000).round()
    found = await books.ask(members, BANK)
    # no longer in network.json
    assert [each.state for each in found].count(MemberState.UNKNOWN) == 3
    assert (found[1].state, found[1].sentence) == (MemberState.LEVEL, "")
