"""Records attestations, such as fraud scores, that approved services make about payments.

The governor approves one service per subject by assigning it a role. From level 4, each bank can
also appoint an attester for its own payments, and an attestation can endorse a transaction. The
service attests before the payment is ordered, and the AML rules (`tallystick.contracts.aml`) read
the attestation when the payment executes. The attestation's id is the payment digest that the payer
signs, so a service can attest only once per payment and resubmission is harmless. Expired
attestations are deleted by `tallystick.contracts.holds.expire_entries`.
"""

from collections.abc import Callable
from functools import lru_cache

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes
from tallystick.contracts.key_history import has_replaced_keys, keys_digest
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.reviewers import (
    Signer,
    are_two_approvers,
    can_review,
    get_signer,
)
from tallystick.contracts.roles import (
    get_bank_role_holder,
    get_limit_author,
    get_role_holder,
    is_governor,
)
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import ATTESTER, SERVICES
from tallystick.network.proofs.hold_records import ATTESTED_RECORD, AttestedRecord, attestation_key
from tallystick.network.wire.transactions import Attest, ExtendDay, Seize, Subject, Transaction
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, POSSIBLE_MATCH, Assessment


def attest(working_set: WorkingSet, transaction: Attest, sender: Account) -> Decision:
    """Store a service's attestation about a payment, or reject it with NOT_APPROVED."""
    if not _may_attest(working_set, transaction, sender):
        return outcomes.NOT_APPROVED
    basis = transaction.basis
    if transaction.subject == Subject.ENDORSEMENT and working_set.level.independent_approvals:
        basis = keys_digest(sender)  # so that the endorsement does not outlive these keys
    record = AttestedRecord(
        1, transaction.subject, transaction.value, basis, transaction.valid_until_ms
    )
    key = attestation_key(transaction.account, transaction.id)
    working_set.written_records[key] = ATTESTED_RECORD.encode(record)
    return outcomes.ATTESTED


def _may_attest(working_set: WorkingSet, transaction: Attest, sender: Account) -> bool:
    level = working_set.level
    bank = sender.participant
    sender_id = transaction.account
    if level.controls and transaction.subject == Subject.ASSESSMENT:
        attesters = (
            get_bank_role_holder(working_set, bank, ATTESTER),
            get_role_holder(working_set, SERVICES[Subject.SCORE]),
            get_role_holder(working_set, SERVICES[Subject.SCREENING]),
        )
        return sender_id in attesters
    if level.controls and transaction.subject == Subject.ENDORSEMENT:
        if level.independent_approvals and is_governor(working_set, sender_id):
            return True
        authors = get_limit_author(working_set, None), get_limit_author(working_set, bank)
        return sender_id in authors or can_review(working_set, sender_id, sender)
    role = SERVICES.get(transaction.subject)  # type: ignore[call-overload]  # may be any int
    return role is not None and get_role_holder(working_set, role) == sender_id


def _find_valid_attestation(
    working_set: WorkingSet, service: bytes | None, digest: bytes
) -> AttestedRecord | None:
    """Return what `service` has attested about a digest, or None if it is missing or expired."""
    if service is None:
        return None
    record = decode_record(ATTESTED_RECORD, working_set.record(attestation_key(service, digest)))
    return record if record is not None and record.until_ms >= working_set.time_ms else None


def _get_service_assessment(
    working_set: WorkingSet, service: bytes | None, digest: bytes
) -> Assessment:
    record = _find_valid_attestation(working_set, service, digest)
    return NOT_ASSESSED if record is None else decode_assessment(record.subject, record.value)


@lru_cache(maxsize=1_024)  # each limit row of a payment decodes its assessment
def decode_assessment(subject: int, value: int) -> Assessment:
    if subject == Subject.SCORE:
        return Assessment(score=value)
    if subject == Subject.SCREENING:
        return Assessment(screening_hit=value > 0)
    return Assessment.from_value(value) if subject == Subject.ASSESSMENT else NOT_ASSESSED


