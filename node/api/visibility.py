"""Decides which accounts, receipts and state records a principal may read.

`read:own` covers the accounts of the principal's participant, and a token bound to accounts covers
those. Each may read the accounts' records, their outgoing payments, their settled incoming
payments, and the authorizations and deals to which they are a party.

Account ids are derived from public numbers, so responses may distinguish another bank's account
(403) from a nonexistent one (404). Payment ids can be guessed, so a response must never reveal
whether another bank's account has used an id.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from tallystick.common.errors import require_present
from tallystick.contracts.state import MEMBERS_KEY
from tallystick.network.proofs.audience import find_audience
from tallystick.network.proofs.bank_records import BANKS_KEY
from tallystick.network.proofs.business_calendar import CALENDAR
from tallystick.network.proofs.governance_records import ASSETS_KEY, RULES_KEY
from tallystick.network.proofs.incoming_findings import INCOMING_HEAD_KEY
from tallystick.network.proofs.pending_records import PENDING_RECORD, PendingRecord, PendingState
from tallystick.network.proofs.receipts import Receipt, Status, redact_for_customer
from tallystick.network.proofs.state_records import PER_ACCOUNT_PREFIXES, find_record_owner_bank
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Attest,
    Subject,
    Transaction,
    all_parties,
)
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api.ports import AccountView, Ledger
from tallystick.server.auth.tokens import Principal, Scope

_CUSTOMER_RECORDS: Final = (
    *PER_ACCOUNT_PREFIXES,
    RULES_KEY,
    ASSETS_KEY,
    BANKS_KEY,
    b"asset/",
    CALENDAR,
)
"""State key prefixes that a token bound to accounts may read. These records determine its balances,
limits and statement dates, and the banks that it can pay. The records of limit rows are excluded,
because they also contain the hidden rows.
"""

_STATES_AWAITING_PARTY: Final = (PendingState.CAPTURE, PendingState.COUNTERPARTY)


def restrict_block_access(voters: Iterable[MemberEntry], principal: Principal) -> Principal:
    """Let another bank follow the blocks only while its own validator receives them anyway."""
    if not principal.is_fallback or any(
        voter.participant == principal.participant for voter in voters
    ):
        return principal
    return replace(principal, scopes=principal.scopes - {Scope.READ_BLOCKS})


def allow_bank_grant(principal: Principal) -> Principal:
    """Let a hosted bank's customer read those of its token's accounts that are at that bank."""
    if not principal.has_bank_grant:
        return principal
    return replace(principal, scopes=principal.scopes | {Scope.READ_ACCOUNTS})


def is_bank_or_supervisor(principal: Principal, bank: int) -> bool:
    """Return whether the principal may read a bank's confidential data."""
    scopes = principal.scopes
    return Scope.READ_ALL in scopes or (Scope.READ_OWN in scopes and principal.participant == bank)


def check_bank_access(principal: Principal, bank: int) -> None:
    """Raise `Refused(FOREIGN_ACCOUNT)` unless the principal is that bank or a supervisor."""
    if not is_bank_or_supervisor(principal, bank):
        raise Refused(RejectReason.FOREIGN_ACCOUNT)


def check_account_access(
    principal: Principal, account: AccountId, record: AccountView | None
) -> None:
    """Raise `Refused(FOREIGN_ACCOUNT)` unless the principal has `read:all` or owns the account."""
    if Scope.READ_ALL not in principal.scopes and not _owns_account(principal, account, record):
        raise Refused(RejectReason.FOREIGN_ACCOUNT)


def check_existing_account_access(
    principal: Principal, account: AccountId, record: AccountView | None
) -> None:
    """Refuse a caller who may not read the account. Call this before reporting that one of its
    payments was not found.

    An unauthorized principal must get the same response for used and unused ids. A nonexistent
    account has no used ids to hide.
    """
    if record is not None:
        check_account_access(principal, account, record)


def check_record_access(reader: Ledger, principal: Principal, key: bytes) -> None:
    """Raise `Refused` unless the principal may read the named state record at `key`."""
    if Scope.READ_ALL in principal.scopes:
        return
    if Scope.OPERATE in principal.scopes and key == MEMBERS_KEY:
        return  # Readiness signatures are verified against the validator set.
    is_reader = not principal.scopes.isdisjoint((Scope.READ_OWN, Scope.READ_ACCOUNTS))
    if not is_reader or (principal.is_customer and not key.startswith(_CUSTOMER_RECORDS)):
        raise Refused(
            RejectReason.FORBIDDEN, "This record requires the scope read:own or read:all."
        )
    # It would show a payer's bank which blocks have findings.
    if key == INCOMING_HEAD_KEY and Scope.READ_BLOCKS not in principal.scopes:
        raise Refused(RejectReason.FORBIDDEN, "This record requires the scope read:all.")
    for prefix in PER_ACCOUNT_PREFIXES:
        if key.startswith(prefix):
            account_id = AccountId(key.removeprefix(prefix))
            check_account_access(principal, account_id, reader.account(account_id))
    # A payer who knew a bank's thresholds, such as that for dual approval, could stay below them.
    if (bank := find_record_owner_bank(key)) is not None:
        check_bank_access(principal, bank)


