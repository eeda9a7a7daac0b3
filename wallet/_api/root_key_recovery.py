"""`Wallet` methods that recover a bank's lost root keys, and that let the bank prevent it."""

from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256

from tallystick.network.proofs.bank_records import decode_recovery
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    ROLE,
    AppointmentRecord,
    RoleRecord,
    setting_digest,
)
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.ids import AccountId, ParticipantId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Appoint,
    ChangeBank,
    ChangePolicy,
    NewRole,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet._api.bank_changes import BankChangesMixin
from tallystick.wallet.argument_checks import parse_or_generate_id
from tallystick.wallet.core.bank_changes import BankGrants
from tallystick.wallet.core.control_builder import BANK_ROLES
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.errors import Archived, NotFound, NotSent


class RootKeyRecoveryMixin(BankChangesMixin):
    """The `Wallet` methods for the governor, the bank and its endorser in a root key recovery."""

    async def propose_root_key_recovery(
        self,
        bank: str | int,
        keys: Sequence[bytes],
        threshold: int = 1,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Propose new root keys for a bank that has lost its keys. The governor must sign.

        Unless the bank objects, the recovery can be completed 7 to 14 days after the proposal.

        Args:
            bank: The bank's name or id.
            keys: The public keys that the bank has generated.
            threshold: The number of root keys that must sign each transaction.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: An argument is invalid, or the wallet's account is not the network's governor.
                Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        draft = await self.plan_bank_change(
            bank, BankAction.PROPOSE_KEYS, keys=keys, threshold=threshold, id=id
        )
        return await self._submit_change(draft, id, timeout_s)

    async def withdraw_root_key_recovery(
        self,
        bank: str | int,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Withdraw the open proposal to replace a bank's root keys. The governor must sign.

        Args:
            bank: The bank's name or id.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: The bank is unknown, or the wallet's account is not the network's governor.
                Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        draft = await self.plan_bank_change(bank, BankAction.WITHDRAW_PROPOSAL, id=id)
        return await self._submit_change(draft, id, timeout_s)

    async def object_to_root_key_recovery(
        self,
        *,
        withdraw: bool = False,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Object to the recovery of your bank's root keys.

        The wallet must use the bank's root account.

        The objection applies to the current recovery proposal and to all future proposals. A bank
        can object even while it is suspended.

        Args:
            withdraw: Whether to withdraw an earlier objection.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: The wallet's account is not a bank's root account. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        action = BankAction.WITHDRAW_OBJECTION if withdraw else BankAction.OBJECT
        draft = await self.plan_bank_change(await self._find_own_bank(), action, id=id)
        return await self._submit_change(draft, id, timeout_s)

    async def appoint_recovery_endorser(
        self,
        endorser: AccountId | str | None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Appoint your bank's recovery endorser.

        While the bank is suspended, this account can override the bank's objection to a root key
        recovery.

        Without an endorser, an attacker who steals the root keys can block a recovery permanently.
        The wallet must use the bank's root account. A bank's first appointment of an endorser takes
        effect immediately. A later change of endorser takes effect after 7 days.

        Args:
            endorser: An account at any bank except yours and the governor's, or None to remove the
                endorser.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: `endorser` is malformed, or the wallet's account is not a root account.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        own_bank = await self._find_own_bank()
        draft = await self.plan_bank_change(
            own_bank, BankAction.APPOINT_ENDORSER, endorser=endorser, id=id
        )
        return await self._submit_change(draft, id, timeout_s)

    async def endorse_root_key_recovery(
        self,
        bank: str | int,
        keys: Sequence[bytes],
        threshold: int = 1,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Override a suspended bank's objection to a root key recovery, as that bank's endorser.

        Args:
            bank: The bank's name or id.
            keys: The new root keys. Obtain the new keys from the bank's officers, not from the
                network's governor. The ledger rejects the endorsement unless `keys` matches the
                keys in the recovery proposal.
            threshold: The number of root keys that must sign each transaction.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        draft = await self.plan_bank_change(
            bank, BankAction.ENDORSE_KEYS, keys=keys, threshold=threshold, id=id
        )
        return await self._submit_change(draft, id, timeout_s)

    async def complete_root_key_recovery(
        self,
        bank: str | int,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Replace a bank's root keys with the proposed keys. The governor must sign.

        Args:
            bank: The bank's name or id.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: No recovery proposal is open, or the wallet's account is not the network's
                governor. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        bank_id = self._resolve_bank(bank, await self._fetch_bank_entries())
        record = await self._fetch_record(f"recovery/{bank_id}")
        proposal = decode_recovery(record.value).proposal
        if proposal is None:
            completion = None if id is None else await self._find_completed_recovery(bank_id, id)
            if completion is not None:
                return completion
            detail = f"no recovery of the root keys of {bank} is open; nothing was sent"
            raise NotSent(RejectReason.NO_PROPOSAL, detail)
        draft = await self.plan_bank_change(
            bank_id,
            BankAction.COMPLETE_RECOVERY,
            keys=proposal.keys,
            threshold=proposal.threshold,
            id=id,
        )
        return await self._submit_change(draft, id, timeout_s)

    async def bank_grants(self, bank: str | int) -> BankGrants:
        """Return a bank's role holders and reviewers, from verified records.

        Args:
            bank: The bank's name or id.

        Returns:
            The roles and reviewers. The result is falsy if the bank has no role holders and no
            reviewers.

        Raises:
            NotSent: The bank is unknown.
            Denied: The access token does not belong to the bank or to a regulator.
            Unreachable: No node responded.
        """
        bank_id = self._resolve_bank(bank, await self._fetch_bank_entries())
        roles, appointment = await self._fetch_grant_records(bank_id)
        return BankGrants(
            {name: AccountId(role.holder) for name, role in roles.items()},
            () if appointment is None else tuple(map(AccountId, appointment.deciders)),
        )

    async def revoke_bank_grants(
        self,
        bank: str | int,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome | None:
        """Revoke all of a bank's role assignments and remove its reviewers.

        The bank's root keys must sign the revocation.

        The call sends one transaction for the roles and one for the reviewers, and works even if
        the bank is suspended. The dual approval thresholds remain in effect. A repeated call
        revokes only the roles and reviewers that remain.

        Args:
            bank: The bank's name or id.
            id: The idempotency key (see `Wallet.pay`). The id of the transaction that removes the
                reviewers is derived from `id`.
            timeout_s: The maximum time to wait for each transaction, in seconds.

        Returns:
            The last transaction's outcome, which is `Settled` only if everything was revoked. The
            result is None if there was nothing to revoke.

        Raises:
            NotSent: The bank is unknown.
            Denied: The access token does not belong to the bank.
            NotAccepted: The validators refused to include a transaction in a block.
            OutcomeUnknown: A transaction may still settle. Call the method again.
        """
        bank_id = self._resolve_bank(bank, await self._fetch_bank_entries())
        roles, appointment = await self._fetch_grant_records(bank_id)
        root, roles_id = self.terms.root_account(bank_id), parse_or_generate_id(id)
        outcome = None
        if roles:
            vacancies = tuple(
                NewRole(name, NO_ACCOUNT, 0, setting_digest(roles[name])) for name in sorted(roles)
            )
            envelope = self._build_envelope(root, roles_id)
            vacation = ChangePolicy(*envelope, True, (), (), (), vacancies, ())
            outcome = await self._sign_and_send(vacation, timeout_s, has_explicit_id=id is not None)
            if not isinstance(outcome, Settled):
                return outcome
        if appointment is not None and appointment.deciders:
            reviewers_id = PaymentId(sha256(b"reviewers/" + roles_id).digest())
            envelope = self._build_envelope(root, reviewers_id)
            dismissal = Appoint(*envelope, (), appointment.two_above, setting_digest(appointment))
            outcome = await self._sign_and_send(
                dismissal, timeout_s, has_explicit_id=id is not None
            )
        return outcome

    async def _fetch_grant_records(
        self, bank: int
    ) -> tuple[dict[str, RoleRecord], AppointmentRecord | None]:
        """Return the records of a bank's assigned roles, by name, and of its reviewers."""
        roles = {}
        for name in BANK_ROLES:
            role = await self._fetch_record_value(f"bank-role/{bank}/{name}", ROLE)
            if role is not None and role.holder != NO_ACCOUNT:
                roles[name] = role
        return roles, await self._fetch_record_value(f"appointed/{bank}", APPOINTMENT)

    async def _find_completed_recovery(
        self, bank: int, payment_id: PaymentId | str
    ) -> Settled | None:
        """Return the outcome of an earlier call with this id, which consumed the proposal."""
        governor = await self._fetch_governor()
        with suppress(NotFound, Archived):
            outcome = await self.reader.resolve(governor, parse_or_generate_id(payment_id), None)
            if isinstance(outcome, Settled):
                match decode(outcome.receipt.transaction):
                    case ChangeBank(action=BankAction.COMPLETE_RECOVERY) as change:
                        return outcome if change.bank == bank else None
        return None

    async def _find_own_bank(self) -> ParticipantId:
        """Return the bank whose root account is the wallet's account."""
        for bank in Banks.of(self.network.genesis, await self._fetch_bank_entries()):
            if self.terms.root_account(bank.id) == self.account:
                return bank.id
        detail = f"only a bank's root account can sign this, and {self.account.hex()} is not one"
        raise NotSent(RejectReason.NOT_PERMITTED, detail)
