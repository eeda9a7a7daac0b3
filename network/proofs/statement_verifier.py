"""Verifies that an account statement is authentic and complete.

A statement has an account's certified records at two or more points in time, and every payment that
settled or was held between them. A record contains the balances and the hourly outgoing totals of
the last 25 hours (docs/reference/wire-formats.md, section 5). Between two records at most 24 hours
apart, the listed payments must explain both each hourly total and the change in balance. All
amounts are positive and every payment is proven, so none can be omitted, not even two that cancel
out. Held, reserved and queued payments, seizures and redemptions are not in the hourly totals, so
the record also counts how many of them began and ended.

A record drops old totals only when the account sends again, so an interval may be longer if the
later record still has them all (`has_totals_since`).

A longer statement is a chain of such intervals. The file format is in
`tallystick.network.proofs.statement_file`; the books service or a wallet collects the proofs.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from tallystick.common.time_units import HOUR_MS
from tallystick.network.proofs.epoch_steps import get_start_epoch
from tallystick.network.proofs.outcome_checks import resolves_pending_payment
from tallystick.network.proofs.postings import Posting
from tallystick.network.proofs.receipts import (
    INTERIM_STATUSES,
    OUTCOME,
    BlockProof,
    Cause,
    Outcome,
    Status,
    build_bundle_item,
    build_receipt,
)
from tallystick.network.proofs.signed_reads import NO_STATE_PROOF
from tallystick.network.proofs.state_proof import NO_BLIND
from tallystick.network.proofs.state_records import FORMAT as RECORD_FORMAT
from tallystick.network.proofs.state_records import SignedRecord, check_record
from tallystick.network.proofs.statement_file import (
    STATEMENT,
    STATEMENT_2,
    AccountContents,
    ProvenStatement,
    ProvenStatement2,
    StatementEntry,
    StatementRecord,
    StatementRecord2,
    compute_account_postings,
    decode_account_contents,
)
from tallystick.network.proofs.verification_result import (
    EXIT_NOT_VERIFIED,
    EXIT_VERIFIED,
    Verdict,
    check_well_formed,
    require_proof,
    run_checks,
)
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX, Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import Header
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND, unknown_kind_number

RECORD_INTERVAL_MS_MAX: Final = 86_400_000
"""The time for which a record keeps its hourly totals, however often the account sends."""

_KNOWN_CAUSES: Final = frozenset(
    {Cause.TRANSACTION, Cause.RELEASED, Cause.DENIED, Cause.LAPSED, Cause.CANCELLED}
)
"""The outcome causes whose effect on balances this release understands."""
_INSTRUCTION_CAUSES: Final = _KNOWN_CAUSES | {Cause.FUNDED, Cause.POSTED, Cause.DAY_CLOSED}

T = TypeVar("T")
HourlyTotals: TypeAlias = dict[tuple[str, int], int]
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
    checker = _StatementChecker(verifier, statement)
    codec: Codec[Any] = STATEMENT_2 if isinstance(statement, ProvenStatement2) else STATEMENT
    checks = run_checks(
        [
            ("form", lambda: check_well_formed(codec, statement)),
            ("records", checker.check_records),
            ("period", checker.check_period),
            ("payments", checker.check_payments),
            ("balances", checker.check_balances),
            ("hours", checker.check_hourly_totals),
            ("waits", checker.check_pending_counts),
            ("complete", checker.describe_conclusion),
        ]
    )
    if not checks[-1].ok:
        return Verdict(ok=False, exit_code=EXIT_NOT_VERIFIED, checks=checks)
    last_header = checker.headers[-1]
    return Verdict(
        ok=True,
        exit_code=EXIT_VERIFIED,
        checks=checks,
        assurance=checker.assurance,
        height=last_header.height,
        time_ms=last_header.time_ms,
    )


def has_totals_since(contents: AccountContents, time_ms: int) -> bool:
    """Return whether a record still has every hourly total from `time_ms` on.

    For each asset, it keeps the 24 hours before the hour in which the account last sent it.
    """
    last_hour = (time_ms + RECORD_INTERVAL_MS_MAX) // HOUR_MS
    return all(sent.hour <= last_hour for _, sent in contents.sent)


class TimedMovement(NamedTuple):
    """A payment's effect on the account, with its block height and hour."""

    height: int
    hour: int
    posting: Posting


