"""Keeps a root account or the governor from switching off four eyes and then acting alone.

Both can reassign the role `limit-author`, and a root account can replace its holder's keys. The
ledger cannot refuse both, or a lost key would fix the limits permanently. It starts a notice
period instead, during which the account that made the change gains nothing from it. From level 7,
no bank other than the governor replaces the keys of the network's author (see `accounts`).

The ledger compares accounts and keys. It cannot tell whether two keys belong to two people.
"""

from msgspec.structs import replace

from tallystick.contracts.attestations import is_endorsed
from tallystick.contracts.key_origins import read_key_origin
from tallystick.contracts.roles import (
    get_bank_role_holder,
    get_limit_author,
    get_role_holder,
    is_governor,
    scoped_role_key,
)
from tallystick.contracts.state import WorkingSet, decode_record
from tallystick.network.proofs.governance_records import (
    AUTHOR_NOTICE_MS,
    LIMIT_AUTHOR,
    OUTGOING_AUTHOR,
    ROLE,
    RoleRecord,
)
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, ChangePolicy, ReplaceKeys


def update_notice_for_role_changes(
    working_set: WorkingSet, transaction: Change | ChangePolicy, bank: int | None
) -> None:
    """Start or end the notice period if a validated change assigns or vacates `limit-author`.

    With the author's endorsement, the change applies immediately. Otherwise the author must still
    endorse changes of limits for a full notice period. From level 9, that also applies if the new
    author's bank has recently replaced its keys, because the endorsement names only its account.
    """
    holder = next((role.holder for role in transaction.roles if role.role == LIMIT_AUTHOR), None)
    if holder is None:
        return
    author = get_limit_author(working_set, bank)
    if author is None or (
        is_endorsed(working_set, transaction, author) and not _has_new_keys(working_set, holder)
    ):
        working_set.delete(scoped_role_key(bank, OUTGOING_AUTHOR))
    else:
        _start_notice_period(working_set, transaction, bank, author)


def _has_new_keys(working_set: WorkingSet, holder: bytes) -> bool:
    if not working_set.level.separates_duties:
        return False
    replaced_ms = read_key_origin(working_set, holder).replaced_by_bank_ms
    return replaced_ms > 0 and working_set.time_ms < replaced_ms + AUTHOR_NOTICE_MS


def update_notice_for_new_keys(
    working_set: WorkingSet, transaction: ReplaceKeys, bank: int
) -> None:
    """Start a notice period if the root account of `bank` has replaced a limit author's keys.

    The root account may know the new keys, so the author's endorsements do not count meanwhile. A
    new author whose predecessor is still required has to wait a full period again. From level 7,
    replacing the predecessor's keys does not extend the period.
    """
    if transaction.account == transaction.holder:
        return
    role_holders = (
        get_role_holder(working_set, LIMIT_AUTHOR),
        get_bank_role_holder(working_set, bank, LIMIT_AUTHOR),
    )
    for scope, role_holder in zip((None, bank), role_holders, strict=True):
        author = get_limit_author(working_set, scope)
        if author is None or transaction.holder not in (author, role_holder):
            continue
        notice_key = scoped_role_key(scope, OUTGOING_AUTHOR)
        notice = decode_record(ROLE, working_set.record(notice_key))
        is_outgoing_author = transaction.holder != role_holder
        if notice is not None and is_outgoing_author and working_set.level.independent_approvals:
            vacated_notice = replace(notice, holder=NO_ACCOUNT)
            working_set.written_records[notice_key] = ROLE.encode(vacated_notice)
        else:
            outgoing_author = NO_ACCOUNT if transaction.holder == author else author
            _start_notice_period(working_set, transaction, scope, outgoing_author)


def has_taken_over_limit_author(working_set: WorkingSet, sender_id: bytes) -> bool:
    """Return whether the sender's bank has taken over the network's limit author.

    Before level 7, a bank could replace the keys of an author that it hosts and wait out the notice
    period. From level 7, that author does not count for the same bank's accounts until the governor
    assigns the role again.
    """
    if not working_set.level.independent_approvals:
        return False
    role = decode_record(ROLE, working_set.record(scoped_role_key(None, LIMIT_AUTHOR)))
    notice = decode_record(ROLE, working_set.record(scoped_role_key(None, OUTGOING_AUTHOR)))
    if role is None or notice is None or working_set.time_ms < notice.after_ms:
        return False
    if notice.account == role.account or is_governor(working_set, notice.account):
        return False
    accounts = (
        working_set.accounts[account_id] for account_id in (notice.account, role.holder, sender_id)
    )
    banks = {None if account is None else account.participant for account in accounts}
    return len(banks) == 1


def _start_notice_period(
    working_set: WorkingSet,
    transaction: Change | ChangePolicy | ReplaceKeys,
    bank: int | None,
    author: bytes,
) -> None:
    until_ms = working_set.time_ms + AUTHOR_NOTICE_MS
    record = RoleRecord(
        1, AccountId(author), until_ms, working_set.height, transaction.account, transaction.id
    )
    working_set.written_records[scoped_role_key(bank, OUTGOING_AUTHOR)] = ROLE.encode(record)
