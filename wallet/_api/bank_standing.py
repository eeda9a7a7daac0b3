"""`Wallet` methods that read the status of member banks from proven records."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from tallystick.network.proofs.bank_records import BankEntry, BankFlag, decode_recovery
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.wallet._api.queries import QueriesMixin
from tallystick.wallet.core.bank_changes import (
    BankDecline,
    BankStanding,
    find_bank_decline,
    list_bank_entries,
)
from tallystick.wallet.core.outcomes import Outcome, Rejected
from tallystick.wallet.errors import NotSent, WalletError

EXPLANATION_TIMEOUT_S: Final = 10.0
"""How long the search for the cause of a decline may delay the report of a final outcome."""


class BankStandingMixin(QueriesMixin):
    """The `Wallet` methods that report banks' status and pending root key recoveries."""

    _known_entries: tuple[int, tuple[BankEntry, ...]] = 0, ()
    """The banks as last read to explain a decline, and the height at which they were proven."""

    async def list_bank_standings(self) -> tuple[BankStanding, ...]:
        """Return every bank's status and the state of its root key recovery, verified by proofs.

        Returns:
            One entry per current or former bank, sorted by id.

        Raises:
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        return tuple([await self._fetch_standing(entry) for entry in await self._list_banks()])

    async def bank_standing(self, bank: str | int) -> BankStanding:
        """Return a bank's status and the state of its root key recovery, verified by proofs.

        Args:
            bank: The bank's name or id.

        Returns:
            The bank's standing.

        Raises:
            NotSent: The network has no such bank.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        entries = {entry.id: entry for entry in await self._list_banks()}
        banks = Banks.of(self.network.genesis, entries.values())
        match = banks.find(bank)
        if match is None:
            message = f"the network has no bank {str(bank)!r}; it has {banks.describe()}"
            raise NotSent(RejectReason.UNKNOWN_PARTICIPANT, message)
        return await self._fetch_standing(entries[match.id])

    async def explain_decline(self, outcome: Outcome) -> BankDecline | None:
        """Return the bank whose suspension or departure explains a DECLINED payment.

        A declined payment's receipt does not say why it was declined. To find the cause, this
        method checks the banks' current status, which is public.

        Args:
            outcome: The payment's outcome.

        Returns:
            The bank that caused the decline. The result is None if no bank's status caused the
            outcome, or if that status has since changed. The result is also None if the token
            cannot look up the account's bank, or if the nodes do not respond within a few seconds.

        Raises:
            Closed: The wallet is closed.
        """
        self._check_open()
        if isinstance(outcome, Rejected) and outcome.reason is RejectReason.DECLINED:
            with suppress(WalletError, TimeoutError):  # the outcome is final without its cause
                async with asyncio.timeout(EXPLANATION_TIMEOUT_S):
                    return await self._find_bank_causing_decline(outcome)
        return None

    async def _find_bank_causing_decline(self, outcome: Rejected) -> BankDecline | None:
        """Return the first bank, payers' before payees', whose status explains the decline."""
        height = outcome.receipt.outcome.height
        # The cache lets a batch of declined payments share one request.
        cached_height, entries = self._known_entries
        if cached_height < height:
            record = await self._fetch_record("banks")
            entries = list_bank_entries(self.network.genesis, record.value)
            self._known_entries = record.block.header.height, entries
        stopped_banks = [entry for entry in entries if entry.flags and entry.height <= height]
        if not stopped_banks:
            return None
        sides = [(leg.payer, True) for leg in outcome.legs]
        sides += [(leg.payee, False) for leg in outcome.legs]
        for account, is_payer in dict.fromkeys(sides):
            bank_id = await self._find_account_bank(account, entries) if account else None
            bank = next((entry for entry in stopped_banks if entry.id == bank_id), None)
            if bank is None:
                continue
            if decline := find_bank_decline(bank.name, bank.flags, is_payers_bank=is_payer):
                return decline
        return None

    async def _find_account_bank(self, account: bytes, entries: Iterable[BankEntry]) -> int | None:
        """Return the bank of a root account, or of an account that the token may read."""
        for entry in entries:
            if self.terms.root_account(ParticipantId(entry.id)) == account:
                return entry.id
        with suppress(WalletError):
            return (await self.balance(AccountId(account))).participant
        return None

    async def _list_banks(self) -> tuple[BankEntry, ...]:
        return list_bank_entries(self.network.genesis, (await self._fetch_record("banks")).value)

    async def _fetch_standing(self, entry: BankEntry) -> BankStanding:
        bank_id = ParticipantId(entry.id)
        recovery = decode_recovery((await self._fetch_record(f"recovery/{bank_id}")).value)
        time_ms = self.checker.time_ms
        endorser = recovery.get_endorser(time_ms)
        pending = recovery.get_pending_endorser(time_ms)
        next_endorser = NO_ACCOUNT if pending is None else pending.account
        return BankStanding(
            id=entry.id,
            name=entry.name,
            root_account=self.terms.root_account(bank_id),
            status=entry.status,
            is_leaving=bool(entry.flags & BankFlag.LEAVING),
            status_height=entry.height,
            admitted_height=entry.admitted_height,
            proposal=recovery.get_open_proposal(time_ms),
            has_objected=recovery.has_objected,
            endorser=None if endorser is None else AccountId(endorser.account),
            next_endorser=None if next_endorser == NO_ACCOUNT else AccountId(next_endorser),
            endorser_changes_ms=None if pending is None else pending.replaces_from_ms,
            recovered_ms=recovery.recovered_ms or None,
        )
