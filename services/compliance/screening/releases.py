"""Relates the rows of hits and stopped payments to the releases that reviewers have signed."""

from collections.abc import Iterator
from hashlib import sha256
from os import urandom
from typing import Final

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
from tallystick.services.compliance.screening.stopped_payments import (
    StoppedPayment,
    load_stopped_payments,
)
from tallystick.services.database.tables.screening import BLOCKED, LOG, STOPPED
from tallystick.wallet.core.screening_statements import describe_action

UNSENT_RETURN_STATES: Final = ("returning", "return_due")
PAYMENT_ACTIONS: Final = ("return_payment", "waive_step")


def build_clearance(hit: Hit) -> Release:
    """The log has only a part of the hit's random id, so the hash reveals no erased name."""
    party = hit.party
    content = hit.id, party.name, party.mark, party.birth_date, [match.key for match in hit.matches]
    return Release(describe_action("clear_hit", hit.id.hex()), _hash(content))


def build_payment_release(action: str, payment: StoppedPayment) -> Release:
    accounts, amount = (payment.account, payment.payer), (payment.asset, payment.amount_minor)
    content = payment.digest, payment.payment, accounts, amount
    return Release(describe_action(action, payment.digest.hex()), _hash(content))


def list_payment_releases(payment: StoppedPayment) -> list[Release]:
    """Return the releases on which a payment's row depends."""
    is_used = payment.state in UNSENT_RETURN_STATES, payment.is_waived
    actions = (action for action, used in zip(PAYMENT_ACTIONS, is_used, strict=True) if used)
    return [build_payment_release(action, payment) for action in actions]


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


def load_payment_releases(connection: Connection, bank: int) -> dict[Release, StoppedPayment]:
    """Return the releases that the rows of stopped payments claim."""
    is_decided = STOPPED.c.state.in_(UNSENT_RETURN_STATES) | STOPPED.c.is_waived
    payments = load_stopped_payments(connection, STOPPED.c.bank == bank, is_decided)
    return {release: payment for payment in payments for release in list_payment_releases(payment)}


def revoke_hit_releases(connection: Connection, bank: int, hit: Hit) -> None:
    """Revoke a hit's clearance, and the releases that its payments no longer use."""
    if not (policy := lock_policy(connection, bank)).is_started:
        return
    digests = select(BLOCKED.c.digest).filter_by(hit=hit.id)
    sentences = {build_clearance(hit).sentence}
    for payment in load_stopped_payments(connection, STOPPED.c.digest.in_(digests)):
        possible = {build_payment_release(action, payment) for action in PAYMENT_ACTIONS}
        unused = possible.difference(list_payment_releases(payment))
        sentences.update(filter(policy.has_release, (release.sentence for release in unused)))
    request_change(connection, bank, Revocation(sorted(sentences)))


def revoke_unused_releases(connection: Connection, bank: int) -> None:
    """Revoke the releases that no row uses, so that editing a row revives none."""
    if lock_policy(connection, bank).is_started:
        unused = set(iter_released_sentences(connection, bank))
        unused.difference_update(sentence for _, sentence in iter_clearances(connection, bank))
        unused.difference_update(item.sentence for item in load_payment_releases(connection, bank))
        if unused:
            request_change(connection, bank, Revocation(sorted(unused)))


def void_signatures(connection: Connection) -> None:
    """After a restore, void the reopened decisions and whatever was signed since the backup."""
    for bank in connection.scalars(select(LOG.c.bank).distinct().order_by(LOG.c.bank)).all():
        revoke_unused_releases(connection, bank)
        reviewers = lock_policy(connection, bank).reviewers
        request_change(connection, bank, Appointment(reviewers, urandom(16)))


def _hash(content: object) -> bytes:
    return sha256(msgspec.msgpack.encode(content)).digest()
