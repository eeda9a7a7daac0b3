"""The second step of a recovery: verifies the survivors' reports and selects the block from which
the network resumes, called the tip.

Every final block has q of the n validators' votes, so any n − q + 1 reports include one of its
voters. The tip is the highest certificate under PBFT and the most up-to-date log under Raft. A plan
depends only on the genesis document and the reports, so every operator recomputes it.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from tallystick.consensus.raft.state import EngineRecord as RaftRecord
from tallystick.network.proofs.merkle import merkle_root
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.blocks import NO_CHANGE, compute_link
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import BodyId, Height, Link, NodeId, View
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.membership import EpochMembers, members_digest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.ledger.block_data import BlockData
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import VerifyVote
from tallystick.node.core.signing_history import is_same_validator
from tallystick.node.maintenance.disaster.report import (
    PendingBlock,
    Report,
    SignedReport,
    build_report_message,
)
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.storage.memory_store import MemoryStore


@dataclass(frozen=True, slots=True)
class Plan:
    """The state from which a network resumes."""

    genesis: Genesis
    generation: int
    members: EpochMembers
    """The validator set of the latest epoch that any report has reached."""
    next_members: EpochMembers | None
    """The validator set that follows the tip, if the tip closes the epoch."""
    reporters: tuple[NodeId, ...]
    """The validators of `members` that have reported."""
    final_height: Height
    """The height of the last block that is final in a reporter's ledger."""
    final_link: Link
    blocks: tuple[PendingBlock, ...]
    """The chain from above `final_height` to the tip, with all transactions. Any of these blocks
    may have been final on a lost validator.
    """
    certificate: Certificate | None
    """PBFT: the tip's certificate."""
    log: RaftRecord | None
    """Raft: the log that ends with the tip."""

    @property
    def epoch(self) -> int:
        return self.members.epoch

    @property
    def tip_height(self) -> Height:
        return Height(self.final_height + len(self.blocks))

    @property
    def tip_block_hash(self) -> Link:
        return compute_pending_block_hash(self.blocks[-1]) if self.blocks else self.final_link


def build_plan(
    genesis: Genesis, signed_reports: Sequence[SignedReport], verify: VerifyVote = verify_vote
) -> Plan:
    """Verify the reports and return the plan that they determine.

    Raises `OperationalError` if a report is invalid, or if the reports do not prove that the plan
    keeps every final block.
    """
    reports = [signed.report for signed in signed_reports]
    _check_same_recovery(genesis, reports)
    validator_sets = _verify_certificates(genesis, reports, verify)
    members = validator_sets[-1]
    member_reports = _select_member_reports(signed_reports, members, validator_sets, verify)
    reporters = _list_signers(member_reports)
    _check_signatures(signed_reports, validator_sets, verify)
    _check_report_count(genesis, members, reporters, "the network has")

    final_certificate = max(
        (report.final for report in reports if report.final is not None),
        key=lambda certificate: certificate.height,
        default=None,
    )
    if final_certificate is None:
        final_height = Height(0)
        final_hash = Ledger(genesis, MemoryStore()).link
    else:
        final_height = final_certificate.height
        final_hash = final_certificate.link

    current_reports = [report for report in reports if report.epoch == members.epoch]
    is_pbft = genesis.engine == "pbft"
    certificate = select_highest_certificate(current_reports) if is_pbft else None
    # Unlike a certificate, a log is proven only by the signature on its report.
    log_reports = [report for report in member_reports if report.epoch == members.epoch]
    log = None if is_pbft else select_longest_log(log_reports)
    tip_hash = final_hash
    if certificate is not None:
        tip_hash = certificate.link
    elif log is not None:
        tip_hash = Link(log.rows[-1].link if log.rows else log.final_link)
    blocks = _collect_blocks(current_reports, tip_hash, final_height, final_hash)
    next_members = _find_next_members(current_reports, blocks)
    if next_members is not None:
        next_reports = _select_member_reports(signed_reports, next_members, validator_sets, verify)
        check_next_epoch_reports(genesis, next_members, _list_signers(next_reports))
    return Plan(
        genesis,
        reports[0].generation,
        members,
        next_members,
        reporters,
        final_height,
        final_hash,
        blocks,
        certificate,
        log,
    )


# -- Selecting the tip -----------------------------------------------------------------------------


def count_required_reports(members: MemberSet) -> int:
    """Return n − q + 1, the smallest number of validators that intersects every quorum."""
    return len(members) - members.quorum + 1


def select_highest_certificate(reports: Sequence[Report]) -> Certificate | None:
    """Return the highest prepared or commit certificate of the reports' epoch, as a view change
    would.
    """
    certificates = [
        certificate
        for report in reports
        for certificate in (report.high, report.final)
        if certificate is not None and certificate.epoch == report.epoch
    ]
    return max(certificates, key=certificate_sort_key, default=None)


