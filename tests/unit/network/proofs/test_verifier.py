"""Tests that a valid receipt passes each named check, and that a receipt with any one wrong field
fails.
"""

from collections.abc import Callable
from hashlib import sha256

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import Finding, Receipt, Status
from tallystick.network.proofs.state_map import StateMap, derive_blinding_salt, leaf_hash
from tallystick.network.proofs.verification_result import (
    EXIT_INTERIM,
    EXIT_NOT_VERIFIED,
    EXIT_VERIFIED,
)
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX, Verifier, verify_receipt
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction, Transfer
from tallystick.network.wire.vote_signing import Phase
from tests.unit.network.proofs import evidence
from tests.unit.network.proofs.evidence import (
    ALLOWED_FINDING,
    FORBIDDEN_FINDING,
    GENESIS,
    SETTLED,
    TIME_MS,
    Chain,
    ExecutionResult,
    make_certificate,
    make_outcome,
    make_payment,
    make_small_chain,
    sign_transaction,
)
from tests.unit.network.wire.examples import opening

STEPS = [
    "form",
    "members",
    "header",
    "link",
    "certificate",
    "transaction",
    "identity",
    "signatures",
    "ordered",
    "executed",
    "outcome",
]


def get_failed_check(receipt: Receipt) -> tuple[str, str]:
    """Return (name, message) of the failing check, and assert that all earlier checks pass."""
    verification = verify_receipt(receipt, GENESIS)
    assert not verification.ok
    assert verification.exit_code == EXIT_NOT_VERIFIED
    claims = (
        verification.assurance,
        verification.status,
        verification.reason,
        verification.height,
        verification.time_ms,
    )
    assert claims == (None,) * 5
    assert [check.ok for check in verification.checks[:-1]] == [True] * (
        len(verification.checks) - 1
    )
    assert verification.failed is verification.checks[-1]
    return verification.checks[-1].name, verification.checks[-1].sentence


def test_settled_receipt_passes_all_named_checks() -> None:
    verification = verify_receipt(make_small_chain().receipt(1, 0), GENESIS)
    assert verification.ok, verification.failed
    assert verification.exit_code == EXIT_VERIFIED
    assert [check.name for check in verification.checks] == STEPS
    assert all(check.ok and check.sentence for check in verification.checks)
    assert verification.assurance == "BFT"
    assert (verification.status, verification.reason, verification.consumed) == (
        Status.SETTLED,
        None,
        True,
    )
    assert (verification.height, verification.time_ms) == (1, TIME_MS + 1)
    assert verification.failed is None


def test_rejected_receipt_verifies_with_reason() -> None:
    verification = verify_receipt(make_small_chain().receipt(1, 1), GENESIS)
    assert verification.exit_code == EXIT_VERIFIED
    assert (verification.status, verification.reason) == (
        Status.REJECTED,
        RejectReason.ROLLING_TOTAL,
    )
    assert verification.consumed


def test_receipts_verify_directly_and_via_later_blocks() -> None:
    chain = make_small_chain()
    for height, block in enumerate(chain.blocks, start=1):
        for index in range(len(block.raws)):
            for certified_height in (None, *range(height + 1, len(chain.blocks) + 1)):
                verification = verify_receipt(
                    chain.receipt(height, index, certified_height), GENESIS
                )
                assert verification.ok, verification.failed


def test_verifier_caches_block_checks_by_identity() -> None:
    chain = make_small_chain()
    verifier = Verifier(GENESIS)
    first, second = chain.receipt(1, 0), chain.receipt(1, 1)
    shared = replace(second, block=first.block)
    cached_checks = verifier.receipt(first).checks[1:4]
    assert all(
        a is b for a, b in zip(cached_checks, verifier.receipt(shared).checks[1:4], strict=True)
    )
    assert not any(
        a is b for a, b in zip(cached_checks, verifier.receipt(second).checks[1:4], strict=True)
    )
    forged = replace(first.block, header=replace(first.block.header, time_ms=1))
    assert not verifier.receipt(replace(first, block=forged)).ok
    assert verifier.receipt(first).ok


