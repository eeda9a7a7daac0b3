"""The second step of a recovery: counts the survivors' reports and selects the block from which
the network resumes, called the tip.

Every final block has q of the n validators' votes, so any n − q + 1 reports include one of its
voters. The tip is the highest certificate under PBFT and the most up-to-date log under Raft. A plan
depends only on the genesis document and the reports, so every operator recomputes it.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.consensus.raft.state import EngineRecord as RaftRecord
from tallystick.consensus.raft.state import LogRow
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.blocks import NO_CHANGE, compute_link
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import BodyId, Height, Link, NodeId, View
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.membership import EpochMembers, members_digest
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.ledger.block_data import BlockData, has_matching_ids
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import VerifyVote
from tallystick.node.maintenance.disaster.report import PendingBlock, Report, SignedReport
from tallystick.node.maintenance.disaster.report_checks import (
    InvalidReport,
    is_signed_by_member,
    verify_reports,
)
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
    """The height below `blocks`. That block is final in a reporter's ledger."""
    final_link: Link
    blocks: tuple[PendingBlock, ...]
    """The chain from above `final_height` to the tip, with all transactions. Any of these blocks
    may have been final on a lost validator, or be final only on a reporter that does not return.
    """
    certificate: Certificate | None
    """PBFT: the tip's certificate."""
    log: RaftRecord | None
    """Raft: the log that ends with the tip."""
    signed_reports: tuple[SignedReport, ...]
    """The verified reports, which are the content of a plan file."""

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

    Raises `InvalidReport` if a report is invalid, and `OperationalError` if the reports do not
    prove that the plan keeps every final block.
    """
    if not signed_reports:
        raise OperationalError("a recovery plan needs the survivors' reports, but none was given")
    verified = verify_reports(genesis, signed_reports, verify)
    members = verified.members
    reports = [signed.report for signed in verified.signed_reports]
    member_reports = _select_member_reports(verified.signed_reports, members, verify)
    reporters = _list_signers(member_reports)
    _check_report_count(genesis, members, reporters, verified.signed_reports, "the network has")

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
        tip_hash = _get_last_link(log)
        log = _prepend_earlier_entries(log, log_reports)
    blocks = _collect_blocks(current_reports, tip_hash, final_height, final_hash)
    if blocks:
        first_header = blocks[0].data.header
        final_height, final_hash = Height(first_header.height - 1), Link(first_header.parent_link)
    next_members = _find_next_members(current_reports, blocks)
    if next_members is not None:
        check_next_epoch_reports(genesis, next_members, verified.signed_reports, verify)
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
        verified.signed_reports,
    )


# -- Selecting the tip -----------------------------------------------------------------------------


def count_required_reports(members: MemberSet) -> int:
    """Return n − q + 1, the smallest number of validators that intersects every quorum."""
    return len(members) - members.quorum + 1


def select_highest_certificate(reports: Sequence[Report]) -> Certificate | None:
    """Return the highest prepared or commit certificate of the epoch, as a view change would."""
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


def _get_last_link(log: RaftRecord) -> Link:
    return Link(log.rows[-1].link if log.rows else log.final_link)


def _prepend_earlier_entries(log: RaftRecord, reports: Sequence[Report]) -> RaftRecord:
    """Return `log` with its final entries as ordinary ones, as far as other logs contain them. The
    network then does not depend on the one validator that knows them to be final.
    """
    other_logs = [report.log for report in reports if report.log is not None]
    for other in sorted(other_logs, key=lambda other: other.final_height, reverse=True):
        count = log.final_height - other.final_height
        if count > 0 and other.rows[count - 1 : count] == (LogRow(log.final_term, log.final_link),):
            log = replace(other, rows=other.rows[:count] + log.rows)
    return log


def _collect_blocks(
    reports: Sequence[Report], tip_hash: Link, final_height: Height, final_hash: Link
) -> tuple[PendingBlock, ...]:
    """Return the chain that ends with the tip. Any report may supply a block or a transaction,
    because both are identified by their hashes.

    The chain must reach the last final block. It continues below that as far as the reports allow,
    because a liar may prove that a block is final and then never serve it.
    """
    reported_blocks = [block for report in reports for block in report.blocks]
    bodies: dict[BodyId, bytes] = {}
    for block in reported_blocks:
        bodies.update(zip(body_ids(block.bodies), block.bodies, strict=True))
    complete_blocks = {
        compute_pending_block_hash(block): block.data
        for report in reports
        for block in report.blocks
        if block.data.header.epoch == report.epoch and _has_all_transactions(block.data, bodies)
    }
    chain: list[PendingBlock] = []
    block_hash = tip_hash
    has_reached_final = block_hash == final_hash
    while (data := complete_blocks.get(block_hash)) is not None:
        if data.header.height <= final_height and not has_reached_final:
            break
        chain.append(PendingBlock(data, tuple(bodies[body_id] for body_id in data.body_ids())))
        block_hash = Link(data.header.parent_link)
        has_reached_final |= block_hash == final_hash
    if not has_reached_final:
        raise InvalidReport(
            f"block {block_hash.hex()} may be final, but no report contains it with all its "
            "transactions. Add the report of another survivor. If enough others remain, you can "
            "instead leave out the reports that depend on this block",
            *(report for report in reports if tip_hash in _list_tip_links(report)),
        )
    return tuple(reversed(chain))


def _list_tip_links(report: Report) -> list[Link]:
    """Return the hashes of the blocks that a report can make the tip."""
    links = [certificate.link for certificate in (report.high, report.final) if certificate]
    return links if report.log is None else [*links, _get_last_link(report.log)]


def _has_all_transactions(data: BlockData, bodies: dict[BodyId, bytes]) -> bool:
    """Return True if a block lists the transactions that its header commits to, and all of them are
    available. The block hash does not cover the list itself.
    """
    return has_matching_ids(data) and all(body_id in bodies for body_id in data.body_ids())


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


# -- Counting reports ------------------------------------------------------------------------------


def check_next_epoch_reports(
    genesis: Genesis,
    next_members: EpochMembers,
    signed_reports: Sequence[SignedReport],
    verify: VerifyVote,
) -> None:
    """Raise `OperationalError` unless the reports also prove that the next epoch decided nothing.
    The lost validators may have finalized the tip and continued without the survivors.
    """
    reporters = _list_signers(_select_member_reports(signed_reports, next_members, verify))
    subject = "the last block changes the validator set, and the new set has"
    _check_report_count(genesis, next_members, reporters, signed_reports, subject)


def _check_report_count(
    genesis: Genesis,
    members: EpochMembers,
    reporters: tuple[NodeId, ...],
    signed_reports: Sequence[SignedReport],
    subject: str,
) -> None:
    member_set = MemberSet.of(members, genesis.engine)
    required = count_required_reports(member_set)
    if len(reporters) < required:
        absent = ", ".join(member.name for member in members.members if member.id not in reporters)
        warnings = _describe_retired_keys(members, reporters, signed_reports)
        raise OperationalError(
            f"too few reports: {subject} {len(member_set)} validators and a quorum of "
            f"{member_set.quorum}, so a recovery needs reports from {required} of them, but has "
            f"{len(reporters)}. The others ({absent}) form a quorum, and may have finalized "
            "payments that no report contains. "
            + " ".join([*warnings, "Add the report of another survivor"])
        )


def _select_member_reports(
    signed_reports: Sequence[SignedReport], members: EpochMembers, verify: VerifyVote
) -> list[Report]:
    """Return the reports that are signed with a vote key of `members`.

    A report from an earlier epoch counts, because a freeze also binds later epochs. A retired key
    does not, because it may be stolen. A validator that stopped during its key rotation therefore
    also signs with the staged key.
    """
    return [
        signed.report for signed in signed_reports if is_signed_by_member(signed, [members], verify)
    ]


def _describe_retired_keys(
    members: EpochMembers, reporters: Sequence[NodeId], signed_reports: Sequence[SignedReport]
) -> list[str]:
    """Return a warning for each validator whose report is not signed with its key in `members`."""
    uncounted = {signed.report.signer for signed in signed_reports} - set(reporters)
    return [
        f"The report of {member.name} does not count for epoch {members.epoch}, because it is "
        "signed with a retired vote key. If that validator stopped during a key rotation, it must "
        "freeze again with its .next key files. Otherwise the key may be stolen."
        for member in members.members
        if member.id in uncounted
    ]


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
    if len(reporters) == required:
        lines.append(
            "Warning: this is the minimum, so one false report can hide a final block. Before you "
            f"apply the plan, check that no bank has a receipt above block {plan.tip_height:,}."
        )
    if plan.genesis.engine == "raft":
        lines.append("Under Raft, that also requires that no reporter invented a log.")
    lines += _describe_retired_keys(plan.members, plan.reporters, plan.signed_reports)
    if non_reporters:
        lines.append(f"No report: {', '.join(non_reporters)}.")
    return lines
