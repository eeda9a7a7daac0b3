"""`Wallet` methods for deals: delivery versus payment and payment versus payment.

    deal = Deal("trade-42", [(a, b, "1000", "BOND27"), (b, a, "998500.00", "USD")], settle_by)
    await wallet.commit(deal)  # each side calls this; both legs settle or neither

A side's attempts have a numbered sequence of ids, derived from the deal's name and payers. The next
id is used only after the previous attempt has provably ended without settling. The ledger also
refuses a second settlement under one name until the deal's deadline.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.wallet._api.instructions import ATTEMPTS_MAX, InstructionsMixin
from tallystick.wallet.core import instruction_builder as build
from tallystick.wallet.core.advice import get_advice
from tallystick.wallet.core.deal import (
    Deal,
    attempt_id,
    cancellation_id,
    deal_from_instruction,
    to_wire_legs,
)
from tallystick.wallet.core.deal_status import (
    DealStatus,
    PendingDeal,
    compute_deal_status,
    find_term_differences,
    is_withdrawn,
)
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import (
    Expired,
    Interim,
    Outcome,
    Proven,
    ReceiptOutcome,
    Rejected,
    Settled,
    get_instruction,
    mark_as_earlier_attempt,
)
from tallystick.wallet.errors import Archived, NotFound, NotSent, OutcomeUnknown, Unreachable
from tallystick.wallet.payment_requests.request_payer import (
    HISTORY_UNAVAILABLE_HINT,
    has_failed_earlier,
)
from tallystick.wallet.submission.used_ids import NoOutcome

_EARLIER_SIDE: Final = {
    RejectReason.ALREADY_COMMITTED: "committed to",
    RejectReason.DEAL_SETTLED: "settled",
}


class DealsMixin(InstructionsMixin):
    """The `Wallet` methods for deals."""

    async def commit(
        self, deal: Deal | str, *, again: bool = False, timeout_s: float | None = None
    ) -> Outcome:
        """Commit this account to a deal.

        When the first side commits, its funds are reserved. When the other side commits to the same
        terms, all legs settle in one block. Every party to a deal can see all of its legs.

        The deal's name is the idempotency key. Repeating the call with the same terms, from any
        machine and at any time, returns the state of the earlier commitment. If your earlier
        commitment was rejected, for example for insufficient funds, the call makes a new attempt.
        The deadline is part of the deal's terms, so a retry must use the same deadline.

        Args:
            deal: The deal's terms, as a `Deal` or in text form. If the counterparty drafted the
                terms, review them before you commit.
            again: Commit even if an earlier commitment to the same terms was cancelled. Without
                `again`, the call only reports the earlier cancellation, so that a late retry cannot
                reinstate a cancelled deal.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is in a block or has provably expired.

        Returns:
            The result is `Settled` if all legs of the deal have settled. The result is `Interim` if
            the counterparty has yet to commit; pass it to `wait_for_outcome`. Otherwise `Rejected`
            or `Expired`. After a rejection with TERMS_DIFFER, call `deal_status` to see how the two
            sides' terms differ.

        Raises:
            NotSent: The terms are invalid or past their deadline, or this account has a committed
                or settled deal with the same name but different terms.
            Archived: This account has committed or settled a deal with this name, but no server has
                the receipt. Do not retry the deal with a new name, because it could settle twice.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The deal may still settle. Repeat the call.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached, or the deadline has passed and no server can
                tell whether the deal settled. Nothing was sent.
        """
        deal_terms = await self._parse_deal(deal)
        # The validity period starts before the lookup; see `submission.used_ids`.
        now_ms = self._reference_time_ms()
        is_past_deadline = deal_terms.settle_by_ms <= now_ms
        # Until the deadline, the ledger itself refuses a second commitment or settlement.
        attempts = await self._fetch_attempts(deal_terms, timeout_s, complete=is_past_deadline)
        for attempt in range(len(attempts), ATTEMPTS_MAX + 1):
            earlier_outcome = self._find_earlier_commitment(deal_terms, attempts, again, now_ms)
            if earlier_outcome is not None:
                return mark_as_earlier_attempt(earlier_outcome)
            if attempt == ATTEMPTS_MAX:
                break
            if is_past_deadline:
                detail = "the deal's deadline has passed; agree on a new one with the counterparty"
                raise NotSent(RejectReason.SETTLE_BY_PASSED, detail)
            outcome = await self._send_commit_attempt(deal_terms, attempt, now_ms, timeout_s)
            if not (isinstance(outcome, Rejected | Expired) and has_failed_earlier(outcome)):
                return outcome
            attempts.append(outcome)
        detail = f"{ATTEMPTS_MAX} attempts to commit this deal have failed; give it a new name"
        raise NotSent(RejectReason.BAD_FIELD, detail)

    async def cancel_deal(
        self, deal: Deal | str, *, again: bool = False, timeout_s: float | None = None
    ) -> Outcome:
        """Withdraw this account's commitment to a deal, and release the reserved funds.

        You can cancel a deal until the counterparty commits. Repeating the call with the same terms
        returns the original outcome with `settled_before` set. A retry does not cancel any
        commitment that you made after the first call.

        Args:
            deal: The deal's terms, as a `Deal` or in text form. If you have tried to commit to
                these exact terms, the cancellation applies to that attempt, even if it is no longer
                pending. If you never submitted these exact terms, the call finds your commitment by
                the deal's name and payers.
            again: Cancel your current commitment to the deal with this name, even if an earlier
                commitment to the same terms was already cancelled or has otherwise ended.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            The outcome of the cancellation, which is a separate transaction. `Settled` means that
            your commitment to the deal was withdrawn. `Rejected` with NOT_PENDING means that your
            commitment to the deal was no longer pending. Check `deal_status`, because the deal may
            have settled.

        Raises:
            NotSent: The terms are invalid. Nothing was sent.
            NotFound: This account has not committed to the deal.
            Archived: The deal has settled or is committed, but no server has the receipt.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The cancellation may still take effect. Repeat the call.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached, or no server can tell whether this account is
                committed. No cancellation was sent, so the deal may still settle.
        """
        deal_terms = await self._parse_deal(deal)
        self.used_ids.expire_cached_height()
        attempts = await self._fetch_attempts(deal_terms, timeout_s, complete=True)
        last_attempt = _last_attempt(attempts)
        cancel_id = None
        if not again:
            derived_id = cancellation_id(deal_terms, self.terms)
            earlier_outcome = await self.used_ids.outcome_ever(self.account, derived_id, timeout_s)
            if isinstance(earlier_outcome, Proven):
                return mark_as_earlier_attempt(earlier_outcome)
            matching_attempts = self._filter_same_terms(deal_terms, attempts)
            cancelled_attempts = [side for side in matching_attempts if _is_cancelled(side)]
            last_attempt = _last_attempt(cancelled_attempts or matching_attempts or attempts)
            is_pending = isinstance(last_attempt, Interim) and last_attempt in matching_attempts
            if not (_is_cancelled(last_attempt) or is_pending):
                # No cancelled side will have these terms, so only this id reveals a retry.
                cancel_id = derived_id
        _check_no_missing_attempt(last_attempt)
        instruction = None if last_attempt is None else get_instruction(last_attempt)
        if last_attempt is None or instruction is None:
            raise NotFound(
                "This account has not committed to the deal.",
                hint="If a commitment is still in flight, wait for its outcome and cancel again.",
            )
        pending_key = build.derive_pending_key(instruction, last_attempt.reference.digest)
        return await self._resolve_pending(pending_key, ResolveAction.CANCEL, cancel_id, timeout_s)

    async def deal_status(self, deal: Deal | str, *, timeout_s: float | None = None) -> DealStatus:
        """Return the state of a deal, and how your terms differ from the committed terms.

        Each side's commitment is verified against its receipt. The wallet trusts the books service
        to report that the counterparty has committed.

        Args:
            deal: The deal's terms, as a `Deal` or in text form.
            timeout_s: How long to retry each lookup, in seconds.

        Returns:
            The status. The status is truthy only if the deal has settled with these terms.

        Raises:
            NotSent: The terms are invalid, or this account is not a payer in the deal.
            BadFile: `network.json` lists no books service, and this account has not committed to
                the deal.
            Archived: The deal has settled or is committed, but no server has the receipt.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: Too few servers responded, or none has the account's history.
        """
        deal_terms = await self._parse_deal(deal)
        own_side = _last_attempt(await self._fetch_attempts(deal_terms, timeout_s, complete=True))
        if isinstance(own_side, Settled | Interim):
            # An interim receipt does not show how late it is, so only the ledger reports expiry.
            return compute_deal_status(deal_terms, own_side, None, 0, self.terms)
        pending = await self._fetch_pending_instructions(deal_terms.name_hash)
        sides = {
            instruction.account: outcome
            for outcome, instruction in pending.instructions
            if {instruction.account, instruction.counterparty} == set(deal_terms.payers)
        }
        # Another process may have committed since the first lookup.
        own_side = _last_attempt(await self._fetch_attempts(deal_terms, timeout_s, complete=True))
        own_side = sides.pop(self.account, own_side)
        _check_no_missing_attempt(own_side)
        other_side = next(iter(sides.values()), None)
        return compute_deal_status(deal_terms, own_side, other_side, pending.time_ms, self.terms)

    async def pending_deals(self, *, awaiting_me: bool = False) -> list[PendingDeal]:
        """List the deals that involve the wallet's account and to which only one side has
        committed.

        Each deal is verified against its receipt. Any account can propose a deal to you, so compare
        the terms with your own records before you commit.

        Args:
            awaiting_me: List only the deals to which this account has yet to commit.

        Returns:
            The deals, oldest first.

        Raises:
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Untrusted: A response failed verification.
            Unreachable: The books service or the nodes did not respond.
        """
        self._check_open()
        pending = await self._fetch_pending_instructions()
        deals: list[PendingDeal] = []
        for outcome, instruction in pending.instructions:
            counterparty = instruction.counterparty
            if not counterparty or (awaiting_me and counterparty != self.account):
                continue
            deal = deal_from_instruction(instruction, self.terms)
            deals.append(PendingDeal(deal, instruction.account, AccountId(counterparty), outcome))
        return deals

    async def _parse_deal(self, deal_or_text: Deal | str) -> Deal:
        """Parse a deal and check that this account can commit to it on this network."""
        deal = deal_or_text if isinstance(deal_or_text, Deal) else Deal.read(deal_or_text)
        if self.account not in deal.payers:
            payers = " and ".join(payer.hex() for payer in deal.payers)
            detail = f"account {self.account.hex()} does not pay in this deal; {payers} do"
            raise NotSent(RejectReason.BAD_FIELD, detail)
        for asset in {leg.asset for leg in deal.legs}:
            await self._ensure_asset_known(asset)
        to_wire_legs(deal, self.terms)
        return deal

    async def _fetch_attempts(
        self, deal: Deal, timeout_s: float | None, complete: bool = False
    ) -> list[ReceiptOutcome]:
        """Return the outcomes of this account's attempts to commit a deal, oldest first.

        With `complete`, raise `Unreachable` if no server can rule out a further attempt.
        """
        attempts: list[ReceiptOutcome] = []
        for attempt in range(ATTEMPTS_MAX):
            payment_id = attempt_id(deal, attempt)
            outcome = await self.used_ids.outcome_ever(self.account, payment_id, timeout_s)
            if isinstance(outcome, NoOutcome):
                if complete and not (
                    outcome.ever or self._is_within_id_retention(_last_attempt(attempts))
                ):
                    message = "No reachable server can tell whether this deal was committed"
                    raise Unreachable(message, hint=HISTORY_UNAVAILABLE_HINT)
                break
            # The responding node may not have seen the final outcome yet.
            latest_outcome = (
                await self._fetch_latest_outcome(outcome.reference)
                if isinstance(outcome, Interim)
                else outcome
            )
            attempts.append(latest_outcome)
            if isinstance(latest_outcome, Settled | Interim):
                break
        return attempts

    def _is_within_id_retention(self, attempt: ReceiptOutcome | None) -> bool:
        """Return whether even pruned nodes still know every id that was used after an attempt."""
        if attempt is None or attempt.receipt is None:
            return False
        age_ms = self._reference_time_ms() - attempt.receipt.block.header.time_ms
        return age_ms < self.terms.max_validity_ms

    def _filter_same_terms(
        self, deal: Deal, attempts: Sequence[ReceiptOutcome]
    ) -> list[ReceiptOutcome]:
        return [side for side in attempts if not find_term_differences(deal, side, self.terms)]

    def _find_earlier_commitment(
        self, deal: Deal, attempts: Sequence[ReceiptOutcome], again: bool, now_ms: int
    ) -> ReceiptOutcome | None:
        """Return the attempt that answers a call to commit `deal`, or None to make a new one.

        Raises `NotSent` if other terms are pending or have settled, unless these terms had ended.
        """
        matching_attempts = self._filter_same_terms(deal, attempts)
        last_attempt = _last_attempt(attempts)
        is_late = deal.settle_by_ms <= now_ms
        if is_late:
            _check_no_missing_attempt(last_attempt)
        is_closed = is_late or (not again and any(map(is_withdrawn, matching_attempts)))
        if matching_attempts and is_closed:
            _check_no_missing_attempt(matching_attempts[-1])
            return matching_attempts[-1]
        if isinstance(last_attempt, Settled | Interim):
            self._check_same_terms(deal, last_attempt)
            return last_attempt
        return None

    def _check_same_terms(self, deal: Deal, side: Settled | Interim) -> None:
        """Raise `NotSent` if a side has settled or is pending with other terms than `deal`."""
        differences = find_term_differences(deal, side, self.terms)
        if not differences:
            return
        reason, state = RejectReason.ALREADY_COMMITTED, "is already committed"
        if isinstance(side, Settled):
            reason, state = RejectReason.DEAL_SETTLED, "has already settled"
        detail = (
            f"a deal with this name {state} with other terms (theirs): {'; '.join(differences)}"
        )
        raise NotSent(reason, detail, hint=get_advice(reason, None))

    async def _send_commit_attempt(
        self, deal: Deal, attempt: int, now_ms: int, timeout_s: float | None
    ) -> Outcome:
        draft = build.build_instruction(
            self.terms,
            to_wire_legs(deal, self.terms),
            account=self.account,
            id=attempt_id(deal, attempt),
            now_ms=now_ms,
            settle_by_ms=deal.settle_by_ms,
            request=deal.name_hash,
        )
        try:
            outcome = await self.send_once(draft, timeout_s, "ordered")
        except Held as held:
            outcome = held.outcome
        if isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN:
            message = "Another process has committed other terms for this deal at the same time."
            raise OutcomeUnknown(message, outcome.reference, hint="Check the deal's status.")
        if isinstance(outcome, Settled | Interim):
            self._check_same_terms(deal, outcome)
        _check_no_missing_attempt(outcome)
        return outcome


def _last_attempt(attempts: Sequence[ReceiptOutcome]) -> ReceiptOutcome | None:
    return attempts[-1] if attempts else None


def _is_cancelled(side: ReceiptOutcome | None) -> bool:
    return isinstance(side, Rejected) and side.reason is RejectReason.CANCELLED


def _check_no_missing_attempt(attempt: Outcome | None) -> None:
    """Raise `Archived` if an attempt was rejected because of an earlier one that was not found.

    That happens if the earlier block was pruned, or if another client chose its own id. A caller
    who was told "rejected" would repeat the trade under a new name.
    """
    if isinstance(attempt, Rejected) and attempt.reason in _EARLIER_SIDE:
        raise Archived(
            f"This account has {_EARLIER_SIDE[attempt.reason]} a deal with this name, but no "
            "reachable server returned that receipt.",
            hint="Do not repeat the deal under a new name. Look it up in the account's history, or "
            "contact your bank.",
        )