# Receipts with one wrong field. Each pair is a change and the check that detects it.

HeaderChange = Callable[[Header], Header]


@pytest.mark.parametrize(
    ("change", "step"),
    [
        (lambda header: replace(header, version=2), "header"),
        (lambda header: replace(header, chain=header.chain ^ 1), "header"),
        (lambda header: replace(header, lane=1), "header"),
        (lambda header: replace(header, epoch=1), "header"),
        (lambda header: replace(header, height=0), "header"),
        (lambda header: replace(header, height=2), "link"),
        (lambda header: replace(header, parent_link=bytes(32)), "link"),
        (lambda header: replace(header, history_root=bytes(32)), "link"),
        (lambda header: replace(header, time_ms=header.time_ms + 1), "link"),
        (lambda header: replace(header, proposer=1), "link"),
        (lambda header: replace(header, tx_root=bytes(32)), "link"),
        (lambda header: replace(header, tx_root=b"short"), "form"),
        (lambda header: replace(header, height=2**63), "form"),
    ],
)
def test_tampered_header_is_detected(change: HeaderChange, step: str) -> None:
    receipt = make_small_chain().receipt(1, 0)
    block = replace(receipt.block, header=change(receipt.block.header))
    assert get_failed_check(replace(receipt, block=block))[0] == step


@pytest.mark.parametrize("name", ["state_root", "receipts_root", "next_epoch"])
def test_tampered_result_is_detected(name: str) -> None:
    receipt = make_small_chain().receipt(1, 0)
    result = replace(receipt.block.result, **{name: b"\x01" * 32})
    tampered = replace(receipt, block=replace(receipt.block, result=result))
    assert get_failed_check(tampered)[0] == "link"


def receipt_with_certificate(signers: tuple[int, ...], phase: Phase, epoch: int) -> Receipt:
    chain = make_small_chain()
    receipt = chain.receipt(1, 0)
    quorum_certificate = make_certificate(chain.blocks[0], signers, phase=phase, epoch=epoch)
    return replace(receipt, block=replace(receipt.block, certificate=quorum_certificate))


@pytest.mark.parametrize(
    ("signers", "phase", "epoch", "sentence"),
    [
        ((0, 1), Phase.COMMIT, 0, "fewer votes than a quorum"),
        ((0, 1, 1), Phase.COMMIT, 0, "not distinct"),
        ((1, 0, 2), Phase.COMMIT, 0, "not distinct and sorted"),
        ((0, 1, 9), Phase.COMMIT, 0, "not a member"),
        ((0, 1, 2), Phase.PREPARE, 0, "only prepares"),
        ((0, 1, 2), Phase.COMMIT, 1, "another epoch"),
    ],
)
def test_invalid_commit_certificate_is_rejected(
    signers: tuple[int, ...], phase: Phase, epoch: int, sentence: str
) -> None:
    step, message = get_failed_check(receipt_with_certificate(signers, phase, epoch))
    assert step == "certificate"
    assert sentence in message


def test_certificate_signed_by_at_least_three_of_four_validators_verifies() -> None:
    for signers in ((1, 2, 3), (0, 1, 2, 3)):
        assert verify_receipt(receipt_with_certificate(signers, Phase.COMMIT, 0), GENESIS).ok


@pytest.mark.parametrize("name", ["view", "height", "link", "parent_link"])
def test_certificate_with_altered_position_is_rejected(name: str) -> None:
    receipt = make_small_chain().receipt(1, 0)
    original = receipt.block.certificate
    value = getattr(original, name)
    altered = replace(original, **{name: value + 1 if isinstance(value, int) else b"\x05" * 32})
    tampered = replace(receipt, block=replace(receipt.block, certificate=altered))
    assert get_failed_check(tampered)[0] in {"link", "certificate"}


