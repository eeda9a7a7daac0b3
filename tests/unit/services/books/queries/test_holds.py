"""Queries for held payments: what awaits review, who decided what, and who may see it."""

from dataclasses import replace

import pytest

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database import Database
from tallystick.services.books.queries import (
    PaymentQuery,
    entries,
    history,
    payer_activity,
    statement,
)
from tallystick.services.books.queries.account_lookup import usage
from tallystick.services.books.queries.holds import decided, waiting
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.queries.point_in_time import as_of
from tallystick.services.books.queries.turnover import turnover
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Case
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, filled_books
from tests.books.lively import lively
from tests.books.waiting import waiting_town

OFFICER = Viewer("officer", participant=ALDER)


async def test_the_list_of_work_has_what_waits_and_the_day_what_was_decided(
    database: Database,
) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    (case,) = (await books.ask(waiting, OFFICER)).cases
    assert case.digest == stage.began["waits"].digest
    assert (case.payment.status, case.ended, case.decisions) == (Status.HELD, None, ())
    assert [each.rule for each in case.payment.findings] == [1, 2, 4]
    done = await books.ask(decided, OFFICER, 1, len(stage.town.blocks))
    assert [
        (each.ended.status if each.ended else None, [ruled.officer.account for ruled in each.decisions])
        for each in done.cases
    ] == [
        (Status.SETTLED, [stage.officer.account]),
        (Status.REJECTED, [stage.officer.account]),
        (Status.REJECTED, [stage.alice.account]),
        (Status.EXPIRED, []),
    ]  # fmt: skip


async def test_a_past_day_shows_what_waited_then(database: Database) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    height = stage.began["released"].height
    then_ms = stage.town.blocks[height].header.time_ms

    def waited(look: ReadSnapshot) -> tuple[Case, ...]:
        return waiting(as_of(look, then_ms), OFFICER).cases

    found = await books.ask(waited)
    assert [each.digest for each in found] == [each.digest for each in stage.began.values()]
    assert all(each.ended is None and each.decisions == () for each in found)


async def test_every_list_says_the_same_of_money_that_waits(database: Database) -> None:
    """The payer is debited when the hold starts. When it ends, the money is returned or nothing
    more is debited.
    """
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    alice, all_of_it = stage.alice.account, PaymentQuery(limit=200)
    own = (await books.ask(history, OFFICER, alice, all_of_it)).lines
    everybody = (await books.ask(entries, OFFICER, all_of_it)).lines
    assert tuple(each for each in everybody if each.account == alice) == own
    for reason in {each.reason for each in own} - {None}:
        found = await books.ask(history, OFFICER, alice, replace(all_of_it, reason=reason))
        assert found.lines == tuple(each for each in own if each.reason is reason)
    balance = 0
    for line in reversed(own):
        balance += line.moved_minor
        assert line.balance_minor == balance


@pytest.mark.parametrize(
    ("side", "cases", "findings", "usual"),
    [
        ("supervisor", 1, True, True),
        ("payer", 1, False, False),
        ("payee's bank", 0, False, False),
        ("payee", 0, False, False),
    ],
)
async def test_who_may_know_of_a_case(
    database: Database, side: str, cases: int, findings: bool, usual: bool
) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    viewer = {
        "supervisor": Viewer("a", everything=True),
        "payer": Viewer("b", participant=ALDER, accounts=frozenset({stage.alice.account})),
        "payee's bank": Viewer("c", participant=BIRCH),
        "payee": Viewer("d", participant=BIRCH, accounts=frozenset({stage.bob.account})),
    }[side]
    found = (await books.ask(waiting, viewer)).cases
    assert len(found) == cases
    for case in found:
        assert bool(case.payment.findings) == findings
        assert (case.usual is not None) == usual
        assert case.payment.reason is RejectReason.A_PERSON_DECIDES  # the same for every rule


