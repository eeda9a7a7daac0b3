"""Further processes save the service its searches, and never change a result."""

from multiprocessing import active_children

import pytest

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.common.errors import InvariantError
from tallystick.services.compliance.screening.hits import ScreenedParty
from tallystick.services.fraud.screening import name_workers
from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.namesakes import NO_DETAILS
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import ALDER
from tests.unit.services.fraud.screening.screening_bank import VARNIK, screening_bank
from tests.unit.services.fraud.screening.screening_requests import parties

__all__ = ["parties"]


async def screen_names(bank, *names):
    """Return the names with a match, and how many names the service has searched itself."""
    lists, named = bank.screener.lists[ALDER], [ScreenedParty(name, "creditor") for name in names]
    await wait_until_async(lists.workers.list_ready)
    searched, search_name = [], type(lists)._search_name

    def record_search(self, party):
        searched.append(party)
        return search_name(self, party)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(lists), "_search_name", record_search)
        await lists.prefetch_matches(*named)
    return [party.name for party in named if lists.find_matches(party)], len(searched)


async def test_worker_follows_the_lists_and_its_death_clears_no_name(
    parties, tmp_path, monkeypatch
):
    monkeypatch.setattr(name_workers, "NAMES_MIN", 1)
    monkeypatch.setattr(name_workers, "NAMES_MAX", 1)
    monkeypatch.setattr(name_workers, "WAIT_S_MAX", TIMEOUT_S)
    database, others = open_database(f"sqlite:///{tmp_path}/books.sqlite"), set(active_children())
    async with screening_bank(database, parties.fake_ledger, tmp_path) as bank:
        bank.screener.worker_count = 1
        await bank.publish_list(VARNIK)
        (first,) = set(active_children()) - others
        assert await screen_names(bank, "Oskel Varnik", "Marta Quill") == (["Oskel Varnik"], 1)
        await bank.publish_list(VARNIK, ListEntry("8", "person", "QUILL, Marta"))
        assert await screen_names(bank, "Ida Brandt", "Marta Quill") == (["Marta Quill"], 1)
        await wait_until_async(lambda: not first.is_alive())
        (second,) = set(active_children()) - others
        second.kill()
        assert await screen_names(bank, "Oskel Varnik", "Jo Lindner") == (["Oskel Varnik"], 2)
    await database.close()


def test_worker_whose_lists_failed_to_load_reports_nothing():
    with pytest.raises(InvariantError):
        name_workers._find_unmatched_names({b"key": ("Oskel Varnik", NO_DETAILS)}, 80)