def check_pending_access(
    reader: Ledger, principal: Principal, payer: AccountId, value: bytes | None
) -> None:
    """Raise `Refused(FOREIGN_ACCOUNT)` unless the principal may read a pending record's `value`.

    The payer's side may always read it. Another party may read only an authorization or a deal
    that is still open, and cannot tell a hold for review from an unused id.
    """
    if Scope.READ_ALL in principal.scopes or _owns_any_account(reader, principal, (payer,)):
        return
    record = None if value is None else PENDING_RECORD.decode_trusted(value)
    if not is_awaiting_principal(reader, principal, record):
        raise Refused(RejectReason.FOREIGN_ACCOUNT)


def is_awaiting_principal(
    reader: Ledger, principal: Principal, record: PendingRecord | None
) -> bool:
    """Return whether `record` is an open authorization or deal that involves the principal."""
    if record is None or record.state not in _STATES_AWAITING_PARTY:
        return False
    return _owns_any_account(reader, principal, all_parties(TRANSACTION.decode(record.instruction)))


def check_receipt_access(
    reader: Ledger, principal: Principal, receipt: Receipt, is_sender: bool = False
) -> None:
    """Raise `Refused` unless the principal may read everything, or owns the account of a party
    that may see this outcome.
    """
    if Scope.READ_ALL in principal.scopes:
        return
    transaction = TRANSACTION.decode(receipt.transaction)
    if not _is_in_audience(reader, principal, transaction, receipt):
        raise Refused(RejectReason.FOREIGN_ACCOUNT)
    # An endorsement concerns the bank's own transaction, and its approver needs to see it.
    is_service_attestation = (
        isinstance(transaction, Attest) and transaction.subject != Subject.ENDORSEMENT
    )
    if is_service_attestation and not (is_sender or may_see_attestations(principal)):
        raise Refused(
            RejectReason.FORBIDDEN,
            "This token may not read this transaction, because it is a service's attestation "
            "that may concern another bank's payment. Use a token with the scope read:all, or "
            "a token that is bound to the attesting service's account.",
        )


def _is_in_audience(
    reader: Ledger, principal: Principal, transaction: Transaction, receipt: Receipt
) -> bool:
    """Return whether the principal may see an outcome. A customer must also be one of its parties,
    because a restriction, for example, goes to the holder's bank but not to the holder.
    """
    if _owns_any_account(reader, principal, (transaction.account,)):
        return True
    audience = find_audience(
        transaction,
        receipt.outcome,
        lambda account: require_present(reader.account(account), "no such account").participant,
    )
    if not principal.is_customer:
        return audience.is_public or _owns_any_account(reader, principal, audience.accounts)
    if receipt.outcome.status == Status.SETTLED and redact_for_customer(receipt) is None:
        return False
    parties = tuple(party for party in all_parties(transaction) if party in audience.accounts)
    return _owns_any_account(reader, principal, parties)


def may_see_attestations(principal: Principal) -> bool:
    """Return whether the caller may see attestations, such as fraud scores, among an account's
    transactions.

    This requires `read:all` or a token bound to accounts. It is not enough for the caller's bank to
    host the attesting service's account, or to have issued such a token.
    """
    is_bound = principal.is_customer and not principal.has_bank_grant
    return Scope.READ_ALL in principal.scopes or is_bound


def may_see_findings(reader: Ledger, principal: Principal, receipt: Receipt) -> bool:
    """Return whether the principal may see a receipt's AML findings. Only the payer's bank and the
    supervisor may, to avoid tipping off the payee.
    """
    return Scope.READ_ALL in principal.scopes or (
        not principal.is_customer
        and _owns_any_account(reader, principal, (receipt.outcome.account,))
    )


def _owns_any_account(reader: Ledger, principal: Principal, accounts: tuple[bytes, ...]) -> bool:
    return any(
        _owns_account(principal, account_id, reader.account(account_id))
        for account_id in map(AccountId, accounts)
    )


def _owns_account(principal: Principal, account: AccountId, record: AccountView | None) -> bool:
    """Return whether the account belongs to the caller. A customer owns the accounts listed in
    their access token, and a bank owns all accounts that it hosts.
    """
    is_hosted = record is not None and record.participant == principal.participant is not None
    if principal.is_customer:
        return account in principal.accounts and (is_hosted or not principal.has_bank_grant)
    return is_hosted