def test_forged_signature_invalidates_certificate() -> None:
    receipt = make_small_chain().receipt(1, 0)
    original = receipt.block.certificate
    forged = replace(original.votes[1], signature=original.votes[0].signature)
    votes = (original.votes[0], forged, original.votes[2])
    tampered_block = replace(receipt.block, certificate=replace(original, votes=votes))
    assert "not genuine" in get_failed_check(replace(receipt, block=tampered_block))[1]


def test_invalid_anchor_is_rejected() -> None:
    chain = make_small_chain()
    receipt = chain.receipt(1, 0, certified_height=3)
    anchor = receipt.block.anchor
    assert anchor is not None

    wrong_path_anchor = replace(anchor, path=chain.history.path(2, 3))
    block = replace(receipt.block, anchor=wrong_path_anchor)
    assert get_failed_check(replace(receipt, block=block))[0] == "link"

    forged = replace(anchor, header=replace(anchor.header, history_root=bytes(32)))
    block = replace(receipt.block, anchor=forged)
    assert get_failed_check(replace(receipt, block=block))[0] == "link"

    # A block cannot be certified through itself or through an earlier block.
    for certified_height in (1, 2):
        invalid_anchor = replace(
            chain.build_proof(1, 2).anchor or anchor,
            header=chain.blocks[certified_height - 1].header,
        )
        block_proof = replace(
            chain.build_proof(2),
            anchor=invalid_anchor,
            certificate=make_certificate(chain.blocks[certified_height - 1]),
        )
        assert get_failed_check(replace(chain.receipt(2, 0), block=block_proof))[0] == "link"


def test_anchor_certificate_without_anchor_block_is_rejected() -> None:
    receipt = make_small_chain().receipt(1, 0, certified_height=3)
    assert (
        get_failed_check(replace(receipt, block=replace(receipt.block, anchor=None)))[0] == "link"
    )


def test_receipt_from_other_network_is_rejected() -> None:
    other_genesis = replace(GENESIS, name="another")
    verification = verify_receipt(make_small_chain().receipt(1, 0), other_genesis)
    assert verification.checks[-1].message == "the block belongs to another network"


# The transaction and its outcome. In these tests the quorum signs any outcome, even an invalid one.


def build_receipt(
    transaction: Transaction, said: ExecutionResult = SETTLED, **changes: object
) -> Receipt:
    """Return the receipt for `transaction` in a block that contains one other transaction."""
    outcome = replace(make_outcome(transaction, said, 1, 0), **changes)
    second = make_payment(99)
    chain = Chain()
    outcomes = [outcome, make_outcome(second, SETTLED, 1, 1)]
    chain.add([(transaction, said), (second, SETTLED)], outcomes=outcomes)
    return chain.receipt(1, 0)


def test_parts_swapped_between_receipts_fail_verification() -> None:
    chain = make_small_chain()
    receipt, other = chain.receipt(1, 0), chain.receipt(1, 4)
    assert get_failed_check(replace(receipt, transaction=other.transaction))[0] == "identity"
    assert get_failed_check(replace(receipt, outcome=other.outcome))[0] == "identity"
    assert (
        get_failed_check(replace(receipt, transaction_path=other.transaction_path))[0] == "ordered"
    )
    assert get_failed_check(replace(receipt, outcome_path=other.outcome_path))[0] == "executed"
    assert get_failed_check(replace(receipt, block=chain.build_proof(2)))[0] == "ordered"


@pytest.mark.parametrize("grown", [True, False])
def test_wrong_length_merkle_path_is_rejected(grown: bool) -> None:
    receipt = make_small_chain().receipt(1, 0)
    path = receipt.outcome_path
    wrong_path = (*path, bytes(32)) if grown else path[:-1]
    assert get_failed_check(replace(receipt, outcome_path=wrong_path))[0] == "executed"


def test_malformed_transaction_bytes_are_rejected() -> None:
    receipt = make_small_chain().receipt(1, 0)
    for raw in (b"", b"\xc1", receipt.transaction + b"\0", receipt.transaction[:-1]):
        assert get_failed_check(replace(receipt, transaction=raw))[0] == "transaction"
    assert get_failed_check(replace(receipt, transaction=bytes(8_193)))[0] == "form"


