"""Selects the bank's other accounts that may have paid a UETR.

No marker names an account that the gateway left under an earlier release, or together with its
database (`former_accounts`). Whatever it paid there precedes the start of this process. Books that
reach that far name the accounts. Until they do, every account that has held funds is a candidate.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from sqlalchemy import or_, select

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.ids import AccountId
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.gaps import GAP_IDS, Gap
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.iso.identity import LOOKUP_S, is_invalid_token
from tallystick.services.iso.payment.payment_lookup import describe_gap
from tallystick.services.sql.batches import batched
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied, WalletError
from tallystick.wallet.reads.bank_accounts import fetch_funded_accounts

_BANK_TIER: Final = 3
_UETR_IDS: Final = (bytes(32), bytes(8) + b"\xff"), (b"pacs.004", b"pacs.00:")
"""The ranges of ids that are derived from UETRs."""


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
        self._started_ms = unix_ms()
        self._survey: _Survey | None = None
        self._gap_payers: dict[tuple[Gap, ...], set[AccountId]] = {}

    async def find_possible_payers(self, ids: Sequence[bytes]) -> set[AccountId]:
        """Return the accounts that may have used one of these ids, in any attempt.

        Raises:
            OperationalError, Refused, WalletError: They cannot be determined now.
        """
        survey = self._survey = self._survey or await self._survey_accounts()
        if survey.accounts == set():
            return set()
        return await self._books.run_query(self._select_payers, survey, ids)

    async def is_customer_payment(self, payer: AccountId, valid_until_ms: int) -> bool:
        """Return whether a customer's account provably signed a transaction after this gateway had
        started, so that no former gateway can have sent it.
        """
        if valid_until_ms > self._started_ms + self._wallet.terms.max_validity_ms:
            with suppress(WalletError):
                return (await self._wallet.reader.balance(payer)).tier < _BANK_TIER
        return False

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
        is_incomplete = snapshot.as_of.height < survey.height or describe_gap(snapshot, self._bank)
        has_lost_blocks = any(gap.is_accepted for gap in snapshot.gaps)
        if survey.accounts is not None and (is_incomplete or has_lost_blocks):
            return survey.accounts
        if is_incomplete and survey.height:
            raise OperationalError(
                "The duplicate check is waiting for the books service to index missing blocks."
            )
        payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
        # With the bank in the condition, the database could start from all of its accounts.
        query = select(accounts.account, accounts.participant).where(
            accounts.number == payments.payer
        )
        return self._list_gap_payers(snapshot) | {
            account
            for batch in batched(ids)
            for account, bank in snapshot.connection.execute(
                query.where(payments.id_end.in_(set(map(id_suffix, batch))))
            )
            if bank == self._bank
        }

    def _list_gap_payers(self, snapshot: ReadSnapshot) -> set[AccountId]:
        """Return the accounts that used any UETR in blocks that are stored but not indexed."""
        gaps = tuple(snapshot.gaps)
        if gaps and gaps not in self._gap_payers:
            accounts, uses = snapshot.tables.accounts.c, GAP_IDS.c
            own_uses = select(uses.id).where(uses.account == accounts.account)
            has_uetr = or_(*(own_uses.where(uses.id.between(*span)).exists() for span in _UETR_IDS))
            query = select(accounts.account).where(accounts.participant == self._bank, has_uetr)
            self._gap_payers[gaps] = set(snapshot.connection.scalars(query))
        return self._gap_payers.get(gaps, set())
