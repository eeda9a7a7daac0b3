"""Lets a payment above the gateway's signing limits wait for a second person.

The gateway signs the payment and stores it as an approval of the books service, with the message to
which it commits. Approvers add their signatures there. Only the gateway submits the result, so it
is screened and checked after the approval like any other payment.

A decline, recall or expiry ends nothing by itself, because a restored store may have forgotten it.
The processor first uses up the payment's id with a marker, and only then calls `close`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from secrets import token_bytes
from typing import Final, NamedTuple

from msgspec import structs
from sqlalchemy import Connection, func, select

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.message_commitment import SALT_BYTES
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.services.database.queries.approvals import ApprovalState
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.store.approval_events import (
    EventType,
    NewEvent,
    append_events,
)
from tallystick.services.database.store.approvals import (
    GATEWAY_AUTHOR,
    CommittedMessage,
    Step,
    StepAction,
    StoredApproval,
    load_approvals,
    load_approvals_by_id,
    record_last_steps,
    save_approvals,
)
from tallystick.services.database.tables.user_data import APPROVALS
from tallystick.services.iso.interbank.envelope import AnnouncedPayment
from tallystick.services.iso.messages.payment_status import (
    APPROVAL_DECLINED,
    APPROVAL_EXPIRED,
    AWAITS_APPROVAL,
    RECALLED,
    SETTLED,
    Verdict,
)
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.iso.store.stored_messages import split_subject_ids
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approval_terms import BATCH_MAX, approval_validity_ms
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import WalletError

LIMITS_CACHE_MS: Final = 15_000
"""How long signing limits are assumed unchanged. The ledger refuses a payment that exceeds them."""
RECALL_REASON: Final = "Recalled by the payment hub."

_BATCH: Final = Tag(b"tallystick/iso/approval-batch")
_ENDINGS: Final = {
    APPROVAL_DECLINED.reason: ApprovalState.DECLINED,
    RECALLED.reason: ApprovalState.DECLINED,
    APPROVAL_EXPIRED.reason: ApprovalState.EXPIRED,
}


class _Limits(NamedTuple):
    """What one key may pay alone, in minor units by asset."""

    read_ms: int
    has_one_key: bool
    per_payment: Mapping[str, int]
    remaining: Mapping[str, int]


class PaymentApprovals:
    """Requests, reads and closes the approvals of the gateway's payments."""

    def __init__(self, wallet: Wallet, database: Database, vault: Vault, bank: int) -> None:
        self.validity_ms = approval_validity_ms(wallet.terms.max_validity_ms)
        self._wallet = wallet
        self._database = database
        self._vault = vault
        self._bank = bank
        self._limits: _Limits | None = None

    async def load(self, ids: Collection[bytes]) -> dict[bytes, StoredApproval]:
        """Return the current approval of each of these payments that has one."""
        account = self._wallet.account
        approvals = await self._database.read(load_approvals_by_id, self._vault, account, ids)
        return {
            approval.transaction.id: approval
            for approval in approvals
            if approval.message and approval.steps[-1].action is not StepAction.OUTDATED
        }

    async def select_large(self, amounts: Mapping[int, Amount]) -> set[int]:
        """Return the keys of the amounts that need approval, if they are paid in this order.

        If the limits cannot be read, none is selected, and the ledger refuses those that are large.
        """
        if not amounts:
            return set()
        cached = self._limits
        is_recent = cached and self._wallet.now_ms() - cached.read_ms < LIMITS_CACHE_MS
        if cached and is_recent and not _select_above_limits(amounts, cached):
            return set()
        try:
            self._limits = limits = await self._fetch_limits()
        except WalletError:
            return set()
        return _select_above_limits(amounts, limits)

    def forget_limits(self) -> None:
        """Read the signing limits again for the next payment."""
        self._limits = None

    async def _fetch_limits(self) -> _Limits:
        wallet, read_ms = self._wallet, self._wallet.now_ms()
        has_one_key = (await wallet.balance()).threshold == 1
        per_payment, remaining = {}, {}
        for limit in () if has_one_key else await wallet.signing_limits():
            decimals = wallet.terms.decimals(limit.asset)
            per_payment[limit.asset] = int(limit.per_payment.scaleb(decimals))
            remaining[limit.asset] = int(limit.remaining.scaleb(decimals))
        return _Limits(read_ms, has_one_key, per_payment, remaining)

    async def read_sent_messages(
        self, bank: int, ids: Iterable[bytes]
    ) -> dict[bytes, AnnouncedPayment]:
        """Return the messages that a bank has acknowledged for these payments, with their salts."""
        keys = [Key(Side.SENT, bank, id_) for id_ in ids]
        rows = list((await self._database.read(interbank_store.fetch_rows, keys)).values())
        messages = await asyncio.to_thread(interbank_store.decrypt_messages, self._vault, rows)
        return {sent.payment: sent for sent in messages if isinstance(sent, AnnouncedPayment)}

    async def request(self, requests: Sequence[tuple[Signed, CommittedMessage]]) -> None:
        """List payments that have the gateway's signature for approval.

        A payment is skipped if it has been erased, signed or listed in the meantime.
        """
        try:
            balance = await self._wallet.balance()
        except WalletError as error:
            raise OperationalError(f"cannot read the account's keys: {error.message}") from None
        keys, now_ms = tuple(sorted(balance.keys)), self._wallet.now_ms()
        drafts = []
        for signed, message in requests:
            transaction = decode(signed.raw)
            (witness,) = transaction.witnesses
            if witness.key not in keys or balance.threshold == 1:
                raise OperationalError("the account's keys have changed; check the gateway's key")
            step = Step(StepAction.PREPARED, GATEWAY_AUTHOR, now_ms, witness.key, witness.signature)
            raw = encode(structs.replace(transaction, witnesses=()))
            terms = signed.reference.digest, self._bank, raw, keys, balance.threshold
            drafts.append(StoredApproval(*terms, (step,), message=message))
        await self._database.write_durably(self._store_requests, drafts)

    def _store_requests(self, connection: Connection, drafts: Sequence[StoredApproval]) -> None:
        lock_access_log_head(connection, self._bank)
        drafts_by_id = {draft.transaction.id: draft for draft in drafts}
        files = message_store.lock_unsigned_messages(connection, drafts_by_id)
        for stored in load_approvals_by_id(connection, self._vault, self._wallet.account, files):
            if stored.message and stored.steps[-1].action is not StepAction.OUTDATED:
                drafts_by_id.pop(stored.transaction.id, None)
        by_file: dict[int, list[StoredApproval]] = defaultdict(list)
        for id_, draft in drafts_by_id.items():
            if id_ in files:
                by_file[files[id_]].append(draft)
        for file, payments in by_file.items():
            batch = _choose_batch(connection, file, len(payments))
            batched_payments = [structs.replace(payment, batch=batch) for payment in payments]
            record_last_steps(connection, self._vault, batched_payments)

    async def withdraw(self, id_: bytes) -> None:
        """Keep a recalled payment from being approved or submitted while its marker is pending."""
        if (approval := (await self.load([id_])).get(id_)) is not None:
            await self._database.write_durably(self._store_withdrawal, approval)

    def _store_withdrawal(self, connection: Connection, approval: StoredApproval) -> None:
        lock_access_log_head(connection, self._bank)
        if message_store.lock_unsigned_messages(connection, [approval.transaction.id]):
            self._append_step(connection, approval.digest, StepAction.DECLINED, RECALL_REASON)

    async def mark_outdated(self, digest: bytes) -> None:
        """Close an approval that cannot be used, so that the payment gets a new one."""
        await self._database.write_durably(self._append_step, digest, StepAction.OUTDATED)

    def _append_step(
        self, connection: Connection, digest: bytes, action: StepAction, reason: str = ""
    ) -> None:
        lock_access_log_head(connection, self._bank)
        step = Step(action, GATEWAY_AUTHOR, self._wallet.now_ms(), reason=reason)
        for approval in load_approvals(connection, self._vault, [digest]):
            if not (approval.is_closed or approval.ending):
                record_last_steps(connection, self._vault, [approval.with_step(step)])

    async def close(self, verdicts: Mapping[bytes, Verdict]) -> None:
        """Record the final status of each approval's payment, given by the approval's digest."""
        if verdicts:
            await self._database.write_durably(self._store_endings, verdicts)

    def _store_endings(self, connection: Connection, verdicts: Mapping[bytes, Verdict]) -> None:
        lock_access_log_head(connection, self._bank)
        ended = [
            structs.replace(approval, ending=_to_ending(verdicts[approval.digest]).value)
            for approval in load_approvals(connection, self._vault, verdicts)
            if not approval.ending
        ]
        save_approvals(connection, self._vault, ended)
        events = [
            NewEvent(approval.digest, EventType(approval.ending), approval.missing)
            for approval in ended
            if approval.ending in _ENDINGS.values()
        ]
        append_events(connection, events, self._wallet.now_ms())