class _StatementChecker:
    """The checks of one statement. They must run in order, because each relies on earlier ones."""

    def __init__(self, verifier: Verifier, statement: ProvenStatement) -> None:
        self._verifier, self._statement = verifier, statement
        self._contents: list[AccountContents] = []
        self._movements: list[TimedMovement] = []
        self.headers: list[Header] = []
        self.assurance: str | None = None

    def check_records(self) -> str:
        """Check that each account record is part of a certified state."""
        statement = self._statement
        proofs = [record.block for record in statement.records]
        proofs += [statement_block.block for statement_block in statement.blocks]
        require_proof(
            not any(proof.epochs for proof in proofs),
            "a block proof in a statement must not contain its own validator set changes",
        )
        newest_epoch = max(proof.certificate.epoch for proof in proofs)
        require_proof(
            get_start_epoch(statement.epochs) + len(statement.epochs) == newest_epoch,
            "the number of validator set changes does not match the blocks' epochs",
        )
        for record in statement.records:
            result = self._verify_record(record)
            _require_verified(result, f"the record at height {record.block.header.height}")
            self.headers.append(record.block.header)
            self._contents.append(decode_account_contents(record.value))
            self.assurance = result.assurance
        require_proof(statement.records[-1].value is not None, "the account does not exist")
        return f"{len(self.headers)} account records are included in certified states"

    def _verify_record(self, record: StatementRecord) -> Verdict:
        """Verify an account record by its signatures, or by its Merkle proof if it is unsigned."""
        key = ACCOUNT_KEY_PREFIX + self._statement.account
        block = self._build_standalone_proof(record.block)
        if not (isinstance(record, StatementRecord2) and (record.signatures or record.epoch_step)):
            return self._verifier.record(key, record.value, record.blind, record.state, block)
        require_proof(
            (record.blind, record.state) == (NO_BLIND, NO_STATE_PROOF),
            "a signed record must not contain a Merkle proof",
        )
        signed_record = SignedRecord(
            format=RECORD_FORMAT,
            version=2,
            key=key,
            value=record.value,
            blind=record.blind,
            state=record.state,
            block=block,
            epoch_step=record.epoch_step,
            signatures=record.signatures,
        )
        return check_record(self._verifier, signed_record)

    def check_period(self) -> str:
        """Check that the account snapshots are in block order, and that each has the hourly totals
        since the one before.
        """
        for (earlier, later), contents in zip(
            pairwise(self.headers), self._contents[1:], strict=True
        ):
            require_proof(
                earlier.height < later.height and earlier.time_ms <= later.time_ms,
                "the records are not in block order",
            )
            require_proof(
                has_totals_since(contents, earlier.time_ms),
                f"the records at heights {earlier.height} and {later.height} are more than "
                "24 hours apart, and the account sent payments after the first 24",
            )
        first_header, last_header = self.headers[0], self.headers[-1]
        return (
            f"the records have all hourly totals from {first_header.time_ms} to "
            f"{last_header.time_ms} ms"
        )

    def check_payments(self) -> str:
        """Check that each payment is authentic, settled or held, in order, and involves the
        account.
        """
        statement = self._statement
        previous_position = (self.headers[0].height + 1, -1)  # just before the first possible one
        for statement_block in statement.blocks:
            block = self._build_standalone_proof(statement_block.block)
            header = statement_block.block.header
            for entry in statement_block.entries:
                outcome = OUTCOME.decode(entry.outcome)
                position = header.height, outcome.index
                label = f"the payment at {header.height}-{outcome.index}"
                require_proof(
                    previous_position < position, f"{label} is out of order or appears twice"
                )
                self._verify_entry(entry, outcome, block, label)
                postings = compute_account_postings(statement.account, entry.transaction, outcome)
                require_proof(bool(postings), f"{label} does not affect this account")
                hour = header.time_ms // HOUR_MS
                self._movements += [
                    TimedMovement(header.height, hour, posting) for posting in postings
                ]
                previous_position = position
        last_height, _ = previous_position
        require_proof(
            last_height <= self.headers[-1].height, "a payment is later than the last record"
        )
        count = sum(len(statement_block.entries) for statement_block in statement.blocks)
        return f"{count} payments are authentic, and settled or were held"

    def _verify_entry(
        self, entry: StatementEntry, outcome: Outcome, block: BlockProof, label: str
    ) -> None:
        """Check that a payment is authentic, settled or held, and known to this release."""
        item = build_bundle_item(
            entry.outcome, entry.transaction_path, entry.outcome_path, findings=b""
        )
        result = self._verifier.receipt(build_receipt(entry.transaction, block, item))
        _require_verified(result, label)
        was_held = outcome.status in INTERIM_STATUSES or resolves_pending_payment(outcome)
        require_proof(
            result.status is Status.SETTLED or was_held,
            f"{label} did not settle and was never held",
        )
        is_instruction = outcome.kind == NUMBER_BY_KIND[Instruction]
        known_causes = _INSTRUCTION_CAUSES if is_instruction else _KNOWN_CAUSES
        require_proof(
            outcome.cause in known_causes,
            f"{label} has an outcome that requires a newer release to verify",
        )
        require_proof(
            unknown_kind_number(entry.transaction) is None,
            f"{label} is of a kind that requires a newer release to verify",
        )

    def check_balances(self) -> str:
        """Check that the listed payments explain the change in balance between account snapshots.

        In each interval, opening balance + credits - debits must equal the closing balance.
        """
        for start_index, end_index, movements in self._iter_intervals():
            balances = Counter(dict(self._contents[start_index].balances))
            height = self.headers[end_index].height
            for movement in movements:
                posting = movement.posting
                balances[posting.asset] += posting.in_minor - posting.out_minor
            recorded_balances = dict(self._contents[end_index].balances)
            require_proof(
                _drop_zeros(balances) == _drop_zeros(recorded_balances),
                f"the payments do not add up to the balances at height {height}: some are missing",
            )
        return "the payments account for every change in balance between the records"

    def check_hourly_totals(self) -> str:
        """Check that the listed payments add up to the account's hourly outgoing totals on the
        ledger.

        Each interval between two account snapshots is checked separately.
        """
        for start_index, end_index, movements in self._iter_intervals():
            start_hour = self.headers[start_index].time_ms // HOUR_MS
            computed_totals = Counter(_get_hourly_totals(self._contents[start_index], start_hour))
            for movement in movements:
                computed_totals[movement.posting.asset, movement.hour] += (
                    movement.posting.sent_minor
                )
            recorded_totals = _get_hourly_totals(self._contents[end_index], start_hour)
            require_proof(
                max(recorded_totals.values(), default=0) < bounds.AMOUNT_MINOR_MAX,
                "an hourly total has reached the largest amount, so completeness cannot be proven",
            )
            require_proof(
                _drop_zeros(computed_totals) == _drop_zeros(recorded_totals),
                f"the hourly totals before height {self.headers[end_index].height} do not match: "
                "payments are missing whose amounts cancel each other",
            )
        return "the hourly outgoing totals match the records"

    def check_pending_counts(self) -> str:
        """Check that the statement omits no pending payment, seizure or redemption.

        In each interval between two account snapshots, the listed payments must match the account's
        counters of held and resolved payments.
        """
        for start_index, end_index, movements in self._iter_intervals():
            start_state, end_state = self._contents[start_index], self._contents[end_index]
            began_count = sum(movement.posting.began for movement in movements)
            ended_count = sum(movement.posting.ended for movement in movements)
            require_proof(
                began_count == end_state.began - start_state.began
                and ended_count == end_state.ended - start_state.ended,
                f"held payments are missing before height {self.headers[end_index].height}; they "
                "include reserved and queued payments, seizures and redemptions",
            )
        final_state = self._contents[-1]
        held_count = final_state.began - final_state.ended
        return f"no held payment is missing; {held_count} are still held at the end"

    def describe_conclusion(self) -> str:
        """Return a summary of what the statement does and does not prove."""
        first_height, last_height = self.headers[0].height, self.headers[-1].height
        return (
            f"no payment that settled or was held after height {first_height} and up to height {last_height} "
            "is missing. Other payments that did not settle are not listed, and the statement "
            "does not prove that there were none"
        )

    def _build_standalone_proof(self, block: BlockProof) -> BlockProof:
        """Return a self-contained block proof by adding the validator set changes that it depends
        on.

        A statement stores those changes only once for all of its blocks.
        """
        return self._verifier.attach_steps(block, self._statement.epochs)

    def _iter_intervals(self) -> Iterator[tuple[int, int, list[TimedMovement]]]:
        """Yield the indexes of each two consecutive records, and the payments between them."""
        boundaries = [
            bisect_right(self._movements, header.height, key=lambda movement: movement.height)
            for header in self.headers
        ]
        for index, (start, end) in enumerate(pairwise(boundaries)):
            yield index, index + 1, self._movements[start:end]


def _require_verified(verdict: Verdict, label: str) -> None:
    failed_check = verdict.failed
    require_proof(
        failed_check is None, "" if failed_check is None else f"{label}: {failed_check.sentence}"
    )


def _get_hourly_totals(contents: AccountContents, start_hour: int) -> HourlyTotals:
    """Return the totals that an account sent, by asset and hour, from a given hour onwards."""
    return {
        (asset, hour): amount_minor
        for asset, sent in contents.sent
        for hour, amount_minor in (*sent.earlier, (sent.hour, sent.current_minor))
        if hour >= start_hour
    }


def _drop_zeros(sums: Mapping[T, int]) -> dict[T, int]:
    return {key: amount_minor for key, amount_minor in sums.items() if amount_minor}
