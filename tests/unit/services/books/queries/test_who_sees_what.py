"""Runs every query as every kind of viewer. Results, searches and totals obey `visibility.SEEN`,
and errors leak nothing.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Any

import pytest

from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import (
    PaymentQuery,
    accounts_of,
    alarms,
    balances,
    curve,
    entries,
    flows,
    history,
    near_limits,
    payment,
    payments,
    rejection_counts,
    statement,
    throughput,
    usage,
)
from tallystick.services.books.visibility import (
    RULED,
    VISIBLE_DETAILS,
    PaymentDetail,
    Viewer,
    ViewerSide,
)
from tests.books.keys import new_vault
from tests.books.ledgers import ALDER, BIRCH, CEDAR, START_MS, Everyday, Holder, Town, everyday
from tests.unit.services.books.queries.conftest import Ask, Filled


@cache
def play() -> Everyday:
    return everyday()


def town() -> Town:
    return play().town


def viewers() -> dict[str, Viewer]:
    """Return every kind of viewer. Alice (Alder Bank) pays Bob (Birch & Sons); Carol and Cedar Bank
    are not involved.
    """
    alice, bob, carol = (each.account for each in (play().alice, play().bob, play().carol))
    return {
        "supervisor": Viewer("s", everything=True),
        "payer's bank": Viewer("a", participant=ALDER),
        "payer": Viewer("alice", accounts=frozenset({alice})),
        "payee's bank": Viewer("b", participant=BIRCH),
        "payee": Viewer("bob", accounts=frozenset({bob})),
        "a stranger's bank": Viewer("c", participant=CEDAR),
        "a stranger": Viewer("carol", accounts=frozenset({carol})),
        "a bank's token for one account": Viewer(
            "alice", participant=ALDER, accounts=frozenset({alice})
        ),
        "nobody": Viewer("nobody"),
    }


KINDS = tuple(viewers())


def test_the_table_says_what_the_issue_and_the_law_ask_for() -> None:
    unsettled = {
        side for side, shown in VISIBLE_DETAILS.items() if PaymentDetail.UNSETTLED in shown
    }
    why = {
        side
        for side, shown in VISIBLE_DETAILS.items()
        if shown & {PaymentDetail.RULED, PaymentDetail.FINDINGS}
    }
    assert unsettled == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK, ViewerSide.PAYER}
    assert why == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK}
    receipts = {side for side, shown in VISIBLE_DETAILS.items() if PaymentDetail.RECEIPT in shown}
    assert receipts == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK, ViewerSide.PAYEE_BANK}
    assert not VISIBLE_DETAILS[ViewerSide.NOBODY]


@pytest.mark.parametrize("kind", KINDS)
def test_questions_about_an_account_are_for_those_whose_it_is(ask: Ask, kind: str) -> None:
    viewer, account = viewers()[kind], play().alice.account
    end_ms = town().now_ms + 1
    questions: list[tuple[Callable[..., Any], tuple[Any, ...]]] = [
        (balances, ()),
        (history, (PaymentQuery(),)),
        (statement, (1, 5)),
        (curve, ("USD", START_MS, end_ms)),
        (usage, ()),
    ]
    may = kind in {"supervisor", "payer's bank", "payer", "a bank's token for one account"}
    for question, more in questions:
        if may:
            # Customers cannot see AML usage, even for their own account.
            said = bool(ask(question, viewer, account, *more))
            assert said == (question is not usage or not viewer.is_customer)
            continue
        for asked in (account, b"\x77" * 20):  # whether or not the account exists
            with pytest.raises(Refused) as refused:
                ask(question, viewer, asked, *more)
            assert refused.value.reason is RejectReason.FOREIGN_ACCOUNT


@pytest.mark.control(
    "GDPR 25(2)", "each viewer sees only the fields that the visibility table allows"
)
@pytest.mark.parametrize("kind", KINDS)
def test_every_payment_shows_each_viewer_what_the_table_says(ask: Ask, kind: str) -> None:
    viewer = viewers()[kind]
    listed = {each.place: each for each in ask(payments, viewer, PaymentQuery(limit=200)).lines}
    seen = set()
    for block in town().blocks:
        for leaf in block.outcomes:
            outcome = OUTCOME.decode(leaf)
            place = Place(outcome.height, outcome.index)
            whole = ask(payment, viewers()["supervisor"], place)
            payee = whole.payee
            side = viewer.side(
                whole.payer.account,
                whole.payer.participant,
                payee and payee.account,
                payee and payee.participant,
            )
            shown = VISIBLE_DETAILS[side]
            if (
                PaymentDetail.SETTLED
                if outcome.status == Status.SETTLED
                else PaymentDetail.UNSETTLED
            ) not in shown:
                with pytest.raises(Refused) as refused:
                    ask(payment, viewer, place)
                assert refused.value.reason is RejectReason.NOT_FOUND
                continue
            found = ask(payment, viewer, place)
            seen.add(place)
            reason = BY_NUMBER.get(outcome.reason)
            assert found.reason == (
                None if reason in RULED and PaymentDetail.RULED not in shown else reason
            )
            assert found.findings == (whole.findings if PaymentDetail.FINDINGS in shown else ())
            assert listed.get(place, found) == found
    # An account's token lists only transactions with an amount. The account's opening is listed
    # under the bank.
    assert {place for place in listed if listed[place].asset} == {
        place for place in seen if ask(payment, viewer, place).asset
    }


@pytest.mark.parametrize("kind", KINDS)
def test_a_search_by_reason_finds_no_more_than_the_answers_say(ask: Ask, kind: str) -> None:
    viewer = viewers()[kind]
    for question in (payments, entries):
        everything = ask(question, viewer, PaymentQuery(limit=200)).lines
        for reason in RejectReason:
            if reason.on_ledger:
                found = ask(question, viewer, PaymentQuery(limit=200, reason=reason))
                assert found.lines == tuple(each for each in everything if each.reason is reason)
                assert found.searched_to is None


@pytest.mark.parametrize("kind", KINDS)
def test_by_id_a_stranger_hears_the_same_of_a_used_and_of_an_unused_one(
    ask: Ask, kind: str
) -> None:
    viewer, alice = viewers()[kind], play().alice.account
    whole = ask(payment, viewers()["supervisor"], Place(*play().places["ROLLING_TOTAL"]))
    said = []
    for id_ in (whole.id, bytes(32)):
        try:
            said.append(ask(payment, viewer, (alice, id_)).place)
        except Refused as refused:
            said.append(refused.reason)
    if viewer.owns(alice, ALDER):
        assert said == [whole.place, RejectReason.NOT_FOUND]
    else:
        assert said == [RejectReason.FOREIGN_ACCOUNT] * 2


@pytest.mark.parametrize("kind", KINDS)
def test_sums_over_banks_are_for_supervisors_and_for_each_bank_its_own(ask: Ask, kind: str) -> None:
    viewer, period = viewers()[kind], (START_MS, town().now_ms + 1)
    bank = {"payer's bank": ALDER, "payee's bank": BIRCH, "a stranger's bank": CEDAR}.get(kind)
    named = {flow.participant for flow in ask(flows, viewer, *period)}
    assert named >= {ALDER, BIRCH} if kind == "supervisor" else named <= {bank}
    assert bool(ask(throughput, viewer, "USD", *period)) == (kind in {"supervisor", "payer's bank", "payee's bank"})  # fmt: skip
    why = {each.reason for each in ask(rejection_counts, viewer, *period)}
    assert (RejectReason.ROLLING_TOTAL in why) == (kind in {"supervisor", "payer's bank"})
    assert ask(alarms, viewer) == ()
    owners = {each.account for each in ask(accounts_of, viewer)}
    assert all(viewer.owns(each, bank) for each in owners)
    assert {each.party.account for each in ask(near_limits, viewer)} <= owners


@pytest.mark.control(
    "AML tipping off", "the payee and the payee's bank cannot see a rejected payment"
)
def test_a_payee_and_his_bank_hear_nothing_that_a_refused_payment_could_change(
    tmp_path: Any,
) -> None:
    """Two ledgers that differ only in rejected payments give the payee's side identical results."""
    said = []
    for refused in (False, True):
        lived = Town()
        alice, bob = lived.open(ALDER), lived.open(BIRCH)
        lived.seal(lived.issues(alice, 30_000_00))
        for number in range(4):
            good = lived.pays(alice, bob, 1_00, payment_id=bytes([number]) * 32)
            bad = [lived.pays(alice, bob, 6_000_00), lived.pays(alice, bob, 1_00, "XYZ")]
            lived.seal(good, *(bad if refused else ()))
        folder = tmp_path / str(refused)
        folder.mkdir()
        filled = Filled(lived, f"sqlite:///{folder / 'books.sqlite'}", new_vault(folder))
        said.append([_hears(filled.ask, viewer, bob) for viewer in _of(bob)])
        filled.close()
    assert said[0] == said[1]


def _of(holder: Holder) -> tuple[Viewer, Viewer]:
    return Viewer("", participant=holder.bank), Viewer("", accounts=frozenset({holder.account}))


def _hears(ask: Ask, viewer: Viewer, bob: Holder) -> list[Any]:
    period, wanted = (START_MS, START_MS + 86_400_000), PaymentQuery()
    return [
        ask(history, viewer, bob.account, wanted),
        ask(balances, viewer, bob.account),
        ask(payments, viewer, wanted),
        ask(payments, viewer, replace(wanted, status=Status.REJECTED)),
        ask(payments, viewer, replace(wanted, other=int(ALDER))),
        ask(entries, viewer, wanted),
        ask(flows, viewer, *period),
        ask(rejection_counts, viewer, *period),
        ask(throughput, viewer, "USD", *period),
    ]