def test_invalid_signatures_fail_despite_valid_certificate() -> None:
    valid = make_payment(1)
    witness = valid.witnesses[0]
    curve_order = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
    high_s = (curve_order - int.from_bytes(witness.signature[32:], "big")).to_bytes(32, "big")
    for witnesses, expected in [
        ((), "carries no signature"),
        ((witness, witness), "not sorted by key, each key once"),
        ((replace(witness, suite=1),), "suite is not known"),
        ((replace(witness, signature=witness.signature[:32] + high_s),), "high-s"),
        ((replace(witness, signature=make_payment(2).witnesses[0].signature),), "is not genuine"),
    ]:
        step, message = get_failed_check(build_receipt(replace(valid, witnesses=witnesses)))
        assert step == "signatures"
        assert expected in message
    multisig = sign_transaction(opening(), 2, 3)
    swapped = replace(multisig, witnesses=multisig.witnesses[::-1])
    assert (
        "sorted"
        in get_failed_check(build_receipt(swapped, ExecutionResult(opened=b"\x01" * 20)))[1]
    )


def build_transfer_with_deadline(valid_until_ms: int) -> Transfer:
    transaction = sign_transaction(replace(make_payment(1), valid_until_ms=valid_until_ms))
    assert isinstance(transaction, Transfer)
    return transaction


def test_deadline_range_is_inclusive() -> None:
    time_ms, validity_ms = TIME_MS + 1, GENESIS.parameters.max_validity_ms
    assert verify_receipt(build_receipt(build_transfer_with_deadline(time_ms)), GENESIS).ok
    assert verify_receipt(
        build_receipt(build_transfer_with_deadline(time_ms + validity_ms)), GENESIS
    ).ok
    assert (
        "after its deadline"
        in get_failed_check(build_receipt(build_transfer_with_deadline(time_ms - 1)))[1]
    )
    assert (
        "too far ahead"
        in get_failed_check(build_receipt(build_transfer_with_deadline(time_ms + validity_ms + 1)))[
            1
        ]
    )


def test_settlement_deadline_is_inclusive_and_enforced() -> None:
    time_ms = TIME_MS + 1
    on_time = sign_transaction(replace(make_payment(1), settle_by_ms=time_ms))
    late = sign_transaction(replace(make_payment(1), settle_by_ms=time_ms - 1))
    assert verify_receipt(build_receipt(on_time), GENESIS).ok
    assert "settle_by_ms" in get_failed_check(build_receipt(late))[1]
    assert verify_receipt(build_receipt(late, evidence.EXPIRED), GENESIS).ok


def test_wrong_chain_lane_or_field_is_rejected() -> None:
    foreign = replace(make_payment(1), chain=7)
    assert "another network" in get_failed_check(build_receipt(foreign))[1]
    assert (
        "another lane"
        in get_failed_check(build_receipt(sign_transaction(replace(make_payment(1), lane=1))))[1]
    )
    draft = opening()
    unsorted = sign_transaction(replace(draft, keys=draft.keys[::-1]))
    assert (
        "sorted" in get_failed_check(build_receipt(unsorted, ExecutionResult(opened=bytes(20))))[1]
    )


@pytest.mark.parametrize("reason", [RejectReason.WRONG_KEYS, RejectReason.UNKNOWN_ACCOUNT])
def test_unauthorized_rejection_does_not_consume_digest(
    reason: RejectReason,
) -> None:
    """An attacker can sign the payer's message with their own key and get that copy rejected
    first.
    """
    foreign_signed = sign_transaction(replace(make_payment(1), witnesses=()), 5)
    verification = verify_receipt(
        build_receipt(foreign_signed, ExecutionResult(Status.REJECTED, reason)), GENESIS
    )
    assert verification.ok
    assert verification.consumed is False
    assert "about these bytes only" in verification.checks[-1].sentence


