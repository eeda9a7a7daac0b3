"""The reserve's access to the ledger, which is the record of everything that it has done.

Each step has a key, from which the ids of its attempts are derived. A rejection uses up an id, and
only its receipt opens the next one. A settled transaction or a marker ends the sequence, so a step
takes effect at most once, whatever any store remembers.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import ISSUER, ROLE
from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS, moved_amount
from tallystick.network.proofs.payment_details import decode_legs_by_side
from tallystick.network.proofs.payment_refs import is_marker
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.money import asset_decimals
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Payment,
    Redeem,
    Seize,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.reserve.decisions import Use
from tallystick.services.reserve.step_keys import derive_attempt_id
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.bank_changes import ASSET_RECORD, AssetRecord
from tallystick.wallet.core.outcomes import Outcome, Rejected, Settled
from tallystick.wallet.core.tx_builder import build_envelope
from tallystick.wallet.history.entries import parse_position
from tallystick.wallet.submission.used_ids import NoOutcome
from tallystick.wallet.verification.settlement_accounts import fetch_settlement_account

ATTEMPTS_MAX: Final = 2**16
"""Almost two years of rejections."""
STEP_VALID_FOR_MS: Final = 600_000
"""The longest validity of a step. Seize a withdrawal no sooner than this after its block."""
TIMEOUT_S: Final = 30.0
"""The time limit of one lookup or submission. The next pass repeats it."""
RETRY_MS: Final = 10_000
"""The pause after a rejection, which is multiplied by the number of rejections so far."""
RETRY_MS_MAX: Final = 900_000
REJECTIONS_CACHED_MAX: Final = 10_000
HISTORY_PAGE_MAX: Final = 200


class Lookup(NamedTuple):
    """The ledger's record of one step."""

    use: Use = Use.UNUSED
    note: bytes = b""
    """The `payload_root` of the transaction that ended the sequence."""
    receipt: Receipt | None = None
    attempt: int = 0
    """If the step is unused: the number of rejected attempts."""
    rejection: str = ""
    """The reason code of the last of them."""
    retry_ms: int = 0
    """The time before which no further attempt is made."""


class Withdrawal(NamedTuple):
    """A payment that settled in the issuer's account."""

    height: int
    block_index: int
    payer: AccountId
    amount_minor: int
    digest: bytes
    """The payment's digest, which is the reference of a block or a seizure of its amount."""
    redemption_note: bytes = b""
    """The `payload_root` of its `Redeem`, once that is known to have settled."""

    @property
    def position(self) -> str:
        return f"{self.height}-{self.block_index}"


class HistoryPage(NamedTuple):
    """A part of the history of the issuer's account."""

    withdrawals: list[Withdrawal]
    seized_references: list[bytes]
    cursor: str
    """The position at which the page ends."""


class Blocks(NamedTuple):
    """The references of the issuer's account's restrictions, at a certified time."""

    references: list[bytes]
    time_ms: int


class Supply(NamedTuple):
    """An asset's record, with the proofs that a reserve statement carries."""

    asset: AssetRecord
    asset_proof: ProvenRecord
    role_proof: ProvenRecord


