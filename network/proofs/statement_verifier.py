"""Verifies that an account statement is authentic and complete.

A statement has an account's certified records at two or more points in time, and every payment that
settled or was held between them. A record contains the balances and the hourly outgoing totals of
the last 25 hours (docs/reference/wire-formats.md, section 5). Between two records at most 24 hours
apart, the listed payments must explain both each hourly total and the change in balance. All
amounts are positive and every payment is proven, so none can be omitted, not even two that cancel
out. Held, reserved and queued payments, seizures and redemptions are not in the hourly totals, so
the record also counts how many of them began and ended.

A longer statement is a chain of such intervals. The file format is in
`tallystick.network.proofs.statement_file`; the books service or a wallet collects the proofs.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias, TypeVar

from msgspec.structs import replace

from tallystick.network.proofs.outcome_checks import ended_later
from tallystick.network.proofs.postings import Posting
from tallystick.network.proofs.receipts import (
    INTERIM,
    OUTCOME,
    BlockProof,
    Cause,
    Status,
    item_of,
    receipt_of,
)
from tallystick.network.proofs.statement_file import (
    STATEMENT,
    AccountContents,
    ProvenStatement,
    contents_of,
    postings_to,
)
from tallystick.network.proofs.verification_result import (
    EXIT_NOT_VERIFIED,
    EXIT_VERIFIED,
    Verdict,
    expect,
    run,
    well_formed,
)
from tallystick.network.proofs.verifier import ACCOUNT_KEY, Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import Header
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.codec import NUMBER_OF, later_kind

PART_MS_MAX: Final = 86_400_000
"""The maximum time between two consecutive records, because a record keeps only recent totals."""
HOUR_MS: Final = 3_600_000

_CAUSES: Final = frozenset(
    {Cause.TRANSACTION, Cause.RELEASED, Cause.DENIED, Cause.LAPSED, Cause.CANCELLED}
)
"""The outcome causes whose effect on balances this release understands."""
_INSTRUCTION_CAUSES: Final = _CAUSES | {Cause.FUNDED, Cause.POSTED, Cause.DAY_CLOSED}

T = TypeVar("T")
Sums: TypeAlias = dict[tuple[str, int], int]
"""Outgoing totals in minor units, keyed by (asset, hour)."""


def verify_statement(statement: ProvenStatement, genesis: Genesis) -> Verdict:
    """Verify an account statement offline, trusting only the genesis document.

    Args:
        statement: The statement and its proofs.
        genesis: The network's genesis document.

    Returns:
        A `Verdict` whose `ok` is True if the balances are authentic and no settled payment is
        missing. Its last check states the period covered and what is not proven.

    Raises:
        Refused: The genesis document has no valid validator set.
    """
    return check_statement(Verifier(genesis), statement)


def check_statement(verifier: Verifier, statement: ProvenStatement) -> Verdict:
    """Like `verify_statement`, but with an existing `Verifier` that caches validator sets."""
    reading = _StatementChecks(verifier, statement)
    checks = run(
        [
            ("form", lambda: well_formed(STATEMENT, statement)),
            ("records", reading.check_records),
            ("period", reading.check_period),
            ("payments", reading.check_payments),
            ("balances", reading.check_balances),
            ("hours", reading.check_hours),
            ("waits", reading.check_waits),
            ("complete", reading.conclusion),
        ]
    )
    if not checks[-1].ok:
        return Verdict(False, EXIT_NOT_VERIFIED, checks)
    last = reading.headers[-1]
    return Verdict(
        True, EXIT_VERIFIED, checks, reading.assurance, height=last.height, time_ms=last.time_ms
    )


class TimedMovement(NamedTuple):
    """A payment's effect on the account, with its block height and hour."""

    height: int
    hour: int
    moved: Posting


