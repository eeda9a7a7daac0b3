"""Gathers the facts about all unfinished work from the store and the ledger, and signs nothing."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import date
from typing import Final, NamedTuple

from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.money import asset_decimals, format_amount
from tallystick.services.reserve import step_keys
from tallystick.services.reserve.config import ReserveConfig
from tallystick.services.reserve.decisions import (
    EntryFacts,
    Hold,
    Position,
    Redemption,
    Use,
    WithdrawalFacts,
    compute_position,
)
from tallystick.services.reserve.folders import find_rejected_file, read_inbox
from tallystick.services.reserve.ledger import Lookup, ReserveLedger, Supply, Withdrawal
from tallystick.services.reserve.reconciliation import Mismatch, reconcile_next_day
from tallystick.services.reserve.rtgs_calendar import find_payout_day
from tallystick.services.reserve.rtgs_messages import Entry
from tallystick.services.reserve.store import Closing, ReserveStore

OPEN_WITHDRAWALS_MAX: Final = 1_000
"""With this many active, further withdrawals wait in the issuer's account."""


class OpenEntry(NamedTuple):
    """An unfinished entry of the backing account."""

    entry: Entry
    facts: EntryFacts
    creditor: AccountId | None
    """The settlement account of the bank that the entry funds."""
    rejection: str


class OpenWithdrawal(NamedTuple):
    """An unfinished withdrawal."""

    withdrawal: Withdrawal
    facts: WithdrawalFacts
    keys: step_keys.WithdrawalKeys
    rtgs_account: str
    """The payer's registered account. It is looked up only before the redemption."""
    debit: Entry | None
    """The entry that the payout explains."""
    codes: list[str]
    rejection: str


class PayoutClaim(NamedTuple):
    """A process's right to send a payout, if the ledger accepts its nonce. It is never stored."""

    nonce: bytes
    rtgs_account: str


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of the reserve at one moment."""

    entries: list[OpenEntry]
    withdrawals: list[OpenWithdrawal]
    closing: Closing
    payout_day: date | None
    supply: Supply
    position: Position
    stray_minor: int
    """The part of the issuer's balance that no known withdrawal explains. It can be negative."""
    waiting_minor: int
    """The total of the postponed withdrawals, which `withdrawals` omits until their turn."""
    checked_ms: int
    """The certified time at which the blocks were read."""
    stop_reasons: list[str]
    """While there are any, nothing is issued, redeemed, paid out or published."""

    @property
    def is_full(self) -> bool:
        return len(self.withdrawals) >= OPEN_WITHDRAWALS_MAX


