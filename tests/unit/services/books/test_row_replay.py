"""`tallystick rules replay` covers limit rows, and payments of every kind."""

import pytest

from tallystick.cli.rules.books_history import BooksHistory
from tallystick.cli.rules.limit_simulation import replay
from tallystick.cli.rules.row_replay import replay_rows
from tallystick.contracts.aml.what_if import Verdict
from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.core.change_file import read_entries
from tests.books.ledgers import ALDER, BIRCH, ROLLING_MINOR, filled_books
from tests.books.settlement import settlement_town
from tests.unit.services.books.test_rules_replay import TownHistory, limits

RULE = """asset = "USD"
measure = "amount sent"
per = "payment"
threshold = "99.00"
action = "reject"
"""


def test_basic_limits_are_replayed_on_the_total_of_a_split_and_on_authorizations() -> None:
    trial = replay(TownHistory(settlement_town().town), limits(99_00, ROLLING_MINOR), 1)
    assert [each.amount_minor for each in trial.differences] == [100_00, 120_00]


async def test_rules_are_replayed_on_top_of_those_in_force(database, vault) -> None:
    made = settlement_town()
    books = await filled_books(database, made.town, vault)

    async def replayed(table: str, bank: int | None, first: int = 1, of: str = "tier = 2"):
        entries = read_entries(f"[[{table}]]\n{of}\n{RULE}".encode())
        name = None if bank is None else str(bank)
        return await books.ask(
            lambda look: replay_rows(look, BooksHistory(look), entries, name, first)
        )

    def rejected(found) -> list[str]:
        listed = found.document["differences"]
        return [each["amount"] for each in listed if each["after"] == "REJECT"]

    own = await replayed("bank_rule", ALDER)
    assert rejected(own) == ["100.00 USD", "120.00 USD", "800.00 USD", "800.00 USD"]
    assert own.over_time.number(Verdict.REFUSED) == 2, "today's rules stop the other two as well"
    assert any("kept: hold" in line for line in own.lines)
    assert rejected(await replayed("rule", None)) == rejected(own)
    assert rejected(await replayed("bank_rule", BIRCH)) == []
    later = await replayed("bank_rule", ALDER, made.places["authorized"].height)
    assert rejected(later) == rejected(own)[1:]

    alice = f'account = "{made.alice.account.hex()}"'
    assert rejected(await replayed("bank_rule", ALDER, of=alice)) == rejected(own)
    with pytest.raises(OperationalError, match="is not an account of"):
        await replayed("bank_rule", BIRCH, of=alice)
    with pytest.raises(OperationalError, match="needs --bank"):
        await replayed("bank_rule", None)
