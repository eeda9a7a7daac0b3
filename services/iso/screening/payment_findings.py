"""Reads what screening and officers have found about the gateway's own failed payments.

An attempt inherits the findings of the earlier ones, whichever account the gateway paid from.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from sqlalchemy import Connection, select

from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.services.compliance.screening.hits import HitState, load_hits
from tallystick.services.compliance.screening.lists import compute_lists_digest, list_versions
from tallystick.services.compliance.screening.releases import build_clearance, is_permitted
from tallystick.services.compliance.screening.requests import (
    attempt_request_key,
    find_outdated_keys,
    find_unscreened_keys,
    list_gateway_accounts,
    load_requests,
    outgoing_request_key,
    split_request_key,
)
from tallystick.services.compliance.screening.signed_log import read_policy
from tallystick.services.database.tables.screening import BLOCKED, HITS, STOPPED
from tallystick.services.iso.messages.payment_status import DECLINED, Verdict
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

_OUTGOING_HITS: Final = (
    select(BLOCKED.c.payment, BLOCKED.c.hit, HITS.c.state, BLOCKED.c.digest, HITS.c.decided_ms)
    .add_columns(HITS.c.is_dormant)
    .join_from(BLOCKED, HITS, HITS.c.id == BLOCKED.c.hit)
    .outerjoin(STOPPED, STOPPED.c.digest == BLOCKED.c.digest)
    .where(STOPPED.c.digest.is_(None) | (STOPPED.c.account == STOPPED.c.payer))
)
"""Leaves out incoming payments, because any bank can send one with the same id."""


class PaymentHit(NamedTuple):
    """A hit, and the transaction or request in which it was found."""

    id: bytes
    state: HitState
    digest: bytes
    decided_ms: int | None
    is_dormant: bool | None = None


class MissingResults(NamedTuple):
    """The ids of the payments that have no screening result."""

    unrequested: set[bytes]
    pending: set[bytes]


def find_missing_results(
    connection: Connection,
    vault: Vault,
    bank: int,
    payer: bytes,
    rejections: Mapping[bytes, Verdict],
) -> MissingResults:
    """Return which of these rejected payments still need a request, and which await its result.

    A declined payment is screened again, because a hit can reach the ledger before it is stored.
    So is any payment whose result predates the current lists or the end of a clearance.
    """
    if not (versions := list_versions(connection, bank)):
        return MissingResults(set(), set())
    keys = [attempt_request_key(payer, id_) for id_ in rejections]
    keys += [
        outgoing_request_key(payer, id_) for id_ in rejections if rejections[id_].reason != DECLINED
    ]
    outdated_keys = find_outdated_keys(connection, keys, compute_lists_digest(versions))
    requests = load_requests(connection, vault, set(keys) - outdated_keys)
    requested = {split_request_key(request.key)[1] for request in requests if request.is_complete}
    attempts = {id_: list_attempts_up_to(id_) for id_ in rejections}
    all_keys = (
        build_key(payer, attempt)
        for attempt in set[bytes]().union(*attempts.values())
        for build_key in (outgoing_request_key, attempt_request_key)
    )
    unscreened = {split_request_key(key)[1] for key in find_unscreened_keys(connection, all_keys)}
    pending = {id_ for id_ in rejections if unscreened.intersection(attempts[id_])}
    return MissingResults(rejections.keys() - requested, pending)


def read_payment_hits(
    connection: Connection, payer: bytes, ids: Collection[bytes]
) -> dict[bytes, list[PaymentHit]]:
    """Return the hits of each of these payments."""
    attempts = {id_: list_attempts_up_to(id_) for id_ in ids}
    query = _OUTGOING_HITS.where(BLOCKED.c.payer.in_({payer, *list_gateway_accounts(connection)}))
    hits = defaultdict[bytes, list[PaymentHit]](list)
    for batch in batched(set[bytes]().union(*attempts.values())):
        for row in connection.execute(query.where(BLOCKED.c.payment.in_(batch))):
            hits[row.payment].append(PaymentHit(*row[1:]))
    return {id_: [hit for attempt in attempts[id_] for hit in hits[attempt]] for id_ in ids}


def find_valid_clearances(
    connection: Connection, vault: Vault, bank: int, hit_ids: Collection[bytes]
) -> set[bytes]:
    """Return those of these cleared hits that have the signatures which the bank requires."""
    policy = read_policy(connection, bank)
    hits = load_hits(connection, vault, bank, hit_ids)
    return {hit.id for hit in hits if is_permitted(connection, bank, build_clearance(hit), policy)}


def list_attempts_up_to(id_: bytes) -> list[bytes]:
    """Return the ids of an attempt and of those before it."""
    return [attempt for attempt in list_attempt_ids(id_) if attempt <= id_]
