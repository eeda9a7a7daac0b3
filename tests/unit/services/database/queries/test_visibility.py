"""Runs every query as every kind of viewer. Results, searches and totals obey `VISIBLE_DETAILS`,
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
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.account_history import history, read_balances
from tallystick.services.database.queries.account_lookup import (
    find_accounts_near_limit,
    get_limit_usage,
    list_accounts,
)
from tallystick.services.database.queries.bank_totals import (
    count_rejections,
    list_bank_flows,
    list_throughput,
)
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.network_status import list_open_alerts
from tallystick.services.database.queries.payments import get_payment, list_entries, list_payments
from tallystick.services.database.queries.statements import (
    fetch_balance_curve,
    fetch_statement_totals,
)
from tallystick.services.database.visibility import (
    AML_REJECTION_REASONS,
    VISIBLE_DETAILS,
    PaymentDetail,
    Viewer,
    ViewerSide,
)
from tests.books.keys import create_vault
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CEDAR,
    START_MS,
    AccountHolder,
    EverydayScenario,
    FakeLedger,
    build_everyday_scenario,
)
from tests.books.populated_books import PopulatedBooks, RunQuery


@cache
def build_scenario() -> EverydayScenario:
    return build_everyday_scenario()


def fake_ledger() -> FakeLedger:
    return build_scenario().fake_ledger


def build_viewers() -> dict[str, Viewer]:
    """Return every kind of viewer. Alice (Alder Bank) pays Bob (Birch & Sons); Carol and Cedar Bank
    are not involved.
    """
    alice, bob, carol = (
        holder.account
        for holder in (build_scenario().alice, build_scenario().bob, build_scenario().carol)
    )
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


VIEWER_KINDS = tuple(build_viewers())


def test_visibility_table_matches_requirements() -> None:
    unsettled_sides = {
        side for side, details in VISIBLE_DETAILS.items() if PaymentDetail.UNSETTLED in details
    }
    reason_sides = {
        side
        for side, details in VISIBLE_DETAILS.items()
        if details & {PaymentDetail.RULED, PaymentDetail.FINDINGS}
    }
    assert unsettled_sides == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK, ViewerSide.PAYER}
    assert reason_sides == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK}
    receipt_sides = {
        side for side, details in VISIBLE_DETAILS.items() if PaymentDetail.RECEIPT in details
    }
    assert receipt_sides == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK, ViewerSide.PAYEE_BANK}
    assert not VISIBLE_DETAILS[ViewerSide.NOBODY]


@pytest.mark.parametrize("kind", VIEWER_KINDS)
def test_account_queries_are_limited_to_owners_and_supervisor(ask: RunQuery, kind: str) -> None:
    viewer, account = build_viewers()[kind], build_scenario().alice.account
    end_ms = fake_ledger().now_ms + 1
    query_cases: list[tuple[Callable[..., Any], tuple[Any, ...]]] = [
        (read_balances, ()),
        (history, (PaymentQuery(),)),
        (fetch_statement_totals, (1, 5)),
        (fetch_balance_curve, ("USD", START_MS, end_ms)),
        (get_limit_usage, ()),
    ]
    is_allowed = kind in {"supervisor", "payer's bank", "payer", "a bank's token for one account"}
    for query_function, args in query_cases:
        if is_allowed:
            # Customers cannot see AML usage, even for their own account.
            has_result = bool(ask(query_function, viewer, account, *args))
            assert has_result == (query_function is not get_limit_usage or not viewer.is_customer)
            continue
        for queried_account in (account, b"\x77" * 20):  # whether or not the account exists
            with pytest.raises(Refused) as raised:
                ask(query_function, viewer, queried_account, *args)
            assert raised.value.reason is RejectReason.FOREIGN_ACCOUNT


@pytest.mark.control(
    "GDPR 25(2)", "each viewer sees only the fields that the visibility table allows"
)
@pytest.mark.parametrize("kind", VIEWER_KINDS)
def test_each_viewer_sees_payment_details_per_visibility_table(ask: RunQuery, kind: str) -> None:
    viewer = build_viewers()[kind]
    listed = {
        line.place: line for line in ask(list_payments, viewer, PaymentQuery(limit=200)).lines
    }
    visible_places = set()
    for block in fake_ledger().blocks:
        for leaf in block.outcomes:
            outcome = OUTCOME.decode(leaf)
            place = LedgerPosition(outcome.height, outcome.index)
            full_view = ask(get_payment, build_viewers()["supervisor"], place)
            payee = full_view.payee
            side = viewer.get_payment_relationship(
                full_view.payer.account,
                full_view.payer.participant,
                payee and payee.account,
                payee and payee.participant,
            )
            details = VISIBLE_DETAILS[side]
            if (
                PaymentDetail.SETTLED
                if outcome.status == Status.SETTLED
                else PaymentDetail.UNSETTLED
            ) not in details:
                with pytest.raises(Refused) as raised:
                    ask(get_payment, viewer, place)
                assert raised.value.reason is RejectReason.NOT_FOUND
                continue
            viewer_view = ask(get_payment, viewer, place)
            visible_places.add(place)
            reason = BY_NUMBER.get(outcome.reason)
            assert viewer_view.reason == (
                None
                if reason in AML_REJECTION_REASONS and PaymentDetail.RULED not in details
                else reason
            )
            assert viewer_view.findings == (
                full_view.findings if PaymentDetail.FINDINGS in details else ()
            )
            assert listed.get(place, viewer_view) == viewer_view
    # An account's token lists only transactions with an amount. The account's opening is listed
    # under the bank.
    assert {place for place in listed if listed[place].asset} == {
        place for place in visible_places if ask(get_payment, viewer, place).asset
    }


@pytest.mark.parametrize("kind", VIEWER_KINDS)
def test_search_by_reason_reveals_only_visible_reasons(ask: RunQuery, kind: str) -> None:
    viewer = build_viewers()[kind]
    for query_function in (list_payments, list_entries):
        all_lines = ask(query_function, viewer, PaymentQuery(limit=200)).lines
        for reason in RejectReason:
            if reason.on_ledger:
                page = ask(query_function, viewer, PaymentQuery(limit=200, reason=reason))
                assert page.lines == tuple(line for line in all_lines if line.reason is reason)
                assert page.searched_to is None


@pytest.mark.parametrize("kind", VIEWER_KINDS)
def test_used_and_unused_ids_look_identical_to_outsider(ask: RunQuery, kind: str) -> None:
    viewer, alice = build_viewers()[kind], build_scenario().alice.account
    full_view = ask(
        get_payment,
        build_viewers()["supervisor"],
        LedgerPosition(*build_scenario().places["ROLLING_TOTAL"]),
    )
    results = []
    for payment_id in (full_view.id, bytes(32)):
        try:
            results.append(ask(get_payment, viewer, (alice, payment_id)).place)
        except Refused as error:
            results.append(error.reason)
    if viewer.owns(alice, ALDER):
        assert results == [full_view.place, RejectReason.NOT_FOUND]
    else:
        assert results == [RejectReason.FOREIGN_ACCOUNT] * 2


@pytest.mark.parametrize("kind", VIEWER_KINDS)
def test_bank_totals_are_limited_to_supervisor_and_own_bank(ask: RunQuery, kind: str) -> None:
    viewer, period = build_viewers()[kind], (START_MS, fake_ledger().now_ms + 1)
    bank = {"payer's bank": ALDER, "payee's bank": BIRCH, "a stranger's bank": CEDAR}.get(kind)
    listed_banks = {flow.participant for flow in ask(list_bank_flows, viewer, *period)}
    assert listed_banks >= {ALDER, BIRCH} if kind == "supervisor" else listed_banks <= {bank}
    assert bool(ask(list_throughput, viewer, "USD", *period)) == (
        kind in {"supervisor", "payer's bank", "payee's bank"}
    )
    reasons = {item.reason for item in ask(count_rejections, viewer, *period)}
    assert (RejectReason.ROLLING_TOTAL in reasons) == (kind in {"supervisor", "payer's bank"})
    assert ask(list_open_alerts, viewer) == ()
    owned_accounts = {item.account for item in ask(list_accounts, viewer)}
    assert all(viewer.owns(account_id, bank) for account_id in owned_accounts)
    assert {item.party.account for item in ask(find_accounts_near_limit, viewer)} <= owned_accounts


@pytest.mark.control(
    "AML tipping off", "the payee and the payee's bank cannot see a rejected payment"
)
def test_rejected_payments_change_nothing_visible_to_payee_side(
    tmp_path: Any,
) -> None:
    """Two ledgers that differ only in rejected payments give the payee's side identical results."""
    results = []
    for has_rejections in (False, True):
        scenario = FakeLedger()
        alice, bob = scenario.open(ALDER), scenario.open(BIRCH)
        scenario.seal(scenario.make_issue(alice, 30_000_00))
        for number in range(4):
            valid_payment = scenario.make_transfer(
                alice, bob, 1_00, payment_id=bytes([number]) * 32
            )
            invalid_payments = [
                scenario.make_transfer(alice, bob, 6_000_00),
                scenario.make_transfer(alice, bob, 1_00, "XYZ"),
            ]
            scenario.seal(valid_payment, *(invalid_payments if has_rejections else ()))
        directory = tmp_path / str(has_rejections)
        directory.mkdir()
        populated_books = PopulatedBooks(
            scenario, f"sqlite:///{directory / 'books.sqlite'}", create_vault(directory)
        )
        results.append(
            [_collect_results(populated_books.ask, viewer, bob) for viewer in _make_viewers(bob)]
        )
        populated_books.close()
    assert results[0] == results[1]


def _make_viewers(holder: AccountHolder) -> tuple[Viewer, Viewer]:
    return Viewer("", participant=holder.bank), Viewer("", accounts=frozenset({holder.account}))


def _collect_results(ask: RunQuery, viewer: Viewer, bob: AccountHolder) -> list[Any]:
    period, query = (START_MS, START_MS + 86_400_000), PaymentQuery()
    return [
        ask(history, viewer, bob.account, query),
        ask(read_balances, viewer, bob.account),
        ask(list_payments, viewer, query),
        ask(list_payments, viewer, replace(query, status=Status.REJECTED)),
        ask(list_payments, viewer, replace(query, other=int(ALDER))),
        ask(list_entries, viewer, query),
        ask(list_bank_flows, viewer, *period),
        ask(count_rejections, viewer, *period),
        ask(list_throughput, viewer, "USD", *period),
    ]
