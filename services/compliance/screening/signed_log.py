"""Stores each bank's screening log (`policy`), and the proposals that wait for signatures."""

import re
from collections.abc import Iterator
from contextlib import suppress
from copy import copy
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec
from sqlalchemy import ColumnElement, Connection, delete, insert, inspect, select

from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.keys import normalize_low_s
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.screening.policy import (
    Change,
    Entry,
    EntryReader,
    Policy,
    Release,
    Settings,
    get_subject,
    list_sentences,
)
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.screening import LOG, PROPOSALS
from tallystick.services.sql.changes import Topic, announce
from tallystick.wallet.core.screening_statements import compute_change_id

PAGE_SIZE: Final = 2_000
"""Number of entries that are read at a time."""
STATES_MAX: Final = 4
"""Number of states that are kept, for readers with older snapshots and for rollbacks."""
SETUP_REMEDY: Final = (
    "the operator must run `tallystick bank setup`, or without a bank.toml "
    "`tallystick fraud screening set-reviewers`"
)
NOT_STARTED: Final = (
    f"the bank has no signed screening log, so no hit can be cleared; {SETUP_REMEDY}"
)
_VERIFIED: Final[dict[int, tuple[Policy, ...]]] = {}
"""Each bank's latest valid states. One is reused only while the stored log has its last hash."""
_IS_BATCH: Final = PROPOSALS.c.subject.startswith("batch ")


class SignatureRequired(Refused):
    """A decision was valid, but came without a signature on `statement`."""

    def __init__(self, statement: str) -> None:
        super().__init__(RejectReason.BAD_FIELD, "Sign this decision with your reviewer's key.")
        self.statement = statement


class Proposal(NamedTuple):
    """A change that waits for the reviewers."""

    id: str
    statement: str
    signed_by: list[str]
    change: Change


def read_policy(connection: Connection, bank: int) -> Policy:
    """Return the verified state of a bank's log. The caller must not modify it."""
    if not inspect(connection).has_table(LOG.name):  # a command can precede the migration
        return Policy()
    policy = known = _find_verified_state(connection, bank)
    for number, content in _iter_entries(connection, bank, known.length):
        if policy is known:
            policy = Policy(*map(copy, msgspec.structs.astuple(known)))
        try:
            if number != policy.length + 1:
                raise ValueError("follows a gap")
            policy.append(content)
        except (ValueError, msgspec.DecodeError) as error:
            return Policy(error=f"entry {number} is invalid ({error})")
    if policy is not known:
        earlier = _VERIFIED.get(bank, ()) if known.length else ()
        _VERIFIED[bank] = (policy, *earlier)[:STATES_MAX]
    return policy


def build_entry_reader(connection: Connection, bank: int) -> EntryReader:
    query = select(LOG.c.content).filter_by(bank=bank)
    return lambda number: connection.scalar(query.filter_by(number=number)) or b""


def find_trust_error(connection: Connection, bank: int, pin: str) -> str:
    """Return why a bank's log is not the one that fraud.toml pins, or ""."""
    return read_policy(connection, bank).find_trust_error(build_entry_reader(connection, bank), pin)


def iter_released_sentences(connection: Connection, bank: int) -> Iterator[str]:
    """Yield the sentence of each release in force, at least once."""
    policy = read_policy(connection, bank)
    for _, content in _iter_entries(connection, bank, policy.start_number - 1):
        with suppress(msgspec.DecodeError):  # an edited entry permits nothing
            yield from filter(policy.has_release, list_sentences(content))


def _iter_entries(connection: Connection, bank: int, after: int) -> Iterator[tuple[int, bytes]]:
    query = select(LOG.c.number, LOG.c.content).filter_by(bank=bank)
    query = query.order_by(LOG.c.number).limit(PAGE_SIZE)
    while rows := connection.execute(query.where(LOG.c.number > after)).all():
        yield from map(tuple, rows)
        after = rows[-1].number


def _find_verified_state(connection: Connection, bank: int) -> Policy:
    for policy in _VERIFIED.get(bank, ()):
        head_query = select(LOG.c.hash).filter_by(bank=bank, number=policy.length)
        if connection.scalar(head_query) == policy.head:
            return policy
    return Policy()


def lock_policy(connection: Connection, bank: int) -> Policy:
    """Return `read_policy`, which no other transaction can change until this one ends."""
    lock_access_log_head(connection, bank)
    return read_policy(connection, bank)


def append_entry(connection: Connection, bank: int, change: Change, *signatures: bytes) -> None:
    """Append a change that has the signatures that it needs."""
    policy = lock_policy(connection, bank)
    content = msgspec.msgpack.encode(Entry(change, list(signatures), policy.head))
    row = {"bank": bank, "number": policy.length + 1, "hash": sha256(content).hexdigest()}
    connection.execute(insert(LOG), row | {"content": content})
    announce(connection, Topic.RECORDS)


def request_change(connection: Connection, bank: int, change: Change) -> bool:
    """Return True if a change may be made now, and log it. Otherwise propose it.

    An invalid log accepts anything, because no payment is clear until reviewers replace it. Before
    a log starts, there is nothing to compare with: its `Start` records the lists of that time.
    """
    policy = lock_policy(connection, bank)
    if not policy.settings.four_eyes:
        return True
    signatures = withdraw_proposal(connection, bank, get_subject(change))
    if policy.needs_signatures(change):
        _store_proposal(connection, bank, Entry(change, signatures))
        return False
    append_entry(connection, bank, change)
    return True