class ReserveLedger:
    """Acts for the issuer's account. An unknown result is `WalletError` or `OperationalError`."""

    def __init__(self, wallet: Wallet, asset: str) -> None:
        self.account, self.genesis = wallet.account, wallet.network.genesis
        self._wallet, self._asset = wallet, asset
        self._rejections: BoundedCache[bytes, Lookup] = BoundedCache(limit=REJECTIONS_CACHED_MAX)

    async def fetch_level(self) -> int:
        """Return the network's protocol level."""
        return (await self._wallet.level()).level

    async def look_up(self, key: bytes) -> Lookup:
        """Return the record of a step in the ledger's whole history."""
        lookup = self._rejections.get(key, Lookup())
        while lookup.attempt < ATTEMPTS_MAX:
            id_ = derive_attempt_id(key, lookup.attempt)
            outcome = await self._wallet.used_ids.outcome_ever(self.account, id_, TIMEOUT_S)
            if isinstance(outcome, NoOutcome):
                if not outcome.ever:
                    raise OperationalError(
                        "no server can tell whether an id was ever used; check the token's scopes "
                        "and the books service"
                    )
                return lookup
            lookup = self._record_outcome(key, lookup.attempt, outcome)
            if lookup.use is not Use.UNUSED:
                return lookup
        raise OperationalError(f"the ledger has rejected one step {ATTEMPTS_MAX} times")

    async def issue(
        self, key: bytes, note: bytes, creditor: AccountId, amount_minor: int
    ) -> Lookup:
        build = partial(Issue, creditor=creditor, asset=self._asset, amount_minor=amount_minor)
        return await self._submit(key, note, build)

    async def redeem(
        self, key: bytes, note: bytes, withdrawal: Withdrawal, checked_ms: int
    ) -> Lookup:
        """Redeem a withdrawal that was free at the certified time `checked_ms`, unless it is
        blocked now.

        The deadline counts from that time. Whatever this host's clock shows, nothing is redeemed
        later than `STEP_VALID_FOR_MS` after its amount was blocked.
        """
        if withdrawal.digest in (await self.fetch_blocks()).references:
            return Lookup()
        build = partial(Redeem, asset=self._asset, amount_minor=withdrawal.amount_minor)
        return await self._submit(key, note, build, checked_ms)

    async def mark(self, key: bytes, note: bytes) -> Lookup:
        build = partial(Transfer, creditor=self.account, asset=self._asset, amount_minor=1)
        return await self._submit(key, note, build)

    async def _submit(
        self, key: bytes, note: bytes, build: Callable[..., Transaction], checked_ms: int = 0
    ) -> Lookup:
        """Make a step's next attempt if it is due, and return the record, which may be a rival's.

        The deadline counts from before the lookup. However long this process is suspended, the
        ledger still reserves any id that was used since, or the transaction has expired.
        """
        terms, now_ms = self._wallet.terms, checked_ms or self._wallet.now_ms()
        lookup = await self.look_up(key)
        id_ = derive_attempt_id(key, lookup.attempt)
        valid_for_ms = min(STEP_VALID_FOR_MS, terms.max_validity_ms // 2)
        envelope = build_envelope(
            terms, self.account, id_, now_ms, valid_for_ms, note.ljust(32, b"\0")
        )
        transaction = build(*envelope)
        is_due = now_ms >= lookup.retry_ms or is_marker(transaction)
        if lookup.use is not Use.UNUSED or not is_due:
            return lookup
        outcome = await self._wallet.send_once(transaction, TIMEOUT_S)
        return self._record_outcome(key, lookup.attempt, outcome)

    def _record_outcome(self, key: bytes, attempt: int, outcome: Outcome) -> Lookup:
        if isinstance(outcome, Settled):
            note = decode(outcome.receipt.transaction).payload_root
            return Lookup(Use.SETTLED, note, outcome.receipt)
        if not isinstance(outcome, Rejected) or outcome.reason in ID_NOT_CONSUMED_REASONS:
            raise OperationalError(f"a transaction did not get its id: {outcome}")
        transaction = decode(outcome.receipt.transaction)
        if is_marker(transaction):
            return Lookup(Use.MARKED, transaction.payload_root, outcome.receipt)
        pause_ms = min(RETRY_MS * (attempt + 1), RETRY_MS_MAX)
        retry_ms = outcome.receipt.block.header.time_ms + pause_ms
        lookup = Lookup(attempt=attempt + 1, rejection=outcome.reason.code, retry_ms=retry_ms)
        return self._rejections.put(key, lookup)

    async def fetch_supply(self) -> Supply:
        """Return the supply as of every outcome seen so far, and check the account's role."""
        height = self._wallet.checker.height
        asset_proof = await self._wallet.state_record(f"asset/{self._asset}")
        if asset_proof.block.header.height < height:
            raise OperationalError(f"no node has proven the supply after block {height}")
        asset = ASSET_RECORD.decode(asset_proof.value) if asset_proof.value else None
        if asset is None or asset.exponent != asset_decimals(self._asset):
            raise OperationalError(f"the network has no {self._asset} with ISO 4217's decimals")
        role_proof = await self._wallet.state_record(f"bank-role/{asset.issuer}/{ISSUER}")
        if role_proof.value is None or ROLE.decode(role_proof.value).holder != self.account:
            raise OperationalError(
                f"account {self.account.hex()} does not have the issuer role for {self._asset}; "
                "give the role back to it, because another account would issue every credit again"
            )
        return Supply(asset, asset_proof, role_proof)

    async def fetch_balance_minor(self) -> int:
        return (await self._wallet.balance()).minor.get(self._asset, 0)

    async def fetch_settlement_account(self, bank_name: str) -> AccountId | None:
        """Return a bank's current settlement account, or None if the network has no such bank."""
        wallet = self._wallet
        bank = await wallet.find_bank(bank_name)
        if bank is None:
            return None
        return await fetch_settlement_account(wallet.endpoints, wallet.checker, bank.id, TIMEOUT_S)

    async def fetch_blocks(self) -> Blocks:
        """Return the account's current restrictions.

        A seizure also ends a block, so this waits until the history has every earlier seizure.
        """
        controls = await self._wallet.controls(self.account)
        await self._wallet.books.catch_up(self.account, controls.height)
        references = [restriction.reference for restriction in controls.restrictions]
        return Blocks(references, controls.proof.account.block.header.time_ms)

    async def fetch_history_page(self, after: str) -> HistoryPage:
        """Return the next withdrawals and seizures.

        The books service only locates them. Every value comes from a verified receipt.
        """
        entries = await self._wallet.history(
            limit=HISTORY_PAGE_MAX,
            newest_first=False,
            after=after,
            asset=self._asset,
            status="settled",
            receipts=True,
        )
        withdrawals, start = {}, parse_position(after)
        seized_references: list[bytes] = []
        for entry in entries:
            if entry.receipt is None:
                raise OperationalError(f"cannot verify the payment at {entry.place}; upgrade")
            withdrawal = self._read_withdrawal(entry.receipt)
            if (withdrawal.height, withdrawal.block_index) <= start:  # it may be a manual one
                raise OperationalError(f"the books service returned the old payment {entry.place}")
            if entry.received and withdrawal.amount_minor:
                withdrawals[withdrawal.position] = withdrawal
            transaction = decode(entry.receipt.transaction)
            is_debit = entry.status == "settled" and entry.side == "payer"
            if isinstance(transaction, Seize) and is_debit:
                seized_references.append(transaction.reference)
            after = withdrawal.position
        return HistoryPage(list(withdrawals.values()), seized_references, after)

    def _read_withdrawal(self, receipt: Receipt) -> Withdrawal:
        """Return what a transaction's sender paid in. Seized or issued money counts as nothing."""
        transaction, outcome = decode(receipt.transaction), receipt.outcome
        amount_minor = 0
        if isinstance(transaction, Transfer | Payment | Instruction):
            legs, _ = decode_legs_by_side(receipt.transaction, {}, moved_amount(outcome))
            route = transaction.account, self.account, self._asset
            amount_minor = sum(
                leg.amount_minor for leg in legs if (leg.payer, leg.payee, leg.asset) == route
            )
        return Withdrawal(
            outcome.height, outcome.index, transaction.account, amount_minor, outcome.digest
        )