class Surveyor:
    """Takes one survey."""

    def __init__(
        self,
        config: ReserveConfig,
        store: ReserveStore,
        ledger: ReserveLedger,
        claims: Mapping[str, PayoutClaim],
        now_ms: int,
    ) -> None:
        self._config, self._store, self._ledger = config, store, ledger
        self._claims, self._now_ms = claims, now_ms
        self._settlement_accounts: dict[str, AccountId | None] = {}

    async def take_survey(self) -> Survey:
        """Read new messages and withdrawals, and then look up every unfinished step."""
        config, store = self._config, self._store
        blocks = await self._ledger.fetch_blocks()
        has_whole_history = await self._find_withdrawals()
        # Read before the lookups, so that a rival's redemption does not look like missing money.
        balance_minor = await self._ledger.fetch_balance_minor()
        stop_reasons = list(self._read_messages())
        # One snapshot, so that a reconciled day always comes with all of its debits.
        with store.transaction():
            closing, unlisted = store.read_closing(), store.list_unlisted_entries()
            open_entries = store.list_open_entries()
            store.update_blocks(blocks.references, knows_seizures=has_whole_history)
            holds = store.read_due_withdrawals()
            refunds_minor, held_minor = store.sum_postponed_withdrawals()
            reports = {row: self._read_reports(row) for row in holds}
        withdrawals = [
            await self._examine_withdrawal(row, holds[row], closing, *reports[row]) for row in holds
        ]
        payout_debits = {item.debit for item in withdrawals}
        unpaid_amounts = {item.facts.amount_minor for item in withdrawals if item.facts.is_unpaid}
        entries = [
            await self._examine_entry(entry, unpaid_amounts)
            for entry in open_entries
            if entry not in payout_debits
        ]
        supply = await self._ledger.fetch_supply()
        position = compute_position(
            closing.balance_minor + sum(entry.amount_minor for entry in unlisted),
            supply.asset.supply_minor,
            (item.facts for item in entries),
            (item.facts for item in withdrawals),
        )
        position = position._replace(unpaid_minor=position.unpaid_minor + refunds_minor)
        if unlisted and unlisted[0].day <= closing.day:
            entry = unlisted[0]
            stop_reasons.append(f"The camt.053 of {entry.day} lacks the entry {entry.reference!r}.")
        if not position.is_sound:
            stop_reasons.append(_describe_unsound_position(position, config.asset))
        stray_minor = balance_minor - held_minor - _sum_unredeemed_minor(withdrawals)
        if stray_minor < 0 and has_whole_history:  # an unread seizure could explain it
            stop_reasons.append("Money for withdrawals is missing from the issuer's account.")
        payout_day = find_payout_day(config, self._now_ms, closing.day)
        return Survey(
            entries,
            withdrawals,
            closing,
            payout_day,
            supply,
            position,
            stray_minor,
            refunds_minor + held_minor,
            blocks.time_ms,
            stop_reasons,
        )

    def _read_messages(self) -> Iterator[str]:
        """Store and reconcile new messages. Yield each reason why a debit might be unknown."""
        if not read_inbox(self._config, self._store):
            yield "The service is reading a backlog of messages."
        if path := find_rejected_file(self._config):
            yield f"{path} was rejected; see the log, and then correct or remove it."
        try:
            has_advanced = True
            while has_advanced:
                with self._store.transaction():
                    has_advanced = reconcile_next_day(self._store, self._config)
        except Mismatch as mismatch:
            yield str(mismatch)

    async def _find_withdrawals(self) -> bool:
        """Store new withdrawals and seizures, and return whether the history has no more."""
        with self._store.transaction():
            after, count = self._store.read_cursor(), self._store.count_active_withdrawals()
        while count < OPEN_WITHDRAWALS_MAX:
            page = await self._ledger.fetch_history_page(after)
            if page.cursor == after:
                return True
            with self._store.transaction():
                self._store.add_history_page(page, after)
            after, count = page.cursor, count + len(page.withdrawals)
        return False

    def _read_reports(self, withdrawal: Withdrawal) -> tuple[list[Entry], list[str]]:
        """Return the debits and the camt.025 codes that have the id of a withdrawal's payout."""
        payout_id = step_keys.derive_withdrawal_keys(self._config, withdrawal.position).payout_id
        return self._store.list_debits(payout_id), self._store.list_response_codes(payout_id)

    async def _examine_withdrawal(
        self,
        withdrawal: Withdrawal,
        hold: Hold,
        closing: Closing,
        debits: list[Entry],
        codes: list[str],
    ) -> OpenWithdrawal:
        keys = step_keys.derive_withdrawal_keys(self._config, withdrawal.position)
        redeemed, ending, rtgs_account = Lookup(), Lookup(), ""
        if not withdrawal.redemption_note:
            redeemed = await self._ledger.look_up(keys.redemption)
            withdrawal = record_redemption(self._store, withdrawal, redeemed)
        if withdrawal.redemption_note:
            ending = await self._ledger.look_up(keys.ending)
        elif redeemed.use is Use.MARKED:
            ending, hold = redeemed, Hold.SEIZED
        else:
            rtgs_account = await self._find_rtgs_account(withdrawal.payer)
        redemption, day, nonce = step_keys.parse_redemption_note(withdrawal.redemption_note)
        claim = self._claims.get(withdrawal.position)
        facts = WithdrawalFacts(
            withdrawal.amount_minor,
            redemption,
            ending.use,
            holds_nonce=claim is not None and claim.nonce == nonce,
            is_registered=bool(rtgs_account),
            is_rtgs_open=find_payout_day(self._config, self._now_ms, closing.day) is not None,
            is_debited=bool(debits),
            is_refused=bool(codes) and set(codes) <= set(self._config.final_codes),
            is_day_reconciled=self._config.first_day <= day <= closing.day,
            hold=hold if redemption is Redemption.NONE else Hold.NONE,
        )
        debit = None
        if redemption is Redemption.FOR_PAYOUT and ending.use is not Use.SETTLED:
            exact_debits = (entry for entry in debits if -entry.amount_minor == facts.amount_minor)
            debit = next(exact_debits, None)
        rejection = redeemed.rejection or ending.rejection
        return OpenWithdrawal(withdrawal, facts, keys, rtgs_account, debit, codes, rejection)

    async def _examine_entry(self, entry: Entry, unpaid_amounts: set[int]) -> OpenEntry:
        key = step_keys.derive_entry_key(self._config, entry.reference)
        lookup = await self._ledger.look_up(key)
        creditor = None
        for bank, rtgs_account in self._config.accounts.items():
            if rtgs_account == entry.funder:
                creditor = await self._fetch_settlement_account(bank)
        covers_payout = any(amount <= -entry.amount_minor for amount in unpaid_amounts)
        facts = EntryFacts(
            entry.amount_minor,
            lookup.use,
            is_funding=creditor is not None,
            may_be_payout=not entry.end_to_end_id and covers_payout,
        )
        return OpenEntry(entry, facts, creditor, lookup.rejection)

    async def _find_rtgs_account(self, payer: AccountId) -> str:
        for bank, rtgs_account in self._config.accounts.items():
            if await self._fetch_settlement_account(bank) == payer:
                return rtgs_account
        return ""

    async def _fetch_settlement_account(self, bank: str) -> AccountId | None:
        if bank not in self._settlement_accounts:
            self._settlement_accounts[bank] = await self._ledger.fetch_settlement_account(bank)
        return self._settlement_accounts[bank]


def record_redemption(store: ReserveStore, withdrawal: Withdrawal, lookup: Lookup) -> Withdrawal:
    """Remember a settled redemption, so that it is not repeated even if the ledger loses it."""
    if lookup.use is Use.SETTLED:
        withdrawal = withdrawal._replace(redemption_note=lookup.note)
        with store.transaction():
            store.mark_withdrawal_redeemed(withdrawal)
    return withdrawal


def format_money(amount_minor: int, asset: str) -> str:
    sign = "-" if amount_minor < 0 else ""
    return f"{sign}{format_amount(abs(amount_minor), asset_decimals(asset))} {asset}"


def _sum_unredeemed_minor(withdrawals: list[OpenWithdrawal]) -> int:
    unseized = (item.facts for item in withdrawals if item.facts.hold is not Hold.SEIZED)
    return sum(facts.amount_minor for facts in unseized if facts.redemption is Redemption.NONE)


def _describe_unsound_position(position: Position, asset: str) -> str:
    if position.unexplained_debits:
        return "The backing account has a debit that no payout explains."
    return f"The known backing is short by {format_money(-position.surplus_minor, asset)}."
