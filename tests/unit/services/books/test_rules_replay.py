"""Replaying history with different limits gives the same results as a ledger that has those
limits.
"""

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace
from sqlalchemy import Connection, select
from sqlalchemy import text as text_

from tallystick.cli.rules.books_history import BooksHistory
from tallystick.cli.rules.chart import draw
from tallystick.cli.rules.history_sources import LedgerHistory, ReplayHistory
from tallystick.cli.rules.limit_simulation import LimitsReplayResult, replay
from tallystick.cli.rules.report import document_of, lines_of
from tallystick.contracts.aml.what_if import Verdict
from tallystick.network.proofs.governance_records import Limit, in_force
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewLimit
from tallystick.services.books.certified_block import Block
from tallystick.services.books.database import Database
from tallystick.services.books.store import payment_references
from tallystick.services.books.tables import GENERATIONS
from tallystick.services.personal_data.vault import Vault
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    ROLLING_MINOR,
    Town,
    filled_books,
    town_genesis,
)

MINUTES = 60_000


def limits(cap: int, rolling: int) -> tuple[NewLimit, ...]:
    return tuple(
        NewLimit(rule, "USD", 2, minor, 0, ZERO) for rule, minor in ((1, cap), (4, rolling))
    )


class TownHistory(ReplayHistory):
    """An in-memory replay history of a test ledger."""

    first = 1

    def __init__(self, town: Town) -> None:
        self.town, self.genesis, self.height = town, town.genesis, len(town.blocks)

    def limits(self) -> tuple[Limit, ...]:
        return in_force(self.town.limits(), self.height + 1)

    def blocks(self, height: int) -> Iterator[Block]:
        yield from self.town.blocks[height - 1 :]

    def tier(self, account: bytes) -> int:
        found = self.town.ledger.account(account)
        assert found is not None
        return found.tier


def busy_town(seed: int, cap: int = CAP_MINOR, rolling: int = ROLLING_MINOR) -> Town:
    """Return a ledger on which two well-funded customers pay each other for two days, often near
    the limits.
    """
    other = {1: cap, 4: rolling}
    rules = tuple(
        replace(rule, limit_minor=other[rule.rule])
        if (rule.asset, rule.tier) == ("USD", 2)
        else rule
        for rule in town_genesis().rules
    )
    draw_, town = Random(seed), Town(replace(town_genesis(), rules=rules))
    people = [town.open(ALDER), town.open(BIRCH)]
    town.seal(*(town.issues(each, 10**12) for each in people))
    for _ in range(40):
        town.now_ms += draw_.randrange(150) * MINUTES
        pairs = [draw_.sample(people, 2) for _ in range(draw_.randrange(4))]
        town.seal(
            *(town.pays(one, two, draw_.randrange(1, CAP_MINOR * 3 // 2)) for one, two in pairs)
        )
    return town


def reasons(town: Town) -> list[int]:
    from tallystick.services.books.projection.decoded_transactions import TRANSFER, pairs_of

    pairs = [pair for block in town.blocks for pair in pairs_of(block)]
    return [ended.reason for _, ended in pairs if ended.kind == TRANSFER]


@pytest.mark.parametrize("seed", range(4))
def test_a_replay_says_what_a_ledger_with_these_limits_does(seed: int) -> None:
    draw_ = Random(seed)
    cap, rolling = draw_.randrange(CAP_MINOR * 2), draw_.randrange(ROLLING_MINOR * 2)
    was, would = reasons(busy_town(seed)), reasons(busy_town(seed, cap, rolling))
    trial = replay(TownHistory(busy_town(seed)), limits(cap, rolling), 1)
    refused = [new for old, new in zip(was, would, strict=True) if not old and new]
    passes = [old for old, new in zip(was, would, strict=True) if old and not new]
    assert trial.number(Verdict.REFUSED) == len(refused)
    assert trial.number(Verdict.PASSES) == len(passes)
    said = [each.reason.number for each in trial.differences if each.reason is not None]
    assert said == refused


def test_payments_before_the_first_block_count_into_the_sums_alone() -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 10**9))
    town.seal(town.pays(alice, bob, 60_00))
    town.seal(town.pays(alice, bob, 50_00))
    trial = replay(TownHistory(town), limits(CAP_MINOR, 100_00), len(town.blocks))
    assert [(each.height, each.amount_minor, each.reason) for each in trial.differences] == [
        (len(town.blocks), 50_00, RejectReason.ROLLING_TOTAL)
    ]
    assert trial.totals["USD", 2].payments == 1


def test_other_assets_and_tiers_stay_as_they_were() -> None:
    town = busy_town(1)
    elsewhere = (NewLimit(1, "USD", 3, 0, 0, ZERO), NewLimit(1, "EUR", 2, 0, 0, ZERO))
    trial = replay(TownHistory(town), elsewhere, 1)
    assert trial.differences == []
    assert [each.payments for each in trial.totals.values()] == [0, 0]


async def test_the_books_name_payments_by_their_references(
    database: Database, tmp_path: Path, vault: Vault
) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 10**9))
    town.seal(town.pays(alice, bob, 60_00, payment_id=b"r" * 32), town.pays(alice, bob, 7_000_00))
    books = await filled_books(database, town, vault)
    await database.write(
        payment_references.store_references,
        books.keys,
        [((alice.account, b"r" * 32), "Rent, January")],
        1,
    )

    def tried(look: object) -> tuple[LimitsReplayResult, list[str]]:
        history = BooksHistory(look)  # type: ignore[arg-type]
        wish = limits(50_00, ROLLING_MINOR)
        trial = replay(history, wish, 1)
        names = history.references([(each.account, each.id) for each in trial.differences])
        return trial, lines_of(document_of(trial, wish, town.genesis, names), 20)

    trial, lines = await books.ask(tried)
    text = "\n".join(lines)
    assert "Rent, January" in text
    assert "refused: CAP_PER_PAYMENT" in text
    assert "tier 2: at most 50.00 USD in one payment" in text
    assert (trial.number(Verdict.REFUSED), trial.number(Verdict.PASSES)) == (1, 0)

    def age(connection: Connection) -> None:
        """Downgrade the tables to an earlier release's format."""
        connection.execute(GENERATIONS.update().values(format=2))
        (number,) = connection.execute(select(GENERATIONS.c.number)).one()
        connection.execute(text_(f"DROP INDEX changes_rules_{number}"))
        connection.execute(text_(f"ALTER TABLE changes_{number} DROP COLUMN only_tiers"))

    await database.write(age)
    assert (await books.ask_any_format(tried))[1] == lines


def test_a_ledger_that_stands_still_says_the_same_as_the_books() -> None:
    town = busy_town(3)
    wish = limits(CAP_MINOR // 2, ROLLING_MINOR)
    one = replay(LedgerHistory(town.ledger), wish, 5)
    assert one.differences == replay(TownHistory(town), wish, 5).differences
    assert one.differences


def test_the_chart_is_a_picture(tmp_path: Path) -> None:
    pillow = pytest.importorskip("PIL.Image", reason="a chart needs the extra `charts`")
    trial = replay(TownHistory(busy_town(3)), limits(CAP_MINOR // 2, ROLLING_MINOR * 2), 1)
    draw(trial, tmp_path / "chart.png")
    with pillow.open(tmp_path / "chart.png") as image:
        colours = {colour for _, colour in image.getcolors(100_000)}
        assert image.format == "PNG"
    assert {(0xB3, 0x26, 0x1E), (0x1B, 0x7F, 0x4B)} <= colours
