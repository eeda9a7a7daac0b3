"""Prepares, approves and declines approvals, for the API and the web pages alike.

The ledger counts keys. This module adds that each signature comes from a different signed-in user.
Every change commits together with its access log entry, under the lock on the bank's log, so an
approval and a decline cannot both succeed.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from aiohttp import web
from msgspec import structs
from sqlalchemy import Connection, func, select

from tallystick.network.card_numbers import refuse_card_numbers
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import plain
from tallystick.network.wire.transactions import SUITE_SECP256K1_EIP712, Transaction, Witness
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.books.database.officer import get_user_name
from tallystick.services.books.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.database.store.access_log import (
    Access,
    AccessAction,
    append_access_log_entry,
    lock_access_log_head,
)
from tallystick.services.books.database.store.approvals import (
    Step,
    StepAction,
    StoredApproval,
    decrypt_approvals,
    save_approval,
)
from tallystick.services.books.database.store.tables import APPROVALS
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.payments.approvals.queries import (
    ApprovalState,
    ApprovalView,
    build_view,
    get_approval,
    visibility_condition,
)
from tallystick.services.books.queries.name_lookup import (
    lookup_account_bank,
    require_readable_account,
)
from tallystick.services.personal_data.authors import pseudonymize_subject
from tallystick.wallet.core import approvals
from tallystick.wallet.core.approval_terms import Approvable
from tallystick.wallet.core.payee_credential import PayeeCredential
from tallystick.wallet.core.signed_transaction import build_reference
from tallystick.wallet.core.tx_builder import Terms, has_same_intent
from tallystick.wallet.errors import WalletError

OPEN_APPROVALS_MAX: Final = 1_000
"""Maximum number of one account's approvals that await signatures."""
STEPS_MAX: Final = 100
"""Length of a history beyond which the same transaction cannot be prepared again."""
REASON_MAX: Final = 500
"""Maximum length of the reason for a decline, in characters."""

_NOT_WAITING: Final = {
    ApprovalState.DECLINED: "This approval was declined.",
    ApprovalState.EXPIRED: "This approval has expired.",
    ApprovalState.OUTDATED: "The account's keys changed after this approval was prepared.",
    ApprovalState.SUPERSEDED: "Another transaction has already used this approval's ID.",
}
_ALREADY_APPROVED: Final = "This approval already has all its signatures."


class AccountKeys(NamedTuple):
    """An account's sorted public keys, and how many of them must sign."""

    keys: tuple[bytes, ...]
    threshold: int


class SigningRules(Protocol):
    """Reads from the nodes who must sign for an account. Its methods raise `WalletError` or
    `TimeoutError`.
    """

    async def account_keys(self, account: bytes, token: str) -> AccountKeys:
        """Return an account's current keys and threshold."""
        ...

    async def signatures_required(self, transaction: Transaction, token: str) -> int:
        """Return how many signatures the ledger now requires for a transaction."""
        ...


SIGNING_RULES: Final[web.AppKey[SigningRules]] = web.AppKey("signing_rules", SigningRules)