class _StatementChecks:
    """The checks of one statement. They must run in order, because each relies on the earlier
    ones.
    """

    def __init__(self, verifier: Verifier, statement: ProvenStatement) -> None:
        self._verifier, self._statement = verifier, statement
        self._contents: list[AccountContents] = []
        self._moved: list[TimedMovement] = []
        self.headers: list[Header] = []
        self.assurance: str | None = None

    def check_records(self) -> str:
        """Check that each account record is part of a certified state."""
        statement = self._statement
        proofs = [each.block for each in statement.records]
        proofs += [each.block for each in statement.blocks]
        expect(
            not any(proof.epochs for proof in proofs),
            "a block proof in a statement must not contain its own validator set changes",
        )
        newest = max(proof.certificate.epoch for proof in proofs)
        expect(
            len(statement.epochs) == newest,
            "the number of validator set changes does not match the blocks' epochs",
        )
        for each in statement.records:
            key, block = ACCOUNT_KEY + statement.account, self._whole(each.block)
            verdict = self._verifier.record(key, each.value, each.blind, each.state, block)
            _held(verdict, f"the record at height {each.block.header.height}")
            self.headers.append(each.block.header)
            self._contents.append(contents_of(each.value))
            self.assurance = verdict.assurance
        expect(statement.records[-1].value is not None, "the account does not exist")
        return f"{len(self.headers)} account records are included in certified states"

    def check_period(self) -> str:
        """Check that the statement's account snapshots are in block order and at most 24 hours
        apart.
        """
        for earlier, later in pairwise(self.headers):
            expect(earlier.height < later.height, "the records are not in block order")
            apart_ms = later.time_ms - earlier.time_ms
            expect(
                0 <= apart_ms <= PART_MS_MAX,
                f"the records at heights {earlier.height} and {later.height} are more than 24 hours apart",
            )
        first, last = self.headers[0], self.headers[-1]
        return (
            f"consecutive records are at most 24 hours apart, from {first.time_ms} to "
            f"{last.time_ms} ms"
        )

    def check_payments(self) -> str:
        """Check that each payment is authentic, settled or held, in order, and involves the
        account.
        """
        statement, before = self._statement, (self.headers[0].height + 1, -1)
        for each in statement.blocks:
            block, header = self._whole(each.block), each.block.header
            for entry in each.entries:
                outcome = OUTCOME.decode(entry.outcome)
                place = header.height, outcome.index
                where = f"the payment at {header.height}-{outcome.index}"
                expect(before < place, f"{where} is out of order or appears twice")
                paths = entry.transaction_path, entry.outcome_path
                receipt = receipt_of(
                    entry.transaction, block, item_of(entry.outcome, *paths, findings=b"")
                )
                verdict = self._verifier.receipt(receipt)
                _held(verdict, where)
                expect(
                    verdict.status is Status.SETTLED
                    or outcome.status in INTERIM
                    or ended_later(outcome),
                    f"{where} did not settle and was never held",
                )
                is_instruction = outcome.kind == NUMBER_OF[Instruction]
                expect(
                    outcome.cause in (_INSTRUCTION_CAUSES if is_instruction else _CAUSES),
                    f"{where} has an outcome that requires a newer release to verify",
                )
                expect(
                    later_kind(entry.transaction) is None,
                    f"{where} is of a kind that requires a newer release to verify",
                )
                postings = postings_to(statement.account, entry.transaction, outcome)
                expect(bool(postings), f"{where} does not affect this account")
                hour = header.time_ms // HOUR_MS
                self._moved += [TimedMovement(header.height, hour, each) for each in postings]
                before = place
        expect(before[0] <= self.headers[-1].height, "a payment is later than the last record")
        count = sum(len(each.entries) for each in statement.blocks)
        return f"{count} payments are authentic, and settled or were held"

    def check_balances(self) -> str:
        """Check that the listed payments explain the change in balance between account snapshots.

        In each interval, opening balance + credits - debits must equal the closing balance.
        """
        for earlier, later, moved in self._parts():
            held, height = (
                Counter(dict(self._contents[earlier].balances)),
                self.headers[later].height,
            )
            for each in moved:
                held[each.moved.asset] += each.moved.in_minor - each.moved.out_minor
            expect(
                _without_zeros(held) == _without_zeros(dict(self._contents[later].balances)),
                f"the payments do not add up to the balances at height {height}: some are missing",
            )
        return "the payments account for every change in balance between the records"

    def check_hours(self) -> str:
        """Check that the listed payments add up to the account's hourly outgoing totals on the
        ledger.

        Each interval between two account snapshots is checked separately.
        """
        for earlier, later, moved in self._parts():
            begin = self.headers[earlier].time_ms // HOUR_MS
            sent = Counter(_sent(self._contents[earlier], begin))
            for each in moved:
                sent[each.moved.asset, each.hour] += each.moved.sent_minor
            said = _sent(self._contents[later], begin)
            expect(
                max(said.values(), default=0) < bounds.AMOUNT_MINOR_MAX,
                "an hourly total has reached the largest amount, so completeness cannot be proven",
            )
            expect(
                _without_zeros(sent) == _without_zeros(said),
                f"the hourly totals before height {self.headers[later].height} do not match: "
                "payments are missing whose amounts cancel each other",
            )
        return "the hourly outgoing totals match the records"

    def check_waits(self) -> str:
        """Check that the statement omits no pending payment, seizure or redemption.

        In each interval between two account snapshots, the listed payments must match the account's
        counters of held and resolved payments.
        """
        for earlier, later, moved in self._parts():
            first, last = self._contents[earlier], self._contents[later]
            shown = [
                sum(each.moved.began for each in moved),
                sum(each.moved.ended for each in moved),
            ]
            expect(
                shown == [last.began - first.began, last.ended - first.ended],
                f"held payments are missing before height {self.headers[later].height}; they "
                "include reserved and queued payments, seizures and redemptions",
            )
        last = self._contents[-1]
        return f"no held payment is missing; {last.began - last.ended} are still held at the end"

    def conclusion(self) -> str:
        """Return a summary of what the statement does and does not prove."""
        first, last = self.headers[0].height, self.headers[-1].height
        return (
            f"no payment that settled or was held after height {first} and up to height {last} "
            "is missing. Other payments that did not settle are not listed, and the statement "
            "does not prove that there were none"
        )

    def _whole(self, block: BlockProof) -> BlockProof:
        """Return a self-contained block proof by adding the validator set changes that it depends
        on.

        A statement stores those changes only once for all of its blocks.
        """
        return replace(block, epochs=self._statement.epochs[: block.certificate.epoch])

    def _parts(self) -> Iterator[tuple[int, int, list[TimedMovement]]]:
        """Yield each interval of the statement: the indexes of two account snapshots and the
        payments between them.
        """
        for later in range(1, len(self.headers)):
            begin, end = (
                bisect_right(self._moved, self.headers[at].height, key=lambda each: each.height)
                for at in (later - 1, later)
            )
            yield later - 1, later, self._moved[begin:end]


def _held(verdict: Verdict, where: str) -> None:
    failed = verdict.failed
    expect(failed is None, "" if failed is None else f"{where}: {failed.sentence}")


def _sent(contents: AccountContents, begin: int) -> Sums:
    """Return the totals that an account sent, by asset and hour, from a given hour onwards."""
    return {
        (asset, hour): minor
        for asset, sent in contents.sent
        for hour, minor in (*sent.earlier, (sent.hour, sent.current_minor))
        if hour >= begin
    }


def _without_zeros(sums: Mapping[T, int]) -> dict[T, int]:
    return {key: minor for key, minor in sums.items() if minor}