async def test_what_a_payer_usually_does_is_told_beside_the_case(database: Database) -> None:
    stage = waiting_town()
    town = stage.town
    town.seal(*(town.pays(stage.alice, stage.bob, minor) for minor in (1_00, 2_00, 9_00)))
    town.seal(town.may_wait(stage.alice, stage.bob, CAP_MINOR + 9))
    books = await filled_books(database, town)
    *_, case = (await books.ask(waiting, OFFICER)).cases
    usual = case.usual
    assert usual is not None
    # Includes the payment that a reviewer released.
    assert (usual.payments, usual.typical_minor, usual.to_this_payee) == (4, 2_00, 4)
    assert usual.largest_minor == CAP_MINOR + 1


async def test_what_waits_or_was_let_go_uses_up_no_limit(database: Database) -> None:
    stage = waiting_town()
    stage.town.seal(stage.town.pays(stage.alice, stage.bob, 3_00))
    books = await filled_books(database, stage.town)
    (dollars,) = await books.ask(usage, OFFICER, stage.alice.account)
    account = stage.town.ledger.account(stage.alice.account)
    assert account is not None
    window = account.window("USD")
    assert window is not None
    assert dollars.used_minor == window.current_minor == 3_00


async def test_histories_and_streams_tell_each_step_to_whom_it_concerns(database: Database) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    payment_id = stage.began["released"].id
    wanted = PaymentQuery(newest_first=False, id=payment_id)
    told = {
        holder: [
            (line.status, line.moved_minor)
            for line in (await books.ask(entries, viewer, wanted)).lines
        ]
        for holder, viewer in {
            "payer": Viewer("a", participant=ALDER, accounts=frozenset({stage.alice.account})),
            "payee": Viewer("b", participant=BIRCH, accounts=frozenset({stage.bob.account})),
        }.items()
    }
    minor = CAP_MINOR + 1
    assert told == {
        "payer": [(Status.HELD, -minor), (Status.SETTLED, 0)],
        "payee": [(Status.SETTLED, minor)],
    }


@pytest.mark.parametrize(("sent", "is_partial"), [(1, False), (2, True)])
async def test_later_payments_beyond_the_limit_are_marked_as_partial(
    database: Database, monkeypatch: pytest.MonkeyPatch, sent: int, is_partial: bool
) -> None:
    monkeypatch.setattr(payer_activity, "SETTLED_MAX", 2)
    stage = waiting_town()  # its released payment is the first one that counts
    stage.town.seal(*(stage.town.pays(stage.alice, stage.bob, 1_00) for _ in range(sent)))
    books = await filled_books(database, stage.town)
    (case,) = (await books.ask(waiting, OFFICER)).cases
    assert [(each.payments, each.is_partial) for each in case.since_held or ()] == [(2, is_partial)]


async def test_turnover_of_any_period_is_what_settled_in_it(database: Database) -> None:
    story = lively()
    books, blocks = await filled_books(database, story.town), story.town.blocks
    alice = story.alice.account
    own = [(ms, minor) for ms, who, code, minor in story.booked if (who, code) == (alice, "USD")]

    def check(look: ReadSnapshot) -> int:
        number, changes = require_readable_account(look, OFFICER, alice), 0
        for first in range(1, len(blocks), 2):
            last = min(first + first % 7, len(blocks))
            (totals,) = statement(look, OFFICER, alice, first, last, "USD")
            found = turnover(look, number, totals, first, last)
            begin, end = (blocks[at - 1].header.time_ms for at in (first, last))
            moved = [minor for ms, minor in own if begin <= ms <= end]
            assert found.received_minor == sum(each for each in moved if each > 0)
            assert found.paid_minor == -sum(each for each in moved if each < 0)
            net = sum(moved) - found.newly_reserved_minor
            assert totals.opening_minor + net == totals.closing_minor
            changes += found.newly_reserved_minor != 0
        return changes

    assert await books.ask(check) > 1
