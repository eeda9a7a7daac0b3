"""Tracks the ledger state that determines how the gateway signs a payment: whether its account is a
settlement account, and the currencies' calendars.

A stale value cannot cause a second payment, because every form of a payment has the same id. A
token that may submit but not read this state must not stop payments. No record leaves the gateway,
so on a confidential network f+1 signatures suffice.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.business_calendar import CALENDAR_RECORD, NO_CALENDAR, CalendarRecord
from tallystick.network.proofs.governance_records import ROLE, SETTLEMENT_ACCOUNT
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.services.iso.identity import is_invalid_token
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied, WalletError

REFRESH_S: Final = 15.0
"""The interval at which the state is read again."""


@dataclass(frozen=True, slots=True)
class Capabilities:
    """What the ledger allows the gateway's account to do."""

    may_queue: bool
    is_role_unknown: bool = False
    """The token may not read whether the account is a settlement account."""
    read_ms: int = 0


class NetworkRules:
    """Reads and caches the state. Methods raise `OperationalError` if the nodes cannot be read."""

    def __init__(self, wallet: Wallet, bank: int) -> None:
        self._wallet = wallet
        self._bank = bank
        self._capabilities: Capabilities | None = None
        self._calendars: dict[str, tuple[int, CalendarRecord | None]] = {}
        """Each asset's calendar, with the time at which it was requested."""

    async def run(self) -> None:
        """Refresh the state until cancelled, so that a slow node does not delay payments."""
        while True:
            with suppress(OperationalError):  # the worker and the monitor report an outage
                await self.refresh()
            await asyncio.sleep(REFRESH_S)

    async def get_capabilities(self) -> Capabilities:
        """Return the latest known capabilities, reading them first if there are none."""
        return self._capabilities or await self.refresh()

    async def get_signing_capabilities(self, now_ms: int) -> Capabilities:
        """Return the capabilities for a payment that is signed at `now_ms`.

        The account's role is read again if a new one would make the ledger reject a plain payment.
        """
        known = await self.get_capabilities()
        is_plain = not (known.may_queue or known.is_role_unknown)
        if is_plain and known.read_ms < now_ms:
            return await self.refresh()
        return known

    async def refresh(self) -> Capabilities:
        """Read the capabilities from the nodes, and drop the cached calendars."""
        read_ms = self._wallet.now_ms()
        try:
            may_queue = await self._is_settlement_account()
        except WalletError as error:
            raise OperationalError(f"cannot read the bank's roles: {error.message}") from None
        self._capabilities = Capabilities(bool(may_queue), may_queue is None, read_ms)
        self._calendars = {}
        return self._capabilities

    async def calendar(self, asset: str, *, since_ms: int = 0) -> CalendarRecord | None:
        """Return an asset's proven calendar, `NO_CALENDAR`, or None if the token may not read it.

        A cached calendar is used only if it was read at `since_ms` or later.
        """
        if asset in self._calendars and self._calendars[asset][0] >= since_ms:
            return self._calendars[asset][1]
        calendar = None
        read_ms = self._wallet.now_ms()
        try:
            value = (await self._wallet.reader.record(f"calendar/{asset}")).value
            calendar = NO_CALENDAR if value is None else CALENDAR_RECORD.decode(value)
        except WalletError as error:
            if not _is_out_of_scope(error):
                message = f"cannot read the {asset} calendar: {error.message}"
                raise OperationalError(message) from None
        self._calendars[asset] = read_ms, calendar
        return calendar

    async def _is_settlement_account(self) -> bool | None:
        """Return whether the account is a settlement account, or None if the token cannot tell."""
        wallet = self._wallet
        if wallet.account == wallet.terms.root_account(ParticipantId(self._bank)):
            return True
        try:
            return await self._read_role_holder() == wallet.account
        except Denied as error:
            if not _is_out_of_scope(error):
                raise
            return None

    async def fetch_settlement_account(self) -> AccountId | None:
        """Return the bank's settlement account, or None if it has none or the token cannot tell."""
        try:
            return await self._read_role_holder()
        except WalletError as error:
            if not _is_out_of_scope(error):
                raise OperationalError(f"cannot read the bank's roles: {error.message}") from None
            return None

    async def _read_role_holder(self) -> AccountId | None:
        record = await self._wallet.reader.record(f"bank-role/{self._bank}/{SETTLEMENT_ACCOUNT}")
        holder = None if record.value is None else ROLE.decode(record.value).holder
        return AccountId(holder) if holder else None


def _is_out_of_scope(error: WalletError) -> bool:
    return isinstance(error, Denied) and not is_invalid_token(error)