def select_longest_log(reports: Sequence[Report]) -> RaftRecord | None:
    """Return the most up-to-date Raft log, as an election would. A ledger's last certificate counts
    as a log that ends with its block.
    """
    logs = [report.log for report in reports if report.log is not None]
    logs += [
        RaftRecord(View(0), None, final.height, final.view, final.link, ())
        for report in reports
        if (final := report.final) is not None and final.epoch == report.epoch
    ]
    return max(logs, key=raft_log_sort_key, default=None)


def certificate_sort_key(certificate: Certificate) -> tuple[int, int, bool]:
    """Return the sort key of a PBFT certificate: its view, its height and whether it commits."""
    return (*certificate.rank, certificate.commits)


def raft_log_sort_key(log: RaftRecord) -> tuple[int, int]:
    """Return the sort key of a Raft log: the term and the height of its last entry."""
    return log.rows[-1].term if log.rows else log.final_term, log.final_height + len(log.rows)


def compute_pending_block_hash(block: PendingBlock) -> Link:
    return compute_link(block.data.header, block.data.result)


def _list_signers(reports: Sequence[Report]) -> tuple[NodeId, ...]:
    return tuple(sorted({report.signer for report in reports}))


def _collect_blocks(
    reports: Sequence[Report], tip_hash: Link, final_height: Height, final_hash: Link
) -> tuple[PendingBlock, ...]:
    """Return the blocks between the last final one and the tip. Any report may supply a block or a
    transaction, because both are identified by their hashes.
    """
    reported_blocks = [block for report in reports for block in report.blocks]
    bodies: dict[BodyId, bytes] = {}
    for block in reported_blocks:
        bodies.update(zip(body_ids(block.bodies), block.bodies, strict=True))
    chain: list[PendingBlock] = []
    block_hash = tip_hash
    while block_hash != final_hash:
        candidates = [
            block.data
            for block in reported_blocks
            if compute_pending_block_hash(block) == block_hash
        ]
        data = next((data for data in candidates if _has_all_transactions(data, bodies)), None)
        if data is None or data.header.height <= final_height:
            raise OperationalError(
                f"block {block_hash.hex()} may be final, but no report contains it with all its "
                "transactions. Add the report of another survivor"
            )
        chain.append(PendingBlock(data, tuple(bodies[body_id] for body_id in data.body_ids())))
        block_hash = Link(data.header.parent_link)
    return tuple(reversed(chain))


def _has_all_transactions(data: BlockData, bodies: dict[BodyId, bytes]) -> bool:
    """Return True if a block lists the transactions that its header commits to, and all of them are
    available. The block hash does not cover the list itself.
    """
    if len(data.ids) % 32:
        return False
    ids = data.body_ids()
    return merkle_root(ids) == data.header.tx_root and all(body_id in bodies for body_id in ids)


def _find_next_members(
    reports: Sequence[Report], blocks: tuple[PendingBlock, ...]
) -> EpochMembers | None:
    """Return the validator set that follows the tip, or None if the epoch continues."""
    if not blocks:
        return None
    digest = blocks[-1].data.result.next_epoch
    if digest == NO_CHANGE:
        return None
    for report in reports:
        for members in report.next_members:
            if members_digest(members) == digest:
                return members
    raise OperationalError(
        f"block {blocks[-1].data.header.height:,} changes the validator set, but no report "
        "contains the new set. Add the report of another survivor"
    )


# -- Verifying reports -----------------------------------------------------------------------------


def check_next_epoch_reports(
    genesis: Genesis, next_members: EpochMembers, reporters: tuple[NodeId, ...]
) -> None:
    """Raise `OperationalError` unless the reports also prove that the next epoch decided nothing.
    The lost validators may have finalized the tip and continued without the survivors.
    """
    subject = "the last block changes the validator set, and the new set has"
    _check_report_count(genesis, next_members, reporters, subject)


def _check_report_count(
    genesis: Genesis, members: EpochMembers, reporters: tuple[NodeId, ...], subject: str
) -> None:
    member_set = MemberSet.of(members, genesis.engine)
    required = count_required_reports(member_set)
    if len(reporters) < required:
        absent = ", ".join(member.name for member in members.members if member.id not in reporters)
        raise OperationalError(
            f"too few reports: {subject} {len(member_set)} validators and a quorum of "
            f"{member_set.quorum}, so a recovery needs reports from {required} of them, but has "
            f"{len(reporters)}. The others ({absent}) form a quorum, and may have finalized "
            "payments that no report contains. Add the report of another survivor"
        )


def _check_same_recovery(genesis: Genesis, reports: Sequence[Report]) -> None:
    """Raise `OperationalError` unless all reports are for this network and for one generation."""
    if not reports:
        raise OperationalError("a recovery plan needs the survivors' reports, but none was given")
    network = chain_of(genesis_hash(genesis)), genesis.lane
    generation = max(report.generation for report in reports)
    for report in reports:
        if (report.chain, report.lane) != network:
            raise OperationalError(
                f"the report of validator {report.signer} is for another network"
            )
        if report.generation != generation:
            raise OperationalError(
                f"the report of validator {report.signer} is for generation {report.generation}, "
                f"but another is for generation {generation}. Leave it out, or ask its operator "
                f"to run `tallystick recover freeze --generation {report.generation + 1}`"
            )


