"""`WalletBase`, the root of `Wallet`'s mixins.

Each mixin derives from the one mixin whose methods it calls, and overrides none of them. The few
calls in the other direction are declared here as abstract methods.
"""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import TypeAlias, TypeVar

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.proofs.governance_records import ASSETS
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Bank, Banks
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_valid_code
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.argument_checks import consume_new_id, convert_refusals
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.core.authorization import Authorization
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import FinalOutcome, Outcome, Proven, ReceiptOutcome, Reference
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import (
    Archived,
    BadFile,
    Closed,
    NotFound,
    NotSent,
    Unreachable,
    WalletError,
)
from tallystick.wallet.history.client import BooksClient
from tallystick.wallet.reads.bank_lookup import BankLookup
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.submission.bulk import BulkWait
from tallystick.wallet.submission.idempotency import IdempotencyCheck
from tallystick.wallet.submission.level_guard import LevelGuard
from tallystick.wallet.submission.merged_requests import SubmissionMerger
from tallystick.wallet.submission.used_ids import UsedIds
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.verification.payee_credentials import Badges
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")
Authorized: TypeAlias = Authorization | PaymentRequest | Outcome | Reference | str
"""Identifies an authorization: the `Authorization`, the payment request that it answers, the text
of either, or the payer's outcome or `Reference`.
"""


class WalletBase:
    """The state that `Wallet.__init__` sets, and the steps that several mixins share."""

    network: NetworkFile
    endpoints: Endpoints
    reader: Reader
    books: BooksClient
    own_account: AccountId | None
    signer: Signer | None
    terms: Terms
    now_ms: Callable[[], int]
    checker: Checker
    digester: Digester
    badges: Badges
    _bank_lookup: BankLookup
    used_ids: UsedIds
    _idempotency_check: IdempotencyCheck
    _level_guard: LevelGuard
    _merger: SubmissionMerger
    _recent_requests: BoundedCache[bytes, PaymentRequest]
    """The requests of recent payments, by payment id. An approval shows one, and ends with it."""
    prepares_approvals = False
    """Whether a transaction that needs more signatures is listed for approval instead of being
    sent. The method that signed it then raises `ApprovalPending`.
    """
    _account_search_note = " (a bank's key in the genesis file)"
    """Where the wallet looked for the signer's key, or why it could not."""
    _account_search_outage: Unreachable | None = None
    """The error of the last search for the signer's key, if too few nodes responded."""

    @property
    def account(self) -> AccountId:
        """The account that this wallet pays from.

        Raises:
            BadFile: No account was given, and the signer's key is not a participant's root key.
            Unreachable: No account was given, and the nodes did not respond to the account lookup.
        """
        if self.own_account is None:
            if self._account_search_outage is not None:
                raise self._account_search_outage
            raise BadFile(
                "cannot tell which account to use: no account was given, and the signer's key "
                f"is not a participant's root key{self._account_search_note}",
                hint="Specify the key's account with --account (40 hex digits).",
            )
        return self.own_account

    @property
    def banks(self) -> Banks:
        """The banks that the wallet knows so far. `learn_banks` adds those admitted since."""
        return self.checker.banks

    def _find_root_bank(self) -> Bank | None:
        """Return the known bank whose root account the wallet pays from, or None."""
        return next(
            (bank for bank in self.banks if self.terms.root_account(bank.id) == self.own_account),
            None,
        )

    def _check_open(self) -> None:
        if self.endpoints.closed:
            raise Closed("the wallet is closed; nothing was sent")

    def _reference_time_ms(self) -> int:
        """Return the time from which transaction deadlines are computed: the local clock or the
        latest verified block's timestamp, whichever is later.
        """
        return max(self.now_ms(), self.checker.time_ms)

    async def _fetch_record_value(self, name: str, codec: Codec[T]) -> T | None:
        """Return the decoded value of a proven state record, or None if it does not exist."""
        record = await self._fetch_record(name)
        return None if record.value is None else codec.decode(record.value)

    async def learn_assets(self) -> None:
        """Fetch the assets that were added since genesis, so that the wallet can use them.

        Raises:
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        assets_record = await self._fetch_record_value("assets", ASSETS)
        if assets_record is not None:
            self.terms = self.terms.with_assets(assets_record.codes)

    async def _ensure_asset_known(self, asset: str) -> None:
        """Refresh the asset list if `asset` is unknown.

        If the refresh fails, assume that the asset exists. The nodes and the ledger reject it
        otherwise.
        """
        if asset in self.terms.exponents:
            return
        is_well_formed = is_valid_code(asset) and 3 <= len(asset) <= bounds.ASSET_CODE_LENGTH_MAX
        if not is_well_formed:
            return
        try:
            await self.learn_assets()
        except WalletError:
            self.terms = self.terms.with_assets([asset])

    async def _require_asset(self, asset: str) -> None:
        """Raise `NotSent` for an unknown asset, whose record would look like an empty one."""
        await self._ensure_asset_known(asset)
        with convert_refusals():
            self.terms.known_asset(asset)

    async def _fetch_latest_outcome(self, reference: Reference) -> ReceiptOutcome:
        """Return the latest verified outcome of an instruction.

        An instruction can be pending for longer than the nodes keep its block. Its receipt then
        comes from the books service.
        """
        account = reference.account
        payment_id = reference.id
        digest = reference.digest or None
        try:
            outcome = await self.reader.resolve(account, payment_id, digest)
            if isinstance(outcome, Proven):
                return outcome
        except Archived:
            if not self.books.known:
                raise
        indexed_outcome = (
            await self.books.outcome(account, payment_id, 0) if self.books.known else None
        )
        if indexed_outcome is None or digest not in (None, indexed_outcome.reference.digest):
            raise NotFound("No server has a receipt for this payment.")
        return indexed_outcome

    async def _fetch_outcome_after_deadline(
        self, draft: Transaction, error_message: str, timeout_s: float | None
    ) -> Outcome:
        """Return the earlier outcome of a payment whose deadline has passed, and send nothing.

        A caller who was only told that the deadline is invalid would pay again. Raises `NotSent`
        with the message `error_message` if this payment was never made.
        """
        self.used_ids.expire_cached_height()
        if consume_new_id(draft.id):  # a newly generated id has no earlier outcome
            raise NotSent(RejectReason.BAD_FIELD, error_message)
        try:
            earlier_outcome = await self._idempotency_check.check_before_signing(draft, timeout_s)
        except Held as held:
            return held.outcome
        if earlier_outcome is None:
            raise NotSent(RejectReason.BAD_FIELD, error_message)
        return earlier_outcome

    @abstractmethod
    async def _fetch_record(self, name: str) -> ProvenRecord:
        """Implemented by `QueriesMixin`."""

    @abstractmethod
    async def submit_many(
        self,
        transactions: Sequence[Signed | Transaction],
        *,
        sent_before: frozenset[int] = frozenset(),
        timeout_s: float | None = None,
        wait: BulkWait = "final",
    ) -> list[FinalOutcome | WalletError]: ...

    @abstractmethod
    async def _redirect_to_approval(
        self, signed: Signed, timeout_s: float | None, *, was_refused: bool = False
    ) -> Outcome | None: ...
