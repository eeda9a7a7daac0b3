"""A gap in the books never hides an account that may have paid a UETR."""

import pytest
from sqlalchemy import insert, update

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.database.queries.bank_accounts import derive_root_account
from tallystick.services.database.tables.gaps import BASE_STATES, GAP_IDS
from tallystick.services.iso.payment.other_accounts import OtherAccounts, _Survey
from tests.books.ledgers import ALDER
from tests.unit.network.iso20022.samples import UETR
from tests.unit.services.books.sync.pruned_books import get_height, shorten_ranges, start_books


def test_gap_stops_a_large_bank_until_it_is_accepted(tmp_path, monkeypatch):
    def find_payers(listed_accounts):
        others = OtherAccounts(None, books.books, ALDER)
        others._survey = _Survey(1, listed_accounts)
        return books.run(others.find_possible_payers([payment_id]))

    def store_use_and_accept_gap(connection):
        connection.execute(insert(GAP_IDS).values(account=root, id=payment_id, position=1))
        connection.execute(update(BASE_STATES).values(accepted_ms=1))

    shorten_ranges(monkeypatch)
    payment_id = derive_payment_id("pacs.008", UETR)
    with start_books(tmp_path, get_height("captured")) as (books, _):
        root = derive_root_account(books.books.genesis, ALDER)
        assert find_payers({b"listed"}) == {b"listed"}
        with pytest.raises(OperationalError, match="missing blocks"):
            find_payers(None)
        books.run(books.database.write(store_use_and_accept_gap))
        assert (find_payers(None), find_payers({b"listed"})) == ({root}, {b"listed"})