REJECT = ExecutionResult(Status.REJECTED, RejectReason.INSUFFICIENT_FUNDS)


@pytest.mark.parametrize(
    ("said", "changes", "sentence"),
    [
        (SETTLED, {"version": 2}, "outcome version 2"),
        (SETTLED, {"lane": 1}, "another lane or height"),
        (SETTLED, {"height": 2}, "another lane or height"),
        (SETTLED, {"cause": 1}, "must be caused by a transaction"),
        (SETTLED, {"kind": 2}, "another kind"),
        (SETTLED, {"account": bytes(20)}, "another account"),
        (SETTLED, {"id": bytes(32)}, "another id"),
        (SETTLED, {"final": False}, "finality do not agree"),
        (SETTLED, {"reason": 105}, "settled outcome has a reason"),
        (SETTLED, {"findings": (ALLOWED_FINDING, FORBIDDEN_FINDING)}, "finding that forbids"),
        (SETTLED, {"opened": bytes(20)}, "cannot open"),
        (REJECT, {"reason": 0}, "not one for the ledger"),
        (REJECT, {"reason": 8}, "not one for the ledger"),
        (REJECT, {"reason": 65_535}, "not one for the ledger"),
        (REJECT, {"status": 6}, "unknown status"),
    ],
)
def test_inconsistent_outcome_is_rejected(
    said: ExecutionResult, changes: dict[str, object], sentence: str
) -> None:
    step, message = get_failed_check(build_receipt(make_payment(1), said, **changes))
    assert step == "outcome"
    assert sentence in message


HOLDS = replace(FORBIDDEN_FINDING, outcome=2)
QUEUED = {"status": 4, "final": False, "reason": RejectReason.INSUFFICIENT_FUNDS.number}
HELD = {"status": 5, "final": False, "reason": RejectReason.ROLLING_TOTAL.number}


@pytest.mark.parametrize(
    ("said", "findings", "status"),
    [(QUEUED, (ALLOWED_FINDING,), Status.QUEUED), (HELD, (ALLOWED_FINDING, HOLDS), Status.HELD)],
)
def test_interim_outcome_verifies_with_interim_exit_code(
    said: dict[str, object], findings: tuple[Finding, ...], status: Status
) -> None:
    verification = verify_receipt(
        build_receipt(make_payment(1), SETTLED, **said, findings=findings), GENESIS
    )
    assert verification.ok, verification.failed
    assert verification.exit_code == EXIT_INTERIM
    assert (verification.height, verification.status, verification.consumed) == (1, status, True)
    assert "interim, true as of height 1" in verification.checks[-1].sentence


@pytest.mark.parametrize(
    ("said", "changes", "sentence"),
    [
        (QUEUED, {"final": True}, "finality do not agree"),
        (HELD, {"final": True}, "finality do not agree"),
        (QUEUED, {"reason": 0}, "not one for the ledger"),
        (QUEUED, {"reason": 101}, "no payment waits for this reason"),
        (HELD, {"reason": 105}, "no payment waits for this reason"),
        (QUEUED, {"findings": (HOLDS,)}, "findings do not say"),
        (HELD, {"findings": (ALLOWED_FINDING,)}, "findings do not say"),
        (HELD, {"findings": (HOLDS, FORBIDDEN_FINDING)}, "findings do not say"),
        (QUEUED, {"opened": bytes(20)}, "cannot open"),
    ],
)
def test_inconsistent_interim_outcome_is_rejected(
    said: dict[str, object], changes: dict[str, object], sentence: str
) -> None:
    step, message = get_failed_check(build_receipt(make_payment(1), SETTLED, **said | changes))
    assert step == "outcome"
    assert sentence in message


