"""Finds the failed payments of the gateway whose names have no current screening result."""

from collections.abc import Mapping
from typing import NamedTuple

from sqlalchemy import Connection

from tallystick.services.compliance.screening.lists import compute_lists_digest, list_versions
from tallystick.services.compliance.screening.requests import (
    attempt_request_key,
    find_outdated_keys,
    find_unscreened_keys,
    load_requests,
    outgoing_request_key,
    split_request_key,
)
from tallystick.services.compliance.stops.transfers import list_attempts_up_to
from tallystick.services.iso.messages.payment_status import DECLINED, Verdict
from tallystick.services.personal_data.vault import Vault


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
