"""Selects the bank's other accounts that may have paid a UETR.

No marker names an account that the gateway left under an earlier release, or together with its
database (`former_accounts`). Whatever it paid there precedes the start of this process. Books that
reach that far name the accounts. Until they do, every account that has held funds is a candidate.
"""

from collections.abc import Sequence
from typing import NamedTuple

from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.network.wire.ids import AccountId
from tallystick.services.books.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.database.tables import id_suffix
from tallystick.services.iso.identity import LOOKUP_S, is_invalid_token
from tallystick.services.iso.payment.payment_lookup import describe_gap
from tallystick.services.personal_data.person_keys import batched
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied
from tallystick.wallet.reads.bank_accounts import fetch_funded_accounts


class _Survey(NamedTuple):
    """The ledger at the gateway's first lookup."""

    height: int
    accounts: set[AccountId] | None
    """The bank's other funded accounts, or None if they cannot be listed."""


class OtherAccounts:
    """Finds candidates for the duplicate check, which then asks the validators about them."""

    def __init__(self, wallet: Wallet, books: Books, bank: int) -> None:
        self._wallet = wallet
        self._books = books
        self._bank = bank
        self._survey: _Survey | None = None

    async def find_possible_payers(self, ids: Sequence[bytes]) -> set[AccountId]:
        """Return the accounts that may have used one of these ids, in any attempt.

        Raises:
            OperationalError, Refused, WalletError: They cannot be determined now.
        """
        survey = self._survey = self._survey or await self._survey_accounts()
        if survey.accounts == set():
            return set()
        return await self._books.run_query(self._select_payers, survey, ids)

    async def _survey_accounts(self) -> _Survey:
        wallet = self._wallet
        try:
            accounts = await fetch_funded_accounts(wallet.reader, wallet.terms.chain, self._bank)
        except Denied as error:
            if is_invalid_token(error):
                raise
            return _Survey(0, None)  # A token without `read:own` must not stop payments.
        if not (height := await wallet.reader.height(LOOKUP_S)):
            raise OperationalError("Too few validators reported the ledger's height.")
        return _Survey(height, None if accounts is None else set(accounts) - {wallet.account})

    def _select_payers(
        self, snapshot: ReadSnapshot, survey: _Survey, ids: Sequence[bytes]
    ) -> set[AccountId]:
        is_behind = snapshot.as_of.height < survey.height
        if survey.accounts is not None and (is_behind or snapshot.gaps):
            return survey.accounts
        if is_behind or (survey.height and describe_gap(snapshot, self._bank)):
            raise OperationalError(
                "The duplicate check is waiting for the books service to index missing blocks."
            )
        payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
        # With the bank in the condition, the database could start from all of its accounts.
        query = select(accounts.account, accounts.participant).where(
            accounts.number == payments.payer
        )
        return {
            account
            for batch in batched(ids)
            for account, bank in snapshot.connection.execute(
                query.where(payments.id_end.in_(set(map(id_suffix, batch))))
            )
            if bank == self._bank
        }
