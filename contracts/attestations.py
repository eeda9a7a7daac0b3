"""Records attestations, such as fraud scores, that approved services make about payments.

The governor approves one service per subject by assigning it a role. The service attests before the
payment is ordered, and the AML rules (`tallystick.contracts.aml`) read the attestation when the
payment executes. The attestation's id is the payment digest that the payer signs, so a service can
attest only once per payment and resubmission is harmless. Expired attestations are deleted by
`tallystick.contracts.holds.expire_entries`.
"""

from tallystick.contracts import outcomes
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.roles import holder_of
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import SERVICES
from tallystick.network.proofs.hold_records import ATTESTED_RECORD, AttestedRecord, attested_key
from tallystick.network.wire.transactions import Attest, Subject


def attest(working: WorkingSet, wish: Attest, _: Account) -> Decision:
    """Store a service's attestation about a payment, or reject it with NOT_APPROVED."""
    role = SERVICES.get(wish.subject)  # type: ignore[call-overload]  # any number may be asked for
    if role is None or holder_of(working, role) != wish.account:
        return outcomes.NOT_APPROVED
    record = AttestedRecord(1, wish.subject, wish.value, wish.basis, wish.valid_until_ms)
    working.written[attested_key(wish.account, wish.id)] = ATTESTED_RECORD.encode(record)
    return outcomes.ATTESTED


def attested(working: WorkingSet, subject: Subject, payment: bytes) -> AttestedRecord | None:
    """Return the approved service's attestation for a payment, or None if missing or expired.

    `payment` is the payment's digest.
    """
    service = holder_of(working, SERVICES[subject])
    if service is None:
        return None
    record = decode_record(ATTESTED_RECORD, working.record(attested_key(service, payment)))
    counts = record is not None and record.subject == subject and record.until_ms >= working.time_ms
    return record if counts else None
