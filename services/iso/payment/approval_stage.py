"""Decides which routed payments await approval, and gives each payment its signatures."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from tallystick.network.iso20022.canonical_form import content_hash
from tallystick.network.iso20022.message_commitment import message_root
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.wire.digest import ZERO
from tallystick.services.database.store.approvals import (
    StoredApproval,
    build_signed_transaction,
)
from tallystick.services.iso.messages.instant_terms import NEEDS_APPROVAL
from tallystick.services.iso.messages.payment_status import Verdict, ledger_rejection_status
from tallystick.services.iso.payment.approval_requests import PaymentApprovals, commit_to_message
from tallystick.services.iso.payment.fingerprints import compute_fingerprints
from tallystick.services.iso.payment.payment_routes import PaymentWithRow
from tallystick.services.iso.payment.payment_signer import PaymentSigner
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.personal_data.vault import Vault
from tallystick.wallet.core.signed_transaction import Signed, encode_signed
from tallystick.wallet.errors import WalletError
from tallystick.wallet.keys.external import run_batch_signing
from tallystick.wallet.reads.limit_check import fetch_limit_check


@dataclass(frozen=True, slots=True)
class ApprovalStage:
    """The steps of the payment processor in which approvals take part."""

    approvals: PaymentApprovals
    signing: PaymentSigner
    vault: Vault

    async def apply(
        self,
        routed: Sequence[RoutedPayment],
        approvals: Mapping[bytes, StoredApproval],
        unpayable: list[tuple[PaymentWithRow, Verdict]],
    ) -> dict[int, list[RoutedPayment]]:
        """Give approved payments their approvals, and longer deadlines to those that need one.

        Returns them by the payee's bank. One that cannot have such a deadline, or that the
        account's limits would reject, goes to `unpayable`.
        """
        requests = self.approvals
        approved = {}
        for payment in routed:
            if (approval := approvals.get(payment.row.key)) is None:
                continue
            if self._matches_approval(payment, approval):
                approved[payment.row.number] = approval
            else:
                await requests.mark_outdated(approval.digest)
        large = await requests.select_large(
            {item.row.number: item.amount for item in routed if item.row.number not in approved}
        )
        rejections = await self._check_limits([item for item in routed if item.row.number in large])
        rejections |= {item.row.number: NEEDS_APPROVAL for item in routed if item.terms.deadline_ms}
        result: dict[int, list[RoutedPayment]] = defaultdict(list)
        for payment in routed:
            if payment.row.number not in large:
                approval = approved.get(payment.row.number)
                result[payment.route.bank].append(replace(payment, approval=approval))
                continue
            terms = rejections.get(payment.row.number) or await self.signing.compute_terms(
                payment.message, payment.amount.currency, payment.terms.now_ms, requests.validity_ms
            )
            if isinstance(terms, Verdict):
                unpayable.append(((payment.row, payment.message), terms))
            else:
                result[payment.route.bank].append(
                    replace(payment, terms=terms, needs_approval=True)
                )
        return result

    async def _check_limits(self, routed: Sequence[RoutedPayment]) -> dict[int, Verdict]:
        """Return, by message number, the rejection that the ledger's limits would give now."""
        if not routed:
            return {}
        wallet = self.signing.wallet
        try:
            check = await fetch_limit_check(wallet.reader, wallet.terms, wallet.account)
        except WalletError:  # the ledger still applies them after the approval
            return {}
        rejections = {}
        for payment in routed:
            amount, may_hold = payment.amount, payment.terms.may_hold
            if refusal := check.find_refusal(amount.currency, amount.minor, may_hold=may_hold):
                rejections[payment.row.number] = ledger_rejection_status(refusal.reason)
        return rejections

    async def request(self, routed: Sequence[RoutedPayment]) -> None:
        """Sign payments with a commitment to their messages, and list them for approval."""
        approvals = self.approvals
        delivered_ids = defaultdict[int, list[bytes]](list)
        for payment in routed:
            if payment.root != ZERO:
                delivered_ids[payment.route.bank].append(payment.row.key)
        sent = {}
        for bank, ids in delivered_ids.items():
            sent.update(await approvals.read_sent_messages(bank, ids))
        committed, messages = [], []
        for payment in routed:
            message = commit_to_message(payment.row, payment.message, sent.get(payment.row.key))
            root = message_root(message.salt, content_hash(message.document))
            if payment.root in (ZERO, root):  # otherwise the sent copy has just been erased
                committed.append(replace(payment, root=root))
                messages.append(message)
        signed = await run_batch_signing(self.signing.wallet.signer, self.sign_payments, committed)
        await approvals.request(list(zip(signed.values(), messages, strict=True)))

    def sign_payments(self, routed: Sequence[RoutedPayment]) -> dict[int, Signed]:
        """Sign the payments that have no approval, and return all by message number."""
        digester = self.signing.wallet.digester
        return {
            payment.row.number: encode_signed(build_signed_transaction(payment.approval), digester)
            if payment.approval
            else self._sign_payment(payment)
            for payment in routed
        }

    def _sign_payment(self, payment: RoutedPayment) -> Signed:
        root, route, terms = payment.root, payment.route, payment.terms
        return self.signing.sign(
            payment.row.key,
            route.payee,
            payment.amount,
            root,
            terms,
            self._choose_fingerprint(payment),
        )

    def _choose_fingerprint(self, payment: RoutedPayment) -> bytes:
        """Without a commitment, SDKs would take a fingerprint for the payment's reference, and
        reject a retry of the settled payment as a different one.
        """
        if payment.root == ZERO:
            return ZERO
        return compute_fingerprints(self.vault, payment.message)[0]

    def _matches_approval(self, payment: RoutedPayment, approval: StoredApproval) -> bool:
        """Return whether the payee's account and the gateway's key are still the approved ones."""
        (leg,) = own_legs(approval.transaction)
        signer = self.signing.wallet.signer
        has_same_key = signer is not None and approval.signing_steps[0].key == signer.key
        return has_same_key and leg.creditor == payment.route.payee