def _verify_certificates(
    genesis: Genesis, reports: Sequence[Report], verify: VerifyVote
) -> list[EpochMembers]:
    """Verify the reports' epoch changes and certificates, and return each epoch's validator set."""
    epochs = Epochs(genesis, verify)
    validator_sets = [EpochMembers(0, genesis.members)]
    for report in reports:
        try:
            for step in report.epochs[len(validator_sets) - 1 :]:
                if step.members.epoch != len(validator_sets):
                    raise Refused(RejectReason.BAD_CERTIFICATE, "its epochs are out of order")
                epochs.apply_epoch_step(step)
                validator_sets.append(step.members)
            for certificate in (report.final, report.high):
                if certificate is not None:
                    epochs.verify_certificate(certificate)
            if report.final is not None and not report.final.commits:
                raise Refused(RejectReason.BAD_CERTIFICATE, "its last block is not final")
            if report.epochs and (
                report.final is None or report.final.height < report.epochs[-1].header.height
            ):
                raise Refused(RejectReason.BAD_CERTIFICATE, "its last block precedes its epoch")
        except Refused as error:
            raise OperationalError(
                f"the report of validator {report.signer} is invalid: {error.detail}. Leave it out"
            ) from None
    return validator_sets


def _select_member_reports(
    signed_reports: Sequence[SignedReport],
    members: EpochMembers,
    validator_sets: Sequence[EpochMembers],
    verify: VerifyVote,
) -> list[Report]:
    """Return the reports that a validator of `members` signed.

    A report from an earlier epoch counts, because a freeze also binds later epochs. It may be
    signed with the key that the validator replaced in the last change.
    """
    previous_members = validator_sets[members.epoch - 1].members if members.epoch else ()
    reports = []
    for signed_report in signed_reports:
        message = build_report_message(signed_report.report)
        for member in members.members:
            if member.id != signed_report.report.signer:
                continue
            keys = {member.vote_key}
            if signed_report.report.epoch < members.epoch:
                keys |= {
                    entry.vote_key for entry in previous_members if is_same_validator(entry, member)
                }
            if any(verify(key, message, signed_report.signature) for key in keys):
                reports.append(signed_report.report)
    return reports


def _check_signatures(
    signed_reports: Sequence[SignedReport],
    validator_sets: Sequence[EpochMembers],
    verify: VerifyVote,
) -> None:
    """Raise `OperationalError` unless a past, present or future validator signed each report.

    Only a past or present validator can announce a future one.
    """
    announced_sets: list[EpochMembers] = []
    unverified_reports: list[SignedReport] = []
    for signed in signed_reports:
        if _is_signed_by_member(signed, validator_sets[signed.report.epoch :], verify):
            announced_sets += signed.report.next_members
        else:
            unverified_reports.append(signed)
    for signed in unverified_reports:
        if not _is_signed_by_member(signed, announced_sets, verify):
            raise OperationalError(
                f"the report of validator {signed.report.signer} was changed, or was not signed "
                "with the vote key of a validator. Leave it out, or ask its operator to send it "
                "again"
            )


def _is_signed_by_member(
    signed: SignedReport, validator_sets: Sequence[EpochMembers], verify: VerifyVote
) -> bool:
    message = build_report_message(signed.report)
    keys = {
        member.vote_key
        for members in validator_sets
        for member in members.members
        if member.id == signed.report.signer
    }
    return any(verify(key, message, signed.signature) for key in keys)


# -- Describing ------------------------------------------------------------------------------------


def describe_plan(plan: Plan) -> list[str]:
    """Return the plan in words, for the operators who must agree to it."""
    members = plan.members.members
    reporters = [member.name for member in members if member.id in plan.reporters]
    non_reporters = [member.name for member in members if member.id not in plan.reporters]
    required = count_required_reports(MemberSet.of(plan.members, plan.genesis.engine))
    tip = f"block {plan.tip_height:,} ({plan.tip_block_hash.hex()})"
    lines = [
        f"The network resumes from {tip}, in generation {plan.generation}.",
        f"Blocks up to {plan.final_height:,} are final in a survivor's ledger.",
    ]
    if plan.blocks:
        transaction_count = sum(len(block.bodies) for block in plan.blocks)
        lines.append(
            f"The plan also keeps {len(plan.blocks)} later block(s) with {transaction_count:,} "
            "transaction(s), because they may have been final on a lost validator."
        )
    if plan.next_members is not None:
        names = ", ".join(member.name for member in plan.next_members.members)
        lines.append(f"Block {plan.tip_height:,} changes the validator set to: {names}.")
    lines.append(
        f"Reports: {', '.join(reporters)}. No final payment is lost if at least {required} of "
        f"these {len(reporters)} reported truthfully, from a disk that was not rolled back."
    )
    if plan.genesis.engine == "raft":
        lines.append("Under Raft, that also requires that no reporter invented a log.")
    if non_reporters:
        lines.append(f"No report: {', '.join(non_reporters)}.")
    return lines
