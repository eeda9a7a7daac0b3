"""Keeps a root account or the governor from switching off four eyes and then acting alone.

Both can reassign the role `limit-author`, and a root account can replace its holder's keys. The
ledger cannot refuse either, or a lost key would fix the limits permanently. It starts a notice
period instead, during which the account that made the change gains nothing from it.

The ledger compares accounts and keys. It cannot tell whether two keys belong to two people.
"""

from tallystick.contracts.attestations import is_endorsed
from tallystick.contracts.roles import bank_holder_of, holder_of, key_of_role, limit_author_of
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


def before_role_changes(working: WorkingSet, wish: Change | ChangePolicy, bank: int | None) -> None:
    """Start or end the notice period if a validated change assigns or vacates `limit-author`.

    With the author's endorsement, the change applies immediately. Otherwise the author must still
    endorse changes of limits for a full notice period.
    """
    if all(each.role != LIMIT_AUTHOR for each in wish.roles):
        return
    author = limit_author_of(working, bank)
    if author is None or is_endorsed(working, wish, author):
        working.delete(key_of_role(bank, OUTGOING_AUTHOR))
    else:
        _give_notice(working, wish, bank, author)


def after_key_replacement(working: WorkingSet, wish: ReplaceKeys, bank: int) -> None:
    """Start a notice period if the root account of `bank` has replaced a limit author's keys.

    The root account may know the new keys, so the author's endorsements do not count meanwhile. A
    new author whose predecessor is still required has to wait a full period again. From level 7,
    replacing the predecessor's keys does not extend the period.
    """
    if wish.account == wish.holder:
        return
    holders = holder_of(working, LIMIT_AUTHOR), bank_holder_of(working, bank, LIMIT_AUTHOR)
    for owner, holder in zip((None, bank), holders, strict=True):
        author = limit_author_of(working, owner)
        if author is None or wish.holder not in (author, holder):
            continue
        notice = decode_record(ROLE, working.record(key_of_role(owner, OUTGOING_AUTHOR)))
        if notice is not None and wish.holder != holder and working.level.independent_approvals:
            _give_notice(working, wish, owner, NO_ACCOUNT, notice.after_ms)
        else:
            _give_notice(working, wish, owner, NO_ACCOUNT if wish.holder == author else author)


def _give_notice(
    working: WorkingSet,
    wish: Change | ChangePolicy | ReplaceKeys,
    bank: int | None,
    author: bytes,
    until_ms: int | None = None,
) -> None:
    """Require `author` until `until_ms`, which defaults to the end of a full notice period."""
    until_ms = until_ms or working.time_ms + AUTHOR_NOTICE_MS
    record = RoleRecord(1, AccountId(author), until_ms, working.height, wish.account, wish.id)
    working.written[key_of_role(bank, OUTGOING_AUTHOR)] = ROLE.encode(record)