def add_signature(connection: Connection, bank: int, change: Change, signature: str) -> bool:
    """Record a reviewer's signature, in hex. If it is the second, log the change and return True.

    Raises:
        Refused: The bank has no valid log, or the signature is missing, invalid or repeated. The
            caller must roll back.
    """
    policy = lock_policy(connection, bank)
    if not policy.settings.four_eyes:
        problem = "is invalid" if policy.error else "has not been started"
        raise bad_field_error(f"The signed screening log {problem}: {SETUP_REMEDY}.")
    if not signature:
        raise SignatureRequired(policy.build_statement(change))
    if not (signer := _find_signer(policy, change, signature)):
        raise bad_field_error(
            "The signature is not a reviewer's, or the decision has changed since you read it. "
            "Sign again with the key that bank.toml lists for you."
        )
    stored = withdraw_proposal(connection, bank, get_subject(change))
    earlier = policy.find_signers(Entry(change, stored))
    if signer.keys() & earlier.keys():
        raise bad_field_error("This key has already signed. A second officer must sign too.")
    if earlier:
        append_entry(connection, bank, change, *earlier.values(), *signer.values())
    else:
        _store_proposal(connection, bank, Entry(change, [*signer.values()]))
    return bool(earlier)


def name_signer(policy: Policy, change: Change, signature: str, user: str, text: str) -> str:
    """Return a text for the audit trail, which names the signer if another user submitted it."""
    keys = _find_signer(policy, change, signature) if signature else {}
    words = re.findall(r"\w+", user.rpartition("/")[2].casefold())
    for name, key in policy.reviewers.items():
        if key in keys and re.findall(r"\w+", name.casefold()) != words:
            return f"(Signed with the key of {name}.) {text}"
    return text


def list_proposals(connection: Connection, bank: int) -> list[Proposal]:
    """Return the proposed changes of lists and settings. Hits are decided in their cases."""
    return _describe_proposals(connection, bank, ~_IS_BATCH)


def list_batch_proposals(connection: Connection, bank: int) -> list[Proposal]:
    """Return the proposed batches. One that a later decision has voided has no signer."""
    return _describe_proposals(connection, bank, _IS_BATCH)


def list_proposed_subjects(connection: Connection, bank: int) -> list[str]:
    return list(connection.scalars(select(PROPOSALS.c.subject).filter_by(bank=bank)))


def find_first_signer(connection: Connection, bank: int, change: Change) -> str | None:
    """Return the name of the reviewer whose signature on a change waits for a second one."""
    for entry in _load_proposals(connection, bank, PROPOSALS.c.subject == get_subject(change)):
        policy = read_policy(connection, bank)
        keys = policy.find_signers(Entry(change, entry.signatures))
        return next((name for name, key in policy.reviewers.items() if key in keys), None)
    return None


def withdraw_proposal(connection: Connection, bank: int, subject: str) -> list[bytes]:
    """Delete the proposal on a subject, if there is one, and return its signatures."""
    entries = _load_proposals(connection, bank, PROPOSALS.c.subject == subject)
    connection.execute(delete(PROPOSALS).filter_by(bank=bank, subject=subject))
    return entries[0].signatures if entries else []


def delete_log(connection: Connection, bank: int) -> None:
    """Delete a bank's log and proposals, so that a new log can replace a lost one."""
    for table in (LOG, PROPOSALS):
        connection.execute(delete(table).filter_by(bank=bank))


def _describe_proposals(
    connection: Connection, bank: int, condition: ColumnElement[bool]
) -> list[Proposal]:
    policy, proposals = read_policy(connection, bank), []
    for entry in _load_proposals(connection, bank, condition) if policy.settings.four_eyes else ():
        if policy.needs_signatures(entry.change) and _is_offered(entry.change):
            statement, keys = policy.build_statement(entry.change), policy.find_signers(entry)
            names = [name for name, key in policy.reviewers.items() if key in keys]
            proposals.append(Proposal(compute_change_id(statement), statement, names, entry.change))
    return proposals


def _is_offered(change: Change) -> bool:
    """Omit releases, and a stored proposal of 0.6.0 to end the log."""
    return change.four_eyes if isinstance(change, Settings) else not isinstance(change, Release)


def _find_signer(policy: Policy, change: Change, signature: str) -> dict[bytes, bytes]:
    with suppress(ValueError):
        raw = normalize_low_s(bytes.fromhex(signature.removeprefix("0x"))[:64])
        return policy.find_signers(Entry(change, [raw]))
    return {}


def _load_proposals(
    connection: Connection, bank: int, condition: ColumnElement[bool]
) -> list[Entry]:
    query = select(PROPOSALS.c.content).filter_by(bank=bank).where(condition)
    entries = []
    for content in connection.scalars(query.order_by(PROPOSALS.c.subject)):
        with suppress(msgspec.DecodeError):  # it is replaced when it is proposed again
            entries.append(msgspec.msgpack.decode(content, type=Entry))
    return entries


def _store_proposal(connection: Connection, bank: int, entry: Entry) -> None:
    row = {"bank": bank, "subject": get_subject(entry.change)}
    connection.execute(insert(PROPOSALS), row | {"content": msgspec.msgpack.encode(entry)})