@dataclass(frozen=True, slots=True)
class ApprovalActions:
    """One user's actions on approvals. Each raises `Refused` with a message for that user."""

    books: Books
    rules: SigningRules | None
    viewer: Viewer
    token: str
    now_ms: int

    @property
    def digester(self) -> Digester:
        terms = Terms.of(self.books.genesis)
        return Digester(Domain(terms.chain, terms.genesis_hash))

    async def get(self, id_text: str) -> ApprovalView:
        """Return an approval by its id or a prefix of it."""
        return await self.books.run_query(get_approval, self.viewer, id_text, self.now_ms)

    async def prepare(
        self, transaction: Transaction, key: bytes, signature: bytes, payee_credential: str
    ) -> ApprovalView:
        """List a transaction for approval, with the preparer's signature.

        If the same operation is already listed under the same id, return that approval instead.
        """
        unsigned_tx = structs.replace(transaction, witnesses=())
        digest = self._validate_transaction(unsigned_tx)
        bank = await self.books.run_query(_require_own_account, self.viewer, unsigned_tx.account)
        account_keys = await self._fetch_keys(unsigned_tx.account)
        if account_keys.threshold == 1:
            raise Refused(
                RejectReason.BAD_FIELD, "This account needs only one signature. Send it directly."
            )
        draft = StoredApproval(
            digest=digest,
            bank=bank,
            raw=encode(unsigned_tx),
            keys=account_keys.keys,
            threshold=account_keys.threshold,
            steps=(),
            payee_credential=_normalize_credential(payee_credential),
        )
        step = await self._build_signing_step(StepAction.PREPARED, draft, key, signature)
        approval = await self.books.database.write_durably(self._store_new_approval, draft, step)
        return await self.books.run_query(build_view, self.viewer, approval, self.now_ms)

    async def approve(self, id_text: str, key: bytes, signature: bytes) -> ApprovalView:
        """Add a signature. Approving again, or after the last signature, changes nothing."""
        view = await self.get(id_text)
        if view.state in _NOT_WAITING:
            raise Refused(RejectReason.BAD_FIELD, _NOT_WAITING[view.state])
        step = await self._build_signing_step(StepAction.APPROVED, view.stored, key, signature)
        if view.state is not ApprovalState.WAITING:
            _require_different_approver(view.stored, step)
            return view
        current_keys = await self._fetch_keys(view.stored.transaction.account)
        if current_keys != (view.stored.keys, view.stored.threshold):
            outdated_step = Step(StepAction.OUTDATED, step.author, self.now_ms)
            await self._append_step(view.stored, outdated_step, _require_open)
            raise Refused(RejectReason.BAD_FIELD, _NOT_WAITING[ApprovalState.OUTDATED])
        return await self._append_step(view.stored, step, _is_new_signature)

    async def decline(self, id_text: str, reason: str) -> ApprovalView:
        """Close an approval that still lacks signatures. The preparer may also do so."""
        reason = plain(reason)
        if not reason or len(reason) > REASON_MAX or not reason.isprintable():
            raise Refused(
                RejectReason.BAD_FIELD, f"Give a reason of 1 to {REASON_MAX} printable characters."
            )
        refuse_card_numbers([reason], "a reason")
        view = await self.get(id_text)
        if view.state is ApprovalState.DECLINED:
            return view
        if view.state is not ApprovalState.WAITING:
            raise Refused(RejectReason.BAD_FIELD, _NOT_WAITING.get(view.state, _ALREADY_APPROVED))
        step = Step(StepAction.DECLINED, await self.get_pseudonym(), self.now_ms, reason=reason)
        return await self._append_step(view.stored, step, _require_open)

    async def get_pseudonym(self) -> str:
        """Return the user's pseudonym, as it appears in an approval's history."""
        name = get_user_name(self.viewer)
        return await asyncio.to_thread(pseudonymize_subject, self.books.keys, name)

    def _validate_transaction(self, transaction: Transaction) -> bytes:
        """Check that a transaction can be approved here, and return its digest."""
        if not isinstance(transaction, Approvable):
            raise Refused(
                RejectReason.BAD_FIELD, "This kind of transaction needs an approval file."
            )
        remaining_ms = transaction.valid_until_ms - self.now_ms
        if remaining_ms <= 0:
            raise Refused(RejectReason.BAD_FIELD, "The transaction has expired. Prepare it again.")
        if remaining_ms > self.books.genesis.parameters.max_validity_ms:
            raise Refused(
                RejectReason.BAD_FIELD, "The deadline is too far in the future. Check your clock."
            )
        try:
            return build_reference(transaction, self.digester).digest
        except Refused as error:
            raise Refused(RejectReason.BAD_FIELD, error.detail or error.reason.sentence) from None

    async def _fetch_keys(self, account: bytes) -> AccountKeys:
        if self.rules is None or not self.token:
            raise Refused(RejectReason.FORBIDDEN, "Signing requires a token with the scope submit.")
        try:
            return await self.rules.account_keys(account, self.token)
        except (WalletError, TimeoutError) as error:
            cause = str(error) or "The nodes did not respond in time."
            raise Refused(
                RejectReason.NOT_READY, f"The account's keys cannot be read right now. {cause}"
            ) from None

    async def _build_signing_step(
        self, action: StepAction, approval: StoredApproval, key: bytes, signature: bytes
    ) -> Step:
        """Verify a signature, and return the step that records it in its normalized form."""
        if key not in approval.keys:
            raise Refused(
                RejectReason.BAD_FIELD,
                "The signature is not from one of the account's keys, or is for other terms. Sign "
                "again with your own key for this account.",
            )
        empty_approval = approvals.create_approval(
            approval.transaction, self.digester, approval.keys, approval.threshold
        )
        try:
            ((_, normalized_signature),) = approvals.add_signature(
                empty_approval, key, signature
            ).signatures
        except Refused:
            raise Refused(
                RejectReason.BAD_FIELD, "The signature is invalid, or is for other terms."
            ) from None
        return Step(action, await self.get_pseudonym(), self.now_ms, key, normalized_signature)

    def _store_new_approval(
        self, connection: Connection, draft: StoredApproval, step: Step
    ) -> StoredApproval:
        """Store a new approval, or return the live one with the same id and intent."""
        lock_access_log_head(connection, draft.bank)
        transaction = draft.transaction
        columns = APPROVALS.c
        same_account = columns.account == transaction.account
        rows = connection.execute(
            select(APPROVALS).where(same_account, columns.id == transaction.id)
        )
        history: tuple[Step, ...] = ()
        for approval in decrypt_approvals(self.books.keys, rows):
            if approval.is_closed or approval.transaction.valid_until_ms <= self.now_ms:
                if approval.digest == draft.digest:
                    history = approval.steps
            elif has_same_intent(approval.transaction, transaction):
                return approval
            else:
                raise Refused(
                    RejectReason.BAD_FIELD,
                    f"Approval {approval.digest.hex()[:16]} has the same id or reference, but "
                    "other terms. Decline it first, or use another id or reference.",
                )
        open_query = select(func.count()).where(same_account, columns.open_until_ms > self.now_ms)
        if connection.execute(open_query).scalar_one() >= OPEN_APPROVALS_MAX:
            raise Refused(
                RejectReason.BAD_FIELD,
                f"This account already has {OPEN_APPROVALS_MAX:,} open approvals. Decline some.",
            )
        if len(history) >= STEPS_MAX:
            raise Refused(RejectReason.BAD_FIELD, "This transaction was declined too often.")
        return self._save_step(connection, structs.replace(draft, steps=history), step)

    async def _append_step(
        self,
        approval: StoredApproval,
        step: Step,
        is_needed: Callable[[StoredApproval, Step], bool],
    ) -> ApprovalView:
        """Append a step if `is_needed` accepts it for the approval as it is under the lock."""

        def append(connection: Connection) -> StoredApproval:
            lock_access_log_head(connection, approval.bank)
            query = select(APPROVALS).where(APPROVALS.c.digest == approval.digest)
            matches = decrypt_approvals(self.books.keys, connection.execute(query))
            if not matches:
                raise Refused(RejectReason.NOT_FOUND, "This approval has been erased.")
            locked_approval = matches[0]
            if (locked_approval.keys, locked_approval.threshold) != (
                approval.keys,
                approval.threshold,
            ):
                raise Refused(RejectReason.BAD_FIELD, "This approval has changed. Open it again.")
            if not is_needed(locked_approval, step):
                return locked_approval
            return self._save_step(connection, locked_approval, step)

        updated_approval = await self.books.database.write_durably(append)
        return await self.books.run_query(build_view, self.viewer, updated_approval, self.now_ms)

    def _save_step(
        self, connection: Connection, approval: StoredApproval, step: Step
    ) -> StoredApproval:
        changed = structs.replace(approval, steps=(*approval.steps, step))
        save_approval(connection, self.books.keys, changed)
        is_preparation = step.action is StepAction.PREPARED
        action = AccessAction.CHANGE if is_preparation else AccessAction.DECISION
        subject = f"approval {approval.digest.hex()} {step.action}"
        append_access_log_entry(
            connection,
            Access(approval.bank, step.time_ms, step.author, action, subject, approval.digest),
        )
        return changed


