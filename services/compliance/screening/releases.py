"""Relates the rows of hits and stopped payments to the releases that reviewers have signed."""

from hashlib import sha256
from os import urandom
from typing import Final

import msgspec
from sqlalchemy import Connection, select

from tallystick.services.compliance.screening.hits import Hit
from tallystick.services.compliance.screening.policy import Appointment, Policy, Release, Revocation
from tallystick.services.compliance.screening.signed_log import lock_policy, request_change
from tallystick.services.compliance.screening.stopped_payments import (
    StoppedPayment,
    load_stopped_payments,
)
from tallystick.services.database.tables.screening import HITS, LOG, STOPPED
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


def is_permitted(policy: Policy, release: Release) -> bool:
    """Return whether a release is signed, or needs no signatures."""
    content_hash, _ = policy.releases.get(release.sentence, (b"", ""))
    return not policy.is_enforced or content_hash == release.content_hash


def load_decisions(
    connection: Connection, bank: int
) -> tuple[dict[bytes, str], dict[Release, StoppedPayment]]:
    """Return what the rows claim: each cleared hit's sentence by id, and the payments' releases."""
    ids = connection.scalars(select(HITS.c.id).filter_by(bank=bank, state="cleared")).all()
    is_decided = STOPPED.c.state.in_(UNSENT_RETURN_STATES) | STOPPED.c.is_waived
    payments = load_stopped_payments(connection, STOPPED.c.bank == bank, is_decided)
    return (
        {hit_id: describe_action("clear_hit", hit_id.hex()) for hit_id in ids},
        {release: payment for payment in payments for release in list_payment_releases(payment)},
    )


def revoke_unused_releases(connection: Connection, bank: int, *sentences: str) -> None:
    """Revoke these releases and those that no row uses, so that editing a row revives none."""
    if (policy := lock_policy(connection, bank)).is_enforced:
        hits, payments = load_decisions(connection, bank)
        used = {*hits.values(), *(release.sentence for release in payments)}
        if unused := sorted({*sentences, *policy.releases.keys() - used}):
            request_change(connection, bank, Revocation(unused))


def void_signatures(connection: Connection) -> None:
    """After a restore, void the reopened decisions and whatever was signed since the backup."""
    for bank in connection.scalars(select(LOG.c.bank).distinct().order_by(LOG.c.bank)).all():
        revoke_unused_releases(connection, bank)
        reviewers = lock_policy(connection, bank).reviewers
        request_change(connection, bank, Appointment(reviewers, urandom(16)))


def _hash(content: object) -> bytes:
    return sha256(msgspec.msgpack.encode(content)).digest()