def status_for_approval(approval: StoredApproval, now_ms: int) -> Verdict | None:
    """Return the status of a payment that is not on the ledger, or None if it may be submitted.

    A final status must be recorded with a marker before it is reported.
    """
    if approval.is_closed:
        return RECALLED if approval.steps[-1].author == GATEWAY_AUTHOR else APPROVAL_DECLINED
    if not approval.is_live(now_ms):
        return APPROVAL_EXPIRED
    return None if approval.is_complete else AWAITS_APPROVAL


def commit_to_message(
    row: message_store.MessageRow, message: Message, sent: AnnouncedPayment | None
) -> CommittedMessage:
    """Return the message that an approver signs for: the one that the payee's bank has, or else the
    bank's own with a new salt.
    """
    subjects = split_subject_ids(row.people)
    if sent is None:
        return CommittedMessage(message.canonical, token_bytes(SALT_BYTES), subjects)
    return CommittedMessage(sent.document, sent.salt, subjects)


def _select_above_limits(amounts: Mapping[int, Amount], limits: _Limits) -> set[int]:
    if limits.has_one_key:
        return set()
    remaining, large = dict(limits.remaining), set()
    for key, amount in amounts.items():
        asset = amount.currency
        if amount.minor > min(limits.per_payment.get(asset, 0), remaining.get(asset, 0)):
            large.add(key)
        else:
            remaining[asset] = remaining.get(asset, 0) - amount.minor
    return large


def _choose_batch(connection: Connection, file: int, size: int) -> bytes:
    """Return the first batch of a file that has room for `size` more approvals."""
    part = 0
    while True:
        batch = _BATCH.hash(file.to_bytes(8) + part.to_bytes(4))
        used = connection.scalar(select(func.count()).where(APPROVALS.c.batch == batch)) or 0
        if not used or used + size <= BATCH_MAX:
            return batch
        part += 1


def _to_ending(verdict: Verdict) -> ApprovalState:
    if verdict.status == SETTLED:
        return ApprovalState.SETTLED
    return _ENDINGS.get(verdict.reason, ApprovalState.REJECTED)
