"""Records attestations, such as fraud scores, that approved services make about payments.

The governor approves one service per subject by assigning it a role. From level 4, each bank can
also appoint an attester for its own payments, and an attestation can endorse a transaction. The
service attests before the payment is ordered, and the AML rules (`tallystick.contracts.aml`) read
the attestation when the payment executes. The attestation's id is the payment digest that the payer
signs, so a service can attest only once per payment and resubmission is harmless. Expired
attestations are deleted by `tallystick.contracts.holds.expire_entries`.
"""

from collections.abc import Callable

from tallystick.contracts import outcomes
from tallystick.contracts.key_history import has_replaced_keys, keys_digest
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.reviewers import Signer, is_same_person, may_decide, signer_of
from tallystick.contracts.roles import bank_holder_of, holder_of, is_governor, limit_author_of
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import ATTESTER, SERVICES
from tallystick.network.proofs.hold_records import ATTESTED_RECORD, AttestedRecord, attested_key
from tallystick.network.wire.errors import present
from tallystick.network.wire.transactions import Attest, ExtendDay, Seize, Subject, Transaction
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, Assessment


def attest(working: WorkingSet, wish: Attest, sender: Account) -> Decision:
    """Store a service's attestation about a payment, or reject it with NOT_APPROVED."""
    if not _is_approved(working, wish, sender):
        return outcomes.NOT_APPROVED
    basis = wish.basis
    if wish.subject == Subject.ENDORSEMENT and working.level.independent_approvals:
        basis = keys_digest(sender)  # so that the endorsement does not outlive these keys
    record = AttestedRecord(1, wish.subject, wish.value, basis, wish.valid_until_ms)
    working.written[attested_key(wish.account, wish.id)] = ATTESTED_RECORD.encode(record)
    return outcomes.ATTESTED


def _is_approved(working: WorkingSet, wish: Attest, sender: Account) -> bool:
    bank = sender.participant
    if working.level.controls and wish.subject == Subject.ASSESSMENT:
        network = (
            holder_of(working, SERVICES[each]) for each in (Subject.SCORE, Subject.SCREENING)
        )
        return wish.account in (bank_holder_of(working, bank, ATTESTER), *network)
    if working.level.controls and wish.subject == Subject.ENDORSEMENT:
        if working.level.independent_approvals and is_governor(working, wish.account):
            return True
        authors = limit_author_of(working, None), limit_author_of(working, bank)
        return wish.account in authors or may_decide(working, wish.account, sender)
    role = SERVICES.get(wish.subject)  # type: ignore[call-overload]  # any number may be asked for
    return role is not None and holder_of(working, role) == wish.account


def _current(working: WorkingSet, service: bytes | None, digest: bytes) -> AttestedRecord | None:
    """Return what `service` has attested about a digest, or None if it is missing or expired."""
    if service is None:
        return None
    record = decode_record(ATTESTED_RECORD, working.record(attested_key(service, digest)))
    return record if record is not None and record.until_ms >= working.time_ms else None


def _assessed_by(working: WorkingSet, service: bytes | None, digest: bytes) -> Assessment:
    record = _current(working, service, digest)
    return NOT_ASSESSED if record is None else assessment_in(record.subject, record.value)


def assessment_in(subject: int, value: int) -> Assessment:
    """Return the results that an attestation with this subject and value contains."""
    if subject == Subject.SCORE:
        return Assessment(score=value)
    if subject == Subject.SCREENING:
        return Assessment(screening_hit=value > 0)
    return Assessment.of(value) if subject == Subject.ASSESSMENT else NOT_ASSESSED


def network_score(working: WorkingSet, digest: bytes) -> int | None:
    """Return a payment's fraud score from the holder of the network's `score` role, if any."""
    return _assessed_by(working, holder_of(working, SERVICES[Subject.SCORE]), digest).score


def assessment_of(working: WorkingSet, bank: int, digest: bytes, for_network: bool) -> Assessment:
    """Return what the network's services and the attester of `bank` say about a payment."""
    return combined_assessment(
        _assessed_by(working, bank_holder_of(working, bank, ATTESTER), digest),
        lambda role: holder_of(working, role),
        lambda service: _assessed_by(working, service, digest),
        for_network,
        working.level.binding_orders,
    )


def combined_assessment(
    own: Assessment,
    holder: Callable[[str], bytes | None],
    said_by: Callable[[bytes | None], Assessment],
    for_network: bool,
    binding_orders: bool = False,
) -> Assessment:
    """Combine the assessment of a bank's attester with those of the network's services.

    If the network has a scoring service, only its score counts for the network's rows, so a bank
    cannot replace it with a lower one. A screening hit from either service counts. With
    `binding_orders`, a bank's "no hit" does not replace the result of the network's service.
    """
    score = own.score
    if score is None or (for_network and holder(SERVICES[Subject.SCORE])):
        score = said_by(holder(SERVICES[Subject.SCORE])).score
    screener = holder(SERVICES[Subject.SCREENING])
    hit = said_by(screener).screening_hit
    if own.screening_hit or (hit is None and not (binding_orders and for_network and screener)):
        hit = own.screening_hit
    return Assessment(score, hit, own.monitoring_hold)


def is_endorsed(working: WorkingSet, wish: Transaction, endorser: bytes) -> bool:
    """Return whether `endorser` has endorsed the transaction and is a second person.

    From level 7, replacing the endorser's keys voids its endorsements.
    """
    record = _current(working, endorser, working.taken[wish.account + wish.id])
    if record is None or record.subject != Subject.ENDORSEMENT:
        return False
    account = present(working.accounts[endorser], "the sender of an attestation does not exist")
    if has_replaced_keys(working, endorser) and record.basis != keys_digest(account):
        return False
    return not is_same_person(working, Signer(endorser, account.keys), signer_of(wish))


def has_two_approvals(
    working: WorkingSet, transaction: Seize | ExtendDay, *, trusts_keys: bool, may_cosign: bool
) -> bool:
    """Return whether two people approved a transaction: by two keys, or by its cosigner.

    Any account can give itself a second key. From level 7, two keys therefore count only with
    `trusts_keys`: if the sender is the appointing account, or that account confirmed the keys.
    `may_cosign` is whether the cosigner's account is eligible.
    """
    if len(transaction.witnesses) >= 2 and (trusts_keys or not working.level.independent_approvals):
        return True
    return may_cosign and is_endorsed(working, transaction, transaction.cosigner)
