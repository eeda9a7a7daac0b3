"""Offline verification of receipts and state proofs against the genesis document.

This module defines the checks and their order. It imports only `tallystick.network.wire` and
`tallystick.network.proofs`, so that an auditor can read all of the code involved. It does not check
whether a key was authorized for an account, because the quorum established that during execution.

In this package, outcome rules are in `outcome_checks`, Merkle paths in `inclusion_checks`, exit
codes in `verification_result` and file formats in `json_format`. Most check messages are published
in `tests/vectors/receipts.json` and repeated by the JavaScript verifier.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from hashlib import sha256
from itertools import pairwise
from typing import Final

from msgspec.structs import replace as replace_fields

from tallystick.network.proofs.epoch_steps import get_start_epoch, list_epochs_in_proof
from tallystick.network.proofs.inclusion_checks import build_inclusion_steps
from tallystick.network.proofs.merkle import leaf_hash, verify_inclusion
from tallystick.network.proofs.outcome_checks import (
    UNAUTHORISED,
    check_outcome,
    decode_proof_transaction,
    moved_amount,
    resolves_pending_payment,
)
from tallystick.network.proofs.payment_details import (
    Account,
    ExpectedPayment,
    compare_payment_fields,
    decode_legs_by_side,
    decode_pending_action,
    find_closest_leg,
)
from tallystick.network.proofs.receipts import (
    BLOCK_PROOF,
    INTERIM_STATUSES,
    RECEIPT,
    BlockProof,
    EpochStep,
    Outcome,
    Receipt,
    Status,
)
from tallystick.network.proofs.state_proof import NO_BLIND, StateProof, verify_state_proof
from tallystick.network.proofs.state_proof import leaf_hash as state_leaf
from tallystick.network.proofs.trust import get_shared_trust
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import (
    EXIT_INTERIM,
    EXIT_NOT_VERIFIED,
    EXIT_VERIFIED,
    Check,
    Step,
    Verdict,
    check_well_formed,
    require_proof,
    run_checks,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import Header, compute_link
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.keys import is_low_s, verify_spend_signature
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.reason_codes import reason_from_number
from tallystick.network.wire.transactions import (
    SUITE_SECP256K1_EIP712,
    Transaction,
)
from tallystick.network.wire.transactions.codec import (
    body_id,
    starts_with_fields,
    unknown_kind_number,
)

ACCOUNT_KEY_PREFIX: Final = b"account/"
"""The prefix of an account's state key, which is followed by the 20-byte account id."""

_ASSURANCE: Final = {"pbft": "BFT", "raft": "CFT"}


def verify_receipt(
    receipt: Receipt,
    genesis: Genesis,
    *,
    payee: Account | None = None,
    payer: Account | None = None,
    amount: str | Decimal | None = None,
    asset: str | None = None,
    reference: PaymentId | bytes | str | None = None,
) -> Verdict:
    """Verify a receipt offline, trusting only the genesis document.

    An authentic receipt can belong to a different payment or to a rejected one. If you pass any
    expected value, verification also requires that the payment settled and matches it. A mismatch
    is reported as a failed check that is named after the field.

    With several legs, one leg that the sender pays must match all expected values. A capture is
    compared by the captured amount. An authorization, a committed side of a deal and a queued
    payment have not settled.

    Args:
        receipt: The receipt to verify.
        genesis: The network's genesis document.
        payee: The expected payee account, as 20 bytes or 40 hex digits.
        payer: The expected payer account, as 20 bytes or 40 hex digits.
        amount: The expected amount in major units, such as "12.50" or a `Decimal`.
        asset: The expected asset code, such as "USD".
        reference: The expected payment id, as text or 32 bytes.

    Returns:
        A `Verdict` whose `ok` is True if the receipt is authentic and matches all expected
        values. An invalid receipt gives a failed verdict, not an exception.

    Raises:
        Refused: The genesis document has no valid validator set.
    """
    verifier = Verifier(genesis)
    expected = ExpectedPayment(payee, payer, amount, asset, reference)
    return verifier.verify_expected_payment(verifier.receipt(receipt), expected)