def build_signed_transaction(approval: StoredApproval) -> Transaction:
    """Return a complete approval's transaction with its signatures."""
    signatures = sorted((step.key, step.signature) for step in approval.signing_steps)
    witnesses = tuple(Witness(SUITE_SECP256K1_EIP712, *pair) for pair in signatures)
    return structs.replace(approval.transaction, witnesses=witnesses)


def _normalize_credential(text: str) -> str:
    try:
        return str(PayeeCredential.read(text)) if text else ""
    except Refused:
        raise Refused(RejectReason.BAD_FIELD, "The payee credential is malformed.") from None


def _require_own_account(snapshot: ReadSnapshot, viewer: Viewer, account: bytes) -> int:
    """Return the bank of an account for which the viewer may prepare approvals."""
    visibility_condition(viewer)
    require_readable_account(snapshot, viewer, account)
    return lookup_account_bank(snapshot, account) or 0


def _require_open(approval: StoredApproval, _: Step) -> bool:
    if approval.is_complete:
        raise Refused(RejectReason.BAD_FIELD, _ALREADY_APPROVED)
    if approval.is_closed:
        state = ApprovalState(approval.steps[-1].action.value)
        raise Refused(RejectReason.BAD_FIELD, _NOT_WAITING[state])
    return True


def _require_different_approver(approval: StoredApproval, step: Step) -> None:
    preparation = approval.signing_steps[0]
    if step.author == preparation.author or step.key == preparation.key:
        raise Refused(
            RejectReason.FORBIDDEN,
            "The preparer cannot approve. Another person must sign in and sign with their own key.",
        )


def _is_new_signature(approval: StoredApproval, step: Step) -> bool:
    """Return whether a step adds a missing signature. Raises `Refused` if it is not allowed."""
    _require_different_approver(approval, step)
    if approval.is_complete:
        return False
    _require_open(approval, step)
    for earlier_step in approval.signing_steps:
        if (earlier_step.author, earlier_step.key) == (step.author, step.key):
            return False
        if earlier_step.author == step.author or earlier_step.key == step.key:
            raise Refused(
                RejectReason.FORBIDDEN,
                "You or this key have already signed. Another person must sign with their own key.",
            )
    return True
