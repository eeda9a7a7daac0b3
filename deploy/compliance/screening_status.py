"""Collects how completely a bank's sanctions lists and freezes are in force."""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tallystick.deploy.compliance.fraud_folder import read_opened_accounts
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.cases.customer_freezes import read_freeze_state
from tallystick.services.compliance.screening.lists import ListVersion, list_versions
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.screening.administration import BankStatus, read_bank_status
from tallystick.services.fraud.screening.bank_parties import count_unnamed_accounts
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.coverage import describe_coverage_gaps


class ScreeningStatus(NamedTuple):
    """The result of `fraud screening status`."""

    bank: BankStatus
    versions: list[ListVersion]
    unnamed_count: int
    gaps: list[str]
    are_freezes_in_force: bool


async def read_screening_status(
    books: Books, bank_id: int, settings: FraudConfig, *, config: Path, history: bool
) -> ScreeningStatus:
    """Return a bank's status. With `history`, include the lists' earlier versions."""
    own = set(map(bytes.fromhex, (settings.account, *read_opened_accounts(config).values())))
    async with open_screener(settings, books) as screener:
        unnamed_count = await books.run_query_on_any_schema(
            lambda snapshot: count_unnamed_accounts(snapshot, screener.vault, bank_id, own)
        )
        are_frozen = False
        with suppress(Refused):  # the gaps then say why the ledger cannot be read
            state = await screener.books.run_query(read_freeze_state, screener.vault, bank_id)
            are_frozen = state != "pending"
    versions = await books.database.read(list_versions, bank_id, ended=history)
    gaps = await describe_coverage_gaps(books, bank_id)
    bank_status = await books.database.read(read_bank_status, bank_id)
    return ScreeningStatus(bank_status, versions, unnamed_count, gaps, are_frozen)
