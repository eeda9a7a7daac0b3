"""A test ledger on which Alder Bank is funded."""

import pytest

from tests.books.ledgers import ALDER, Town


@pytest.fixture
def town() -> Town:
    town = Town()
    town.seal(town.issues(town.root(ALDER), 1_000_000_00, "EUR"))
    return town