class Verifier:
    """Verifies proofs for one network.

    It caches the most recent block proof, so consecutive receipts from one block verify it only
    once.
    """

    __slots__ = (
        "_block",
        "_block_checks",
        "_digester",
        "_epochs",
        "_exponents",
        "_members",
        "_newest_members",
        "chain",
        "genesis",
        "missing_epoch",
        "trust",
    )

    def __init__(self, genesis: Genesis) -> None:
        """Raises `Refused(BAD_FIELD)` if `genesis` has no valid validator set."""
        genesis_digest = genesis_hash(genesis)
        self.genesis = genesis
        self.chain = chain_of(genesis_digest)
        self._digester = Digester(Domain(self.chain, genesis_digest))
        self._exponents = {asset.code: asset.exponent for asset in genesis.assets}
        self.trust = get_shared_trust(genesis)
        self.missing_epoch = 0
        """The latest epoch that a proof needed and `trust` lacked, or 0."""
        self._members = MemberSet.from_genesis(genesis)
        keys = tuple(checkpoint_key.key for checkpoint_key in genesis.checkpoint_keys)
        self._newest_members = EpochMembers(0, genesis.members, keys)
        self._epochs: tuple[EpochStep, ...] | None = ()
        """The validator set changes that lead to `_members`. None if the last ones were invalid."""
        self._block: BlockProof | None = None
        self._block_checks: tuple[Check, ...] = ()

    @property
    def newest_members(self) -> EpochMembers:
        """The validator set of the latest epoch seen in any verified proof or known to `trust`."""
        if self.trust.epoch > self._newest_members.epoch:
            with suppress(Refused):  # reported when a proof needs the invalid step
                self._newest_members = self.trust.get_step(self.trust.epoch).members
        return self._newest_members

    def attach_steps(self, block: BlockProof, shared: tuple[EpochStep, ...]) -> BlockProof:
        """Return a block proof of a statement or batch with its own validator set changes.

        They come from the `shared` ones or from `trust`. Raises `Refused` if any is in neither.
        """
        start_epoch = get_start_epoch(shared)
        if not start_epoch:
            return replace_fields(block, epochs=shared[: block.certificate.epoch])
        self._check_epoch_chain(shared)
        epochs = list_epochs_in_proof(block.certificate.epoch)
        return replace_fields(block, epochs=tuple(map(self._get_known_epoch_step, epochs)))

    def digest(self, transaction: Transaction) -> bytes:
        """Return the 32-byte EIP-712 digest of a transaction on this network."""
        return self._digester.digest(transaction)

    def receipt(self, receipt: Receipt) -> Verdict:
        checks = run_checks([("form", lambda: check_well_formed(RECEIPT, receipt))])
        if checks[-1].ok:
            checks += self._check_block_proof(receipt.block)
        if checks[-1].ok:
            checks += self._check_transaction(receipt)
        outcome = receipt.outcome
        result = self._build_result(checks, receipt.block, outcome.status, outcome.reason)
        if not result.ok:
            return result
        legs, counterparty_legs = decode_legs_by_side(
            receipt.transaction, self._exponents, moved_amount(outcome)
        )
        if not legs:
            return replace(result, action=decode_pending_action(receipt.transaction))
        payment = legs[0] if len(legs) == 1 else None
        return replace(result, payment=payment, legs=legs, counterparty_legs=counterparty_legs)

    def verify_expected_payment(self, verdict: Verdict, expected: ExpectedPayment) -> Verdict:
        """Extend a receipt's verdict with checks that the expected payment has settled."""
        if not verdict.ok or not expected.field_names:
            return verdict

        def check_settled() -> str:
            status_name = verdict.status.name.lower() if verdict.status else "not a payment"
            require_proof(
                verdict.status is Status.SETTLED, f"the payment did not settle: it is {status_name}"
            )
            return "the payment has settled"

        def make_match_step(name: str, mismatch_message: str, actual_value: str) -> Step:
            def check_match() -> str:
                require_proof(not mismatch_message, mismatch_message)
                return f"as expected, {actual_value}"

            return name, check_match

        steps: list[Step] = [("settled", check_settled)]
        leg = verdict.payment or find_closest_leg(verdict.legs, expected, self._exponents)
        for name, mismatch_message, actual_value in compare_payment_fields(
            leg, expected, self._exponents
        ):
            steps.append(make_match_step(name, mismatch_message, actual_value))
        checks = verdict.checks + run_checks(steps)
        if not checks[-1].ok:
            return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
        return replace(verdict, checks=checks, payment=leg)

    def block(self, block: BlockProof) -> Verdict:
        """Verify a block's header, result and quorum certificate."""
        checks = run_checks([("form", lambda: check_well_formed(BLOCK_PROOF, block))])
        if checks[-1].ok:
            checks += self._check_block_proof(block)
        return self._build_result(checks, block)

    def verify_signed_statement(
        self,
        epochs: tuple[EpochStep, ...],
        height: int,
        check_signatures: Callable[[MemberSet], str],
        name: str = "certificate",
    ) -> Verdict:
        """Verify that the validators of a given epoch signed a statement, such as a checkpoint.

        `epochs` holds the validator set changes that lead to that epoch, and `height` is the
        block that the statement is about. `check_signatures` checks the signatures, and returns a
        message or raises `Refused`. Its result is reported as the check `name`.
        """
        steps: list[Step] = [
            ("members", lambda: self._check_epoch_chain(epochs)),
            (name, lambda: check_signatures(self._members)),
        ]
        checks = run_checks(steps)
        if not checks[-1].ok:
            return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
        assurance = _ASSURANCE[self.genesis.engine]
        return Verdict(
            ok=True, exit_code=EXIT_VERIFIED, checks=checks, assurance=assurance, height=height
        )

    def verify_signer_set(self, block: BlockProof, epoch_step: EpochStep | None) -> MemberSet:
        """Return the validators that may sign statements about a block that is already verified.

        They are those of the block's epoch, or of the next one if `epoch_step` leads to it. Raises
        `Refused` if the step is invalid.
        """
        previous_step = block.epochs[-1] if block.epochs else None
        if epoch_step is None:
            return self.trust.get_members(previous_step)
        self.trust.check_step(epoch_step, previous_step)
        self.trust.check_consistency(epoch_step)
        require_proof(
            block.header.height <= epoch_step.header.height,
            "the block is later than the end of its epoch",
        )
        if epoch_step.members.epoch > self._newest_members.epoch:
            self._newest_members = epoch_step.members
        return self.trust.get_members(epoch_step)

    def record(
        self, key: bytes, value: bytes | None, blind: bytes, proof: StateProof, block: BlockProof
    ) -> Verdict:
        """Verify that the state record at `key` was `value` after `block` (None means absent)."""

        def check_state() -> str:
            require_proof(
                value is not None or blind == NO_BLIND,
                "the blinding value must be zero for a record that does not exist",
            )
            leaf = None if value is None else state_leaf(key, value, blind)
            key_hash = sha256(key).digest()
            is_valid = verify_state_proof(block.result.state_root, key_hash, leaf, proof)
            require_proof(is_valid, "the proof of this record does not match the state root")
            contents = "no such record" if value is None else "exactly this record"
            return f"the state after height {block.header.height} contains {contents}"

        checks = self.block(block).checks
        if checks[-1].ok:
            checks += run_checks([("state", check_state)])
        return self._build_result(checks, block)

    def _build_result(
        self, checks: tuple[Check, ...], block: BlockProof, status: int = 0, reason: int = 0
    ) -> Verdict:
        if not checks[-1].ok:
            return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
        reject_reason = reason_from_number(reason)
        return Verdict(
            ok=True,
            exit_code=EXIT_INTERIM if status in INTERIM_STATUSES else EXIT_VERIFIED,
            checks=checks,
            assurance=_ASSURANCE[self.genesis.engine],
            height=block.header.height,
            time_ms=block.header.time_ms,
            status=Status(status) if status else None,
            reason=reject_reason,
            consumed=(reject_reason not in UNAUTHORISED) if status else None,
        )

    # Block checks: the header belongs to this network, and a quorum signed this block or a later
    # one.

    def _check_block_proof(self, block: BlockProof) -> tuple[Check, ...]:
        # the proof is immutable and referenced here, so identity implies equality
        if block is not self._block:
            self._block_checks = run_checks(
                [
                    ("members", lambda: self._check_epoch_chain(block.epochs)),
                    ("header", lambda: self._check_header(block.header)),
                    ("link", lambda: self._check_block_hash(block)),
                    ("certificate", lambda: self._check_certificate(block)),
                ]
            )
            # A proof that failed for lack of a validator set change may verify later.
            self._block = block if self._block_checks[-1].ok else None
        return self._block_checks

    def _check_header(self, header: Header) -> str:
        return self.trust.check_header(header, self._members)

    def _check_epoch_chain(self, epochs: tuple[EpochStep, ...]) -> str:
        """Verify a proof's validator set changes, starting from genesis or from a known change."""
        if epochs == self._epochs:
            epoch = self._members.epoch
            return f"the validator set of epoch {epoch} is derived from the genesis document"
        self._epochs = None  # stays None if a check below fails
        start_epoch = get_start_epoch(epochs)
        require_proof(
            not start_epoch or len(epochs) == bounds.EPOCHS_RECENT,
            f"a proof after epoch {bounds.EPOCHS_PROVEN_MAX} must carry exactly the last "
            f"{bounds.EPOCHS_RECENT} validator set changes",
        )
        previous_step = self._get_known_epoch_step(start_epoch) if start_epoch else None
        for step in epochs:
            self.trust.check_step(step, previous_step)
            self.trust.check_consistency(step)
            if step.members.epoch > self._newest_members.epoch:
                self._newest_members = step.members
            previous_step = step
        if start_epoch:
            self.trust.extend(epochs[self.trust.epoch - start_epoch :])
        self._members = self.trust.get_members(previous_step)
        self._epochs = epochs
        epoch = self._members.epoch
        return f"{epoch} certified changes lead from genesis to the validator set of epoch {epoch}"

    def _get_known_epoch_step(self, epoch: int) -> EpochStep:
        if epoch > self.trust.epoch:
            self.missing_epoch = max(self.missing_epoch, epoch)
        return self.trust.get_step(epoch)

    def _check_block_hash(self, block: BlockProof) -> str:
        """Check that the certificate covers the block, directly or through a later block."""
        block_hash = compute_link(block.header, block.result)
        height = block.header.height
        certified_hash = block.certificate.link
        if block.anchor is None:
            require_proof(block_hash == certified_hash, "the certificate is about another link")
            return f"the block hash {block_hash.hex()} matches the quorum certificate"
        anchor = block.anchor
        self._check_header(anchor.header)
        anchor_hash = compute_link(anchor.header, anchor.result)
        require_proof(anchor_hash == certified_hash, "the certificate is about another link")
        size, root = anchor.header.height, anchor.header.history_root
        require_proof(
            verify_inclusion(leaf_hash(block_hash), height, size, anchor.path, root),
            "the later block's history does not lead to this block's link",
        )
        hash_hex = block_hash.hex()
        return f"the block hash {hash_hex} is in the history tree certified at height {size}"

    def _check_certificate(self, block: BlockProof) -> str:
        header = block.header if block.anchor is None else block.anchor.header
        epoch_boundary = self._epochs[-1].header.height if self._epochs else 0
        require_proof(block.header.height > epoch_boundary, "the block is older than its epoch")
        message = self.trust.check_quorum_signatures(block.certificate, header, self._members)
        self.trust.check_within_epoch(block.header)
        return message

    # Receipt checks: the sender signed the transaction, the block includes it, and the quorum
    # certified its outcome.

    def _check_transaction(self, receipt: Receipt) -> tuple[Check, ...]:
        raw, outcome, header = receipt.transaction, receipt.outcome, receipt.block.header
        if unknown_kind_number(raw) is not None:
            return self._check_unknown_transaction(receipt)
        try:
            transaction = decode_proof_transaction(raw)
        except Refused as refusal:
            return (Check("transaction", ok=False, sentence=refusal.detail),)
        was_pending = resolves_pending_payment(outcome)
        return run_checks(
            [
                (
                    "transaction",
                    lambda: self._check_network_and_deadline(transaction, header, was_pending),
                ),
                ("identity", lambda: self._check_outcome_ids(transaction, raw, outcome)),
                ("signatures", lambda: _check_signatures(transaction, outcome.digest)),
                *build_inclusion_steps(receipt),
                ("outcome", lambda: check_outcome(transaction, receipt)),
            ]
        )

    def _check_unknown_transaction(self, receipt: Receipt) -> tuple[Check, ...]:
        """Check a receipt whose transaction type is unknown to this software release.

        The transaction's fields and signatures cannot be checked here, and are left to the
        validators that signed the block.
        """
        raw, outcome = receipt.transaction, receipt.outcome

        def check_envelope() -> str:
            lane = self.genesis.lane
            is_match = starts_with_fields(
                raw, outcome.kind, self.chain, lane, outcome.account, outcome.id
            )
            require_proof(is_match, "the transaction is for another network, or not the outcome's")
            return (
                f"the transaction is for this network, and of kind {outcome.kind}, which this "
                "release does not know: only the validators that signed the block have checked "
                "its fields and signatures"
            )

        def check_body_id() -> str:
            require_proof(body_id(raw) == outcome.body_id, "the outcome is about other bytes")
            return "the transaction matches the outcome's body id"

        return run_checks(
            [
                ("transaction", check_envelope),
                ("identity", check_body_id),
                *build_inclusion_steps(receipt),
                ("outcome", lambda: check_outcome(None, receipt)),
            ]
        )

    def _check_network_and_deadline(
        self, transaction: Transaction, header: Header, was_pending: bool
    ) -> str:
        require_proof(transaction.chain == self.chain, "the transaction is for another network")
        require_proof(transaction.lane == self.genesis.lane, "the transaction is for another lane")
        error = transaction.find_field_error()
        require_proof(error is None, error or "")
        if was_pending:  # an earlier block ordered it before its deadline
            return "the transaction's bytes are canonical and for this network"
        validity_ms = transaction.valid_until_ms - header.time_ms
        require_proof(validity_ms >= 0, "the transaction was ordered after its deadline")
        validity_ms_max = self.genesis.parameters.max_validity_ms
        require_proof(
            validity_ms <= validity_ms_max,
            "the transaction's deadline lay too far ahead when it was ordered",
        )
        return "the transaction's bytes are canonical, for this network, and within its deadline"

    def _check_outcome_ids(self, transaction: Transaction, raw: bytes, outcome: Outcome) -> str:
        require_proof(body_id(raw) == outcome.body_id, "the outcome is about other bytes")
        digest = self.digest(transaction)
        require_proof(digest == outcome.digest, "the outcome is about another digest")
        return f"the transaction matches the outcome's body id and digest {digest.hex()}"


def _check_signatures(transaction: Transaction, digest: bytes) -> str:
    witnesses = transaction.witnesses
    require_proof(bool(witnesses), "the transaction carries no signature")
    require_proof(
        len(witnesses) <= bounds.SIGNATURES_MAX, "the transaction carries too many signatures"
    )
    is_sorted = all(left.key < right.key for left, right in pairwise(witnesses))
    require_proof(is_sorted, "the signatures are not sorted by key, each key once")
    for witness in witnesses:
        require_proof(witness.suite == SUITE_SECP256K1_EIP712, "the signature suite is not known")
        require_proof(is_low_s(witness.signature), "a signature is in high-s form")
        is_valid = verify_spend_signature(witness.key, digest, witness.signature)
        require_proof(is_valid, f"the signature of key {witness.key.hex()} is not genuine")
    keys = ", ".join(witness.key.hex() for witness in witnesses)
    return f"signed by {keys}"
