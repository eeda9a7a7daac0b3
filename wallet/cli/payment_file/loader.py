"""Loads a payment file for `pay --file` and checks its lines against the payments recorded in the
journals.

This module finds lines whose id is already used by a different payment. `duplicate_detection` finds
duplicates under other ids, and `command` sends the payments.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import typer

from tallystick.network.card_numbers import card_numbers_among, fault_of
from tallystick.wallet.cli.output import escape_controls
from tallystick.wallet.cli.payment_file.duplicate_detection import (
    UsedIdPayment,
    find_journal_matches,
)
from tallystick.wallet.cli.payment_file.id_conflicts import id_conflict_message, rejected_id_message
from tallystick.wallet.cli.payment_file.journal import Journal, Key
from tallystick.wallet.cli.payment_file.lines import key_of, local_time, transfer_of
from tallystick.wallet.cli.payment_file.options import FileJob
from tallystick.wallet.cli.payment_file.payee_lookup import Directory
from tallystick.wallet.cli.payment_file.results import PaymentResult, rejections, warn_not_written
from tallystick.wallet.cli.wallet_factory import WalletOptions
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.core.payment_file import Line, PayeeOf, PaymentFile, parse
from tallystick.wallet.core.retry_ids import ATTEMPTS_MAX, attempt_of
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import parse_account, same_intent
from tallystick.wallet.errors import WalletError

if TYPE_CHECKING:
    from tallystick.network.wire.ids import AccountId
    from tallystick.wallet.cli.payment_file.network_lookup import NetworkLookup
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.tx_builder import Terms
    from tallystick.wallet.history.payees import Meant


@dataclass(slots=True)
class PaymentFileLoader:
    """State of one `pay --file` run: the payment file, its journal and the paying wallet."""

    who: WalletOptions
    job: FileJob
    wallet: "Wallet"
    journal: Journal
    moved: dict[Key, Signed] = field(default_factory=dict)
    """Original signed transactions for the lines found in another file's journal."""
    settled: dict[bytes, int] = field(default_factory=dict)
    """Settlement heights by digest, as recorded in the journals."""
    repeats: frozenset[int] = frozenset()
    """Numbers of the lines that another file sent long ago with the same id and details."""
    ends: dict[Key, PaymentResult] = field(default_factory=dict)
    """Outcomes reported by the network for lines that are in no local journal."""
    others: dict[int, str] = field(default_factory=dict)
    """Messages by line number, for lines that `--pay-rejected` skips because they were not
    rejected.
    """
    asked_ms: int = 0
    """Time at which the network was queried.

    Deadlines are computed from this time, so the ledger rejects a duplicate of any payment that was
    made under the same id since then.
    """
    rejected: dict[tuple[str, str], str] | None = None
    """Rejection reasons from the last results file, or None if that file has not been read yet."""
    directory: Directory = field(default_factory=Directory)
    """Directory entries for the payees that the file does not identify by account id."""

    def read(self, content: bytes, account: "AccountId | None") -> PaymentFile:
        """Parse the payment file, and report as errors the lines that conflict with payments
        recorded by earlier runs.
        """
        self.settled = dict(self.journal.settled)
        payments = self._parsed(content, account)
        if not self.job.pay_rejected:
            payments = replace(payments, lines=tuple(map(self._as_corrected, payments.lines)))
        remarks = list(payments.remarks)
        found = find_journal_matches(
            payments.lines,
            self.journal,
            self.who.folder,
            self.wallet.digester,
            self.wallet.terms.max_validity_ms,
            self.wallet.now_ms(),
        )
        faults = {
            line.number: sentence
            for line in payments.lines
            if (sentence := self._conflict(line, found.taken))
        }
        if self.job.pay_rejected:
            # corrected lines are paid under new ids, and every id is looked up on the ledger
            faults = {}
        elif not self.job.new_payments:
            self.moved, self.repeats = found.moved, frozenset(found.repeated)
            self.settled |= found.settled
            faults |= found.doubts
            remarks += filter(None, [found.warning])
        for remark in remarks:
            typer.secho(f"warning: {escape_controls(remark)}", fg="yellow", err=True)
        return with_faults(replace(payments, remarks=tuple(remarks)), faults)

    def _as_corrected(self, line: Line) -> Line:
        """Switch a payment file line to the id under which it was last sent, if an earlier run
        corrected it and resent it after a rejection. Return any other line unchanged.
        """
        if key_of(line) not in self.journal.signed or self._was_signed(line):
            return line
        later = (attempt_of(line, attempt) for attempt in range(ATTEMPTS_MAX, 0, -1))
        return next(filter(self._was_signed, later), line)

    def _was_signed(self, line: Line) -> bool:
        """Return whether an earlier run signed a payment with the same id and details as this line,
        according to the journal.
        """
        from tallystick.network.wire.transactions.codec import decode

        earlier = self.journal.signed.get(key_of(line))
        return earlier is not None and same_intent(
            decode(earlier.raw), transfer_of(self.wallet, line)
        )

    def _parsed(self, content: bytes, account: "AccountId | None") -> PaymentFile:
        """Parse the payment file, querying the network where necessary.

        Unknown assets are looked up among those added since genesis. Payees that are not given as
        account ids are looked up in the bank's payee directory.
        """
        named: set[str] = set()

        def no_account(text: str) -> "AccountId":
            named.add(text)
            return parse_account(text)  # raises an error that explains the problem

        payee_of: PayeeOf = no_account
        options = account, self.job.ignored, self.job.sheet, local_time
        payments = parse(content, self.wallet.terms, *options, payee_of)
        if named and self.wallet.books.known:
            try:
                self.directory = Directory(self._meant(sorted(named)))
            except WalletError as error:
                unsure = f"could not query your bank's payee directory: {error.sentence}"
                return replace(payments, remarks=(*payments.remarks, unsure))
            payee_of = self.directory.account_of
            payments = parse(content, self.wallet.terms, *options, payee_of)
        if not any(fault.column == "asset" for fault in payments.faults):
            return payments

        async def added(wallet: "Wallet") -> "Terms":
            await wallet.learn_assets()
            return wallet.terms

        try:
            self.wallet.terms = self.who.run(added, key=False)
        except WalletError as error:
            unsure = f"could not look up the assets added since genesis: {error.sentence}"
            return replace(payments, remarks=(*payments.remarks, unsure))
        return parse(content, self.wallet.terms, *options, payee_of)

    def _meant(self, named: Sequence[str]) -> "Mapping[str, Meant]":
        async def find(wallet: "Wallet") -> "Mapping[str, Meant]":
            return await wallet.books.payees.find(named)

        return self.who.run(find, key=False)

    def ask(self, payments: PaymentFile) -> PaymentFile:
        """Ask the network whether payments that this computer has no record of were already sent
        from elsewhere. Return the payment file with conflicting lines marked as errors.

        Raises `Unreachable` if no node responds.
        """
        from tallystick.wallet.cli.payment_file.network_lookup import look_up

        unknown = [
            line
            for line in payments.lines
            if self.earlier(line) is None and line.number not in self.repeats
        ]
        if self.job.new_payments or not unknown:
            return with_faults(payments, _card_faults(unknown))

        async def look(wallet: "Wallet") -> "NetworkLookup":
            wallet.terms = self.wallet.terms
            await wallet.reader.greet()
            return await look_up(wallet, unknown, {key_of(line) for line in payments.lines})

        self.asked_ms = self.wallet.now_ms()
        known = self.who.run(look, key=False)
        self.ends |= known.ends
        fresh = [line for line in unknown if key_of(line) not in known.ends]
        return with_faults(payments, _card_faults(fresh) | known.faults)

    def only_rejected(self, payments: PaymentFile) -> PaymentFile:
        """Prepare a payment file for `--pay-rejected`: give each rejected line a new id, keep the
        lines that are already paid, and skip the rest.

        The skipped lines are recorded in `others`. Raises `Unreachable` if no node responds.
        """
        from tallystick.wallet.cli.payment_file.retry_rejected import RetryPlan, rejected_lines

        async def look(wallet: "Wallet") -> RetryPlan:
            wallet.terms = self.wallet.terms
            await wallet.reader.greet()
            return await rejected_lines(wallet, payments.lines)

        self.asked_ms = self.wallet.now_ms()
        again = self.who.run(look, key=False)
        self.ends |= again.ends
        self.others = again.others
        return with_faults(replace(payments, lines=tuple(again.lines)), again.faults)

    def _conflict(self, line: Line, taken: Mapping[Key, UsedIdPayment]) -> str:
        """Return an error message if the line's id was already used for a different payment, or an
        empty string otherwise.
        """
        from tallystick.network.wire.transactions.codec import decode

        if (earlier := self.journal.signed.get(key_of(line))) is not None:
            first, height = decode(earlier.raw), self.settled.get(earlier.reference.digest)
            if same_intent(first, transfer_of(self.wallet, line)):
                return ""
            if height is None and (reason := self._rejection(line)):
                return rejected_id_message(line.id_text, reason)
        elif (other := taken.get(key_of(line))) is not None:
            first, height = other.payment, other.height
        else:
            return ""
        return id_conflict_message(line, first, height, self.wallet.terms, self.wallet.now_ms())

    def _rejection(self, line: Line) -> str:
        if self.rejected is None:
            self.rejected = rejections(self.job.results_file)
        return self.rejected.get((line.account.hex(), line.id_text), "")

    def earlier(self, line: Line) -> Signed | None:
        """Return the transaction that an earlier run signed for `line`, or None."""
        return self.journal.signed.get(key_of(line)) or self.moved.get(key_of(line))

    def note_settled(self, ends: Sequence[PaymentResult]) -> None:
        """Record in the journal which payments have settled, so that a later dry run can show them
        as paid.

        A write failure only causes a warning, because payments do not depend on these records.
        """
        heights: dict[bytes, int] = {
            end.reference.digest: end.height or 0 for end in ends if isinstance(end, Settled)
        }
        try:
            self.journal.note_settled(heights)
        except OSError as error:
            warn_not_written(error)


def _card_faults(lines: Sequence[Line]) -> dict[int, str]:
    """Return an error, keyed by line number, for each new payment whose id contains a payment card
    number. Such payments are not sent, because banks would store the card number.
    """
    numbers = card_numbers_among([line.id_text for line in lines])
    return {lines[each].number: fault_of(lines[each].id_text, "an id") for each in numbers}


def with_faults(payments: PaymentFile, faults: Mapping[int, str]) -> PaymentFile:
    """Return a copy of the payment file in which the given lines are reported as errors instead of
    being paid.

    `faults` maps line numbers to error messages. Each error is attributed to the id column.
    """
    if not faults:
        return payments
    found = [payments.fault(number, "id", said) for number, said in faults.items()]
    return replace(
        payments,
        lines=tuple(line for line in payments.lines if line.number not in faults),
        faults=tuple(sorted((*found, *payments.faults), key=lambda fault: fault.line)),
    )
