"""After pruning, a bank with only its own token learns from the validators which ids it used."""

import pytest
from msgspec.structs import replace

from localnet.waiting import wait_until
from tallystick.deploy.doctor.findings import Verdict
from tallystick.deploy.doctor.id_history import diagnose_id_history
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.tx_builder import parse_account, parse_id
from tallystick.wallet.submission.used_ids import NoOutcome, UsedBefore, Word
from tallystick.wallet.transport.network_file import NetworkFile
from tests.production.rejected_file import REFERENCE


async def test_bank_needs_no_books_service_to_detect_a_pruned_id(rejected_files):
    used_id, new_id = parse_id(REFERENCE), parse_id("INV-NEW")
    for file in rejected_files.values():
        bank = file.payer
        network = replace(NetworkFile.load(bank.folder), books=(), book_shards=())
        account = parse_account(bank.settlement_account)
        async with Wallet(network, token=bank.staff["anna"].token) as wallet:
            used_ids = wallet.used_ids
            assert await used_ids.find_candidates(account, [used_id, new_id]) == ({used_id}, True)
            assert await used_ids.outcome_ever(account, new_id) == NoOutcome(Word.MEMBERS)
            if bank.party.fetch_status()["first"] > file.height:  # unless pruning is turned off
                with pytest.raises(UsedBefore, match="INSUFFICIENT_FUNDS"):
                    await used_ids.outcome_ever(account, used_id)
            other_account = parse_account(file.payee.settlement_account)
            lookup = await used_ids.query_validators(other_account, [used_id])
            assert (lookup.used_ids, lookup.is_complete) == (set(), False)


def test_doctor_finds_enough_validators_with_complete_ids(production):
    for bank in production.banks:
        wait_until(
            lambda bank=bank: (
                diagnose_id_history(bank.folder, bank.staff["anna"].token_file).severity
                is Verdict.OK
            ),
            f"{bank.name} reaches too few validators",
        )