def test_payment_can_be_pending_only_before_settlement_deadline() -> None:
    assert (
        "only a payment"
        in get_failed_check(build_receipt(sign_transaction(opening(), 2), SETTLED, **QUEUED))[1]
    )
    on_time, late = (
        sign_transaction(replace(make_payment(1), settle_by_ms=TIME_MS + offset_ms))
        for offset_ms in (1, 0)
    )
    assert verify_receipt(build_receipt(on_time, SETTLED, **QUEUED), GENESIS).ok
    assert "waits after settle_by_ms" in get_failed_check(build_receipt(late, SETTLED, **QUEUED))[1]


def test_only_successful_account_opening_has_new_account_id() -> None:
    draft = sign_transaction(opening(), 2)
    assert verify_receipt(build_receipt(draft, ExecutionResult(opened=b"\x01" * 20)), GENESIS).ok
    assert get_failed_check(build_receipt(draft, ExecutionResult(opened=b"")))[0] == "outcome"
    assert (
        get_failed_check(build_receipt(draft, ExecutionResult(opened=b"\x01" * 19)))[0] == "outcome"
    )
    rejected = ExecutionResult(Status.REJECTED, RejectReason.NOT_PERMITTED, opened=b"\x01" * 20)
    assert get_failed_check(build_receipt(draft, rejected))[0] == "outcome"


def test_outcome_index_must_match_tree_position() -> None:
    receipt = build_receipt(make_payment(1), index=1)
    assert get_failed_check(receipt)[0] == "ordered"


def test_unknown_receipt_version_is_rejected() -> None:
    assert "version 2" in get_failed_check(replace(make_small_chain().receipt(1, 0), version=2))[1]


# Accounts.

SEED, OWNER = b"\x09" * 16, b"\x11" * 20


def build_account_state(accounts: int) -> tuple[StateMap, dict[bytes, bytes]]:
    blind = derive_blinding_salt(SEED, 1)
    owners = {sha256(bytes([n % 256, n // 256])).digest()[:20]: b"record" for n in range(accounts)}
    owners[OWNER] = b"my record"
    leaves = {
        sha256(b"account/" + owner).digest(): leaf_hash(b"account/" + owner, value, blind)
        for owner, value in owners.items()
    }
    state = StateMap()
    state.load(sorted(leaves.items()))
    return state, leaves


def verify_account(account, value, blind, proof, block, genesis):
    return Verifier(genesis).record(ACCOUNT_KEY_PREFIX + account, value, blind, proof, block)


def chain_with_state_root(root: bytes) -> Chain:
    chain = Chain()
    chain.add([(make_payment(1), SETTLED)], state_root=root)
    return chain


@pytest.mark.parametrize("accounts", [0, 10, 1_000])
def test_account_inclusion_and_non_inclusion_proofs_verify(accounts: int) -> None:
    state, _ = build_account_state(accounts)
    block = chain_with_state_root(state.root).build_proof(1)
    blind = derive_blinding_salt(SEED, 1)
    inclusion_proof = state.prove(sha256(b"account/" + OWNER).digest())
    unknown_account = b"\x12" * 20
    absence_proof = state.prove(sha256(b"account/" + unknown_account).digest())

    verification = verify_account(OWNER, b"my record", blind, inclusion_proof, block, GENESIS)
    assert verification.ok, verification.failed
    assert (verification.height, verification.status, verification.assurance) == (1, None, "BFT")
    assert verification.consumed is None
    assert verify_account(unknown_account, None, bytes(32), absence_proof, block, GENESIS).ok

    assert not verify_account(OWNER, b"my records", blind, inclusion_proof, block, GENESIS).ok
    assert not verify_account(OWNER, b"my record", bytes(32), inclusion_proof, block, GENESIS).ok
    assert not verify_account(OWNER, None, bytes(32), inclusion_proof, block, GENESIS).ok
    assert not verify_account(
        unknown_account, b"my record", blind, inclusion_proof, block, GENESIS
    ).ok
    assert not verify_account(
        unknown_account, b"my record", blind, absence_proof, block, GENESIS
    ).ok
    forged = replace(block, result=Result(bytes(32), block.result.receipts_root))
    assert not verify_account(OWNER, b"my record", blind, inclusion_proof, forged, GENESIS).ok
