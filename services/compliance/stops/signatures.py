"""Says which decisions on a bank's hits and stopped payments its reviewers have signed."""

from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import Final, Literal, Protocol

import msgspec
from sqlalchemy import Connection

from tallystick.network.proofs.uetr_ids import derive_return_ids
from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.screening.hits import load_hits
from tallystick.services.compliance.screening.policy import Release, Revocation
from tallystick.services.compliance.screening.releases import build_clearance, is_permitted
from tallystick.services.compliance.stops.store import StoppedPayment
from tallystick.services.personal_data.vault import Vault
from tallystick.wallet.core.screening_statements import describe_action

PaymentAction = Literal["return_payment", "waive_step"]
PAYMENT_ACTIONS: Final[tuple[PaymentAction, ...]] = ("return_payment", "waive_step")


class Signatures(Protocol):
    """Checks decisions against the signed log. The fraud service also checks the log's pin."""

    def find_unsigned_hits(
        self, connection: Connection, bank: int, ids: Collection[bytes]
    ) -> set[bytes]:
        """Return those of these hits that have no signed clearance."""
        ...

    def is_signed(self, connection: Connection, bank: int, release: Release) -> bool: ...


class LogSignatures:
    """The `Signatures` of the stored log. Without a vault, no clearance can be verified."""

    def __init__(self, vault: Vault | None) -> None:
        self._vault = vault

    def find_unsigned_hits(
        self, connection: Connection, bank: int, ids: Collection[bytes]
    ) -> set[bytes]:
        if not ids or self._vault is None:
            return set(ids)
        policy = signed_log.read_policy(connection, bank)
        hits = load_hits(connection, self._vault, bank, ids)
        return set(ids).difference(
            hit.id for hit in hits if is_permitted(connection, bank, build_clearance(hit), policy)
        )

    def is_signed(self, connection: Connection, bank: int, release: Release) -> bool:
        return is_permitted(connection, bank, release)


def build_payment_release(
    action: PaymentAction, payment: StoppedPayment, *scope: object
) -> Release:
    """Return what reviewers sign. It is valid only for the same `scope`."""
    accounts, amount = (payment.account, payment.payer), (payment.asset, payment.amount_minor)
    content = payment.digest, payment.payment, accounts, amount, *scope
    content_hash = sha256(msgspec.msgpack.encode(content)).digest()
    return Release(describe_action(action, payment.digest.hex()), content_hash)


def build_return_order(payment: StoppedPayment, return_id: bytes | None) -> Release:
    """Return the order for one attempt. The first has no number, like the orders of 0.6.0."""
    is_first = return_id in (None, *derive_return_ids(payment.payment)[:1])
    return build_payment_release("return_payment", payment, *(() if is_first else (return_id,)))


def build_denial(payment: StoppedPayment) -> Release:
    """Return the waiver with which officers state that the hub has not booked a payment."""
    return build_payment_release("waive_step", payment, "not booked")


def void_orders(connection: Connection, bank: int, digests: Iterable[bytes]) -> None:
    """Revoke the return orders and waivers of these payments, and any first signature on one."""
    sentences = {
        describe_action(action, digest.hex()) for digest in digests for action in PAYMENT_ACTIONS
    }
    if not sentences:
        return
    policy = signed_log.lock_policy(connection, bank)
    proposed = sentences.intersection(signed_log.list_proposed_subjects(connection, bank))
    for sentence in proposed:
        signed_log.withdraw_proposal(connection, bank, sentence)
    if voided := proposed.union(filter(policy.has_release, sentences)):
        signed_log.request_change(connection, bank, Revocation(sorted(voided)))
