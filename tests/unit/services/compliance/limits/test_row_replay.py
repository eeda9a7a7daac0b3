"""`tallystick rules replay` covers limit rows, and payments of every kind."""

import pytest

from tallystick.common.errors import OperationalError
from tallystick.contracts.aml.what_if import Verdict
from tallystick.services.compliance.limits.offline_replay.books_history import BooksHistory
from tallystick.services.compliance.limits.offline_replay.limit_simulation import replay_limits
from tallystick.services.compliance.limits.offline_replay.row_replay import replay_limit_rows
from tallystick.wallet.core.change_file import read_entries
from tests.books.ledgers import ALDER, BIRCH, ROLLING_MINOR, load_books
from tests.books.settlement import shared_settlement_scenario
from tests.unit.services.compliance.limits.in_memory_history import InMemoryHistory, make_limits

RULE = """asset = "USD"
measure = "amount sent"
per = "payment"
threshold = "99.00"
action = "reject"
"""


def test_replay_applies_basic_limits_to_splits_and_authorizations() -> None:
    result = replay_limits(
        InMemoryHistory(shared_settlement_scenario().fake_ledger),
        make_limits(99_00, ROLLING_MINOR),
        1,
    )
    assert [difference.amount_minor for difference in result.differences] == [100_00, 120_00]


async def test_proposed_rules_are_replayed_on_top_of_active_rules(database, vault) -> None:
    scenario = shared_settlement_scenario()
    books = await load_books(database, scenario.fake_ledger, vault)

    async def replay_rule(table: str, bank: int | None, first: int = 1, of: str = "tier = 2"):
        entries = read_entries(f"[[{table}]]\n{of}\n{RULE}".encode())
        name = None if bank is None else str(bank)
        return await books.run_query(
            lambda snapshot: replay_limit_rows(
                snapshot, BooksHistory(snapshot), entries, name, first
            )
        )

    def rejected_amounts(found) -> list[str]:
        differences = found.document["differences"]
        return [
            difference["amount"] for difference in differences if difference["after"] == "REJECT"
        ]

    alder_result = await replay_rule("bank_rule", ALDER)
    assert rejected_amounts(alder_result) == [
        "100.00 USD",
        "120.00 USD",
        "800.00 USD",
        "800.00 USD",
    ]
    assert alder_result.timeline.count_payments(Verdict.REFUSED) == 2, (
        "today's rules stop the other two as well"
    )
    assert any("kept: hold" in line for line in alder_result.lines)
    assert rejected_amounts(await replay_rule("rule", None)) == rejected_amounts(alder_result)
    assert rejected_amounts(await replay_rule("bank_rule", BIRCH)) == []
    later_result = await replay_rule("bank_rule", ALDER, scenario.places["authorized"].height)
    assert rejected_amounts(later_result) == rejected_amounts(alder_result)[1:]

    alice_selector = f'account = "{scenario.alice.account.hex()}"'
    assert rejected_amounts(
        await replay_rule("bank_rule", ALDER, of=alice_selector)
    ) == rejected_amounts(alder_result)
    with pytest.raises(OperationalError, match="is not an account of"):
        await replay_rule("bank_rule", BIRCH, of=alice_selector)
    with pytest.raises(OperationalError, match="needs --bank"):
        await replay_rule("bank_rule", None)
