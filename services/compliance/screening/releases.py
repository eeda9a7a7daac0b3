"""Relates the rows of hits to the clearances that reviewers have signed."""

from collections.abc import Iterator
from hashlib import sha256
from os import urandom

import msgspec
from sqlalchemy import Connection, select

from tallystick.services.compliance.screening.hits import Hit, iter_cleared_pages
from tallystick.services.compliance.screening.policy import Appointment, Policy, Release, Revocation
from tallystick.services.compliance.screening.signed_log import (
    build_entry_reader,
    iter_released_sentences,
    lock_policy,
    read_policy,
    request_change,
)
from tallystick.services.database.tables.screening import LOG
from tallystick.wallet.core.screening_statements import describe_action


def build_clearance(hit: Hit) -> Release:
    """The log has only a part of the hit's random id, so the hash reveals no erased name."""
    party = hit.party
    content = hit.id, party.name, party.mark, party.birth_date, [match.key for match in hit.matches]
    return Release(describe_action("clear_hit", hit.id.hex()), _hash(content))


def is_permitted(
    connection: Connection, bank: int, release: Release, policy: Policy | None = None
) -> bool:
    """Return whether a release is in force in the bank's log. `policy` saves reading it."""
    policy = policy or read_policy(connection, bank)
    return policy.permits(build_entry_reader(connection, bank), release)


def iter_clearances(connection: Connection, bank: int) -> Iterator[tuple[bytes, str]]:
    """Yield the id and the sentence of each hit whose row claims that it is cleared."""
    for page in iter_cleared_pages(connection, bank):
        yield from ((hit_id, describe_action("clear_hit", hit_id.hex())) for hit_id in page)


def revoke_clearance(connection: Connection, bank: int, hit: Hit) -> None:
    """Revoke a hit's clearance, and any first signature on it."""
    request_change(connection, bank, Revocation([build_clearance(hit).sentence]))


def void_signatures(connection: Connection) -> None:
    """After a restore, void the reopened decisions, all orders and waivers, and whatever was
    signed since the backup.
    """
    for bank in connection.scalars(select(LOG.c.bank).distinct().order_by(LOG.c.bank)).all():
        unused = set(iter_released_sentences(connection, bank))
        unused.difference_update(sentence for _, sentence in iter_clearances(connection, bank))
        if unused:
            request_change(connection, bank, Revocation(sorted(unused)))
        reviewers = lock_policy(connection, bank).reviewers
        request_change(connection, bank, Appointment(reviewers, urandom(16)))


def _hash(content: object) -> bytes:
    return sha256(msgspec.msgpack.encode(content)).digest()