def network_score(working_set: WorkingSet, digest: bytes) -> int | None:
    """Return a payment's fraud score from the holder of the network's `score` role, if any."""
    return _get_service_assessment(
        working_set, get_role_holder(working_set, SERVICES[Subject.SCORE]), digest
    ).score


def get_assessment(
    working_set: WorkingSet, bank: int, digest: bytes, for_network: bool
) -> Assessment:
    """Return what the network's services and the attester of `bank` say about a payment."""
    return combine_assessments(
        _get_service_assessment(
            working_set, get_bank_role_holder(working_set, bank, ATTESTER), digest
        ),
        lambda role: get_role_holder(working_set, role),
        lambda service: _get_service_assessment(working_set, service, digest),
        for_network,
        working_set.level.binding_orders,
    )


def combine_assessments(
    bank_assessment: Assessment,
    get_role_holder: Callable[[str], bytes | None],
    get_service_assessment: Callable[[bytes | None], Assessment],
    for_network: bool,
    binding_orders: bool = False,
) -> Assessment:
    """Combine the assessment of a bank's attester with those of the network's services.

    If the network has a scoring service, only its score counts for the network's rows, so a bank
    cannot replace it with a lower one. A screening hit from either service counts. With
    `binding_orders`, a bank's "no hit" does not replace the result of the network's service.
    """
    score = bank_assessment.score
    if score is None or (for_network and get_role_holder(SERVICES[Subject.SCORE])):
        score = get_service_assessment(get_role_holder(SERVICES[Subject.SCORE])).score
    screener = get_role_holder(SERVICES[Subject.SCREENING])
    hit = get_service_assessment(screener).screening_hit
    requires_network_screening = binding_orders and for_network and screener
    if bank_assessment.screening_hit or (hit is None and not requires_network_screening):
        hit = bank_assessment.screening_hit
    return Assessment(score, hit, bank_assessment.monitoring_hold)


def is_possible_match(working_set: WorkingSet, bank: int, digest: bytes, for_network: bool) -> bool:
    """Return whether a payment's screening hit is one that `bank` may still clear.

    The bank cannot clear a hit of the network's service, nor supply a result that it omitted.
    """
    record = _find_valid_attestation(
        working_set, get_bank_role_holder(working_set, bank, ATTESTER), digest
    )
    if record is None or not record.value & POSSIBLE_MATCH:
        return False
    screener = get_role_holder(working_set, SERVICES[Subject.SCREENING])
    network_hit = _get_service_assessment(working_set, screener, digest).screening_hit
    return not (for_network and screener) if network_hit is None else not network_hit


def is_endorsed(working_set: WorkingSet, transaction: Transaction, endorser: bytes) -> bool:
    """Return whether `endorser` has endorsed the transaction and is a second person.

    From level 7, replacing the endorser's keys voids its endorsements.
    """
    digest = working_set.used_ids[transaction.account + transaction.id]
    record = _find_valid_attestation(working_set, endorser, digest)
    if record is None or record.subject != Subject.ENDORSEMENT:
        return False
    account = require_present(
        working_set.accounts[endorser], "the sender of an attestation does not exist"
    )
    if has_replaced_keys(working_set, endorser) and record.basis != keys_digest(account):
        return False
    return are_two_approvers(working_set, Signer(endorser, account.keys), get_signer(transaction))


def has_two_approvals(
    working_set: WorkingSet, transaction: Seize | ExtendDay, *, trusts_keys: bool, may_cosign: bool
) -> bool:
    """Return whether two people approved a transaction: by two keys, or by its cosigner.

    Any account can give itself a second key. From level 7, two keys therefore count only with
    `trusts_keys`: if the sender is the appointing account, or that account confirmed the keys.
    `may_cosign` is whether the cosigner's account is eligible.
    """
    keys_count_as_people = trusts_keys or not working_set.level.independent_approvals
    if len(transaction.witnesses) >= 2 and keys_count_as_people:
        return True
    return may_cosign and is_endorsed(working_set, transaction, transaction.cosigner)
