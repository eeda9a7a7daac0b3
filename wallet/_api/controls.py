"""`Wallet` methods for restrictions, customers, seizures, endorsements and account seeds.

    await bank.restrict(account, RestrictionFlag.NO_DEBITS)
    await bank.lift(account)

The ledger enforces who may send each transaction. `core.control_builder` builds them.
"""

import secrets
from collections.abc import Sequence
from decimal import Decimal

from tallystick.network.proofs.governance_records import ROLE, setting_digest
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import AccountId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    NewRole,
    ReplaceSeed,
    Seize,
    Subject,
    Transaction,
    UnlinkCustomer,
)
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.wallet._api.governance import GovernanceMixin, PlannedChange
from tallystick.wallet.argument_checks import (
    convert_refusals,
    parse_account_id,
    parse_or_generate_id,
    seconds_to_ms,
)
from tallystick.wallet.core import control_builder, hold_builder
from tallystick.wallet.core.control_builder import ALL_FLAGS, parse_hash
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.tx_builder import ChangeParts, build_envelope
from tallystick.wallet.errors import NotSent

Hash = bytes | str
"""32 bytes or 64 hex digits."""


class ControlsMixin(GovernanceMixin):
    """The `Wallet` methods that a bank's reviewers and the freeze authority use."""

    async def restrict(
        self,
        holder: AccountId | str,
        flags: RestrictionFlag,
        *,
        amount: str | Decimal | None = None,
        asset: str = "",
        customer: bool = False,
        reference: Hash | None = None,
        order: Hash | None = None,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Restrict an account or its customer, effective from the next transaction.

        The wallet's account must be a reviewer at the account holder's bank. If you pass `order`,
        the wallet's account must be the freeze authority instead. The holder is not notified.

        Args:
            holder: The account to restrict.
            flags: The `RestrictionFlag` values to add.
            amount: For BLOCK_AMOUNT, the amount to block. The new amount replaces any amount of the
                same asset that is already blocked under the same `reference` or `order`.
            asset: For BLOCK_AMOUNT, the asset code.
            customer: Whether to restrict all accounts that belong to the same customer.
            reference: A 32-byte value that identifies this restriction within the bank.
            order: For the freeze authority, the SHA-256 hash of the legal order.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        await self._ensure_asset_known(asset)
        with convert_refusals():
            draft = control_builder.build_restrict_transaction(
                self.terms,
                account=self.account,
                holder=parse_account_id(holder),
                add=flags,
                whole_customer=customer,
                by_authority=order is not None,
                reference=_restriction_reference(reference, order),
                amount=amount,
                asset=asset,
                id=parse_or_generate_id(id),
                now_ms=self._reference_time_ms(),
            )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)

    async def lift(
        self,
        holder: AccountId | str,
        flags: RestrictionFlag = ALL_FLAGS,
        *,
        customer: bool = False,
        reference: Hash | None = None,
        order: Hash | None = None,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Lift a restriction, or only some of its flags. Other restrictions remain in effect.

        A bank with dual approval needs two reviewers to make this call. The
        first gets `Rejected` with SECOND_APPROVAL_NEEDED, which counts as their approval for 24
        hours. The same applies to lowering a blocked amount with `restrict`.

        Args:
            holder: The restricted account.
            flags: The `RestrictionFlag` values to lift. Defaults to all of them. Lifting
                BLOCK_AMOUNT unblocks the amounts in all assets.
            customer: Whether the restriction applies to the customer who owns the account.
            reference: The reference of the bank's restriction. If a screening hit caused the
                restriction, the reference is the digest of the declined payment.
            order: For the freeze authority, the hash of the legal order to lift.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`. The reason NO_RESTRICTION means that the sender has
            no such restriction.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        with convert_refusals():
            draft = control_builder.build_restrict_transaction(
                self.terms,
                account=self.account,
                holder=parse_account_id(holder),
                lift=flags,
                whole_customer=customer,
                by_authority=order is not None,
                reference=_restriction_reference(reference, order),
                id=parse_or_generate_id(id),
                now_ms=self._reference_time_ms(),
            )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)

    async def link_customer(
        self,
        customer: Hash,
        accounts: Sequence[AccountId | str],
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Assign accounts of the wallet's bank to one customer.

        Per-customer limits then apply to the linked accounts combined, including their earlier
        payments. A link that involves a restricted customer, a reviewer or a role holder can need
        two reviewers, like `lift`.

        Args:
            customer: The customer's pseudonym, from `customer_pseudonym`.
            accounts: The accounts to link. A customer can have up to 32 linked accounts.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`. The reason ALREADY_LINKED means that an account
            belongs to another customer, and that no account was linked.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        with convert_refusals():
            draft = control_builder.build_link_customer(
                self.terms,
                account=self.account,
                customer=parse_hash(customer, "the customer's pseudonym"),
                holders=[parse_account_id(account) for account in accounts],
                id=parse_or_generate_id(id),
                now_ms=self._reference_time_ms(),
            )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)

    async def unlink_customer(
        self,
        holder: AccountId | str,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Remove an account from its customer. Two reviewers must make this call, as for `lift`.

        The customer's restrictions no longer apply to the account. The customer's earlier payments
        still count towards the limits of both.

        Args:
            holder: The account that was linked by mistake.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`. If the customer is under a legal order, the reason
            is UNDER_ORDER unless the link is newer than the order and less than 7 days old.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        with convert_refusals():
            payment_id, now_ms = parse_or_generate_id(id), self._reference_time_ms()
            envelope = build_envelope(self.terms, self.account, payment_id, now_ms, None)
            draft = UnlinkCustomer(*envelope, parse_account_id(holder))
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)

    async def replace_seed(
        self,
        *,
        holder: AccountId | str | None = None,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Replace the secret seed that hides an account's balances and AML results from other
        banks.

        Every bank must replace the seed of its root account once, because the initial seed is in
        the genesis file. Replacing the seed does not affect pending payments, limits or
        restrictions. The new seed can be derived from the receipt, so do not share the receipt.

        Args:
            holder: The account to change. Defaults to the wallet's account. A bank's root account
                may change any account of that bank.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        with convert_refusals():
            holder_id = self.account if holder is None else parse_account_id(holder)
            payment_id = parse_or_generate_id(id)
            now_ms = self._reference_time_ms()
            envelope = build_envelope(
                self.terms, self.account, payment_id, now_ms, valid_for_ms=None
            )
        new_seed = secrets.token_bytes(16)
        draft = ReplaceSeed(*envelope, holder_id, new_seed)
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)

    async def plan_seizure(
        self,
        holder: AccountId | str,
        creditor: AccountId | str,
        amount: str | Decimal,
        asset: str,
        *,
        reference: Hash | None = None,
        order: Hash | None = None,
        cosigner: AccountId | str | None = None,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        valid_for_s: int | None = None,
    ) -> Seize:
        """Build a transaction that seizes restricted funds, without signing or sending it.

        A seizure needs two signatures. Either `cosigner` calls `endorse` before you call `seize`,
        or two keys of the wallet's account sign the transaction (see `wallet.core.approvals` and
        `needs_cosigner`).

        Args:
            holder: The account to debit.
            creditor: The account to credit. A bank must move seized funds to one of its own
                accounts, which must be blocked for debits and not linked to a customer.
            amount: The amount, as a string such as "12.50" or a `Decimal`.
            asset: The asset code.
            reference: The reference of the bank's restriction that covers the amount.
            order: For the freeze authority, the hash of the legal order that covers the amount.
            cosigner: A second reviewer at the sender's institution. If you pass `order`, the
                network's governor can also cosign.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            valid_for_s: The number of seconds after which the seizure expires if it has not been
                included in a block.

        Returns:
            The unsigned transaction.

        Raises:
            NotSent: An argument is invalid.
        """
        await self._ensure_asset_known(asset)
        with convert_refusals():
            return control_builder.build_seize_transaction(
                self.terms,
                account=self.account,
                holder=parse_account_id(holder),
                creditor=parse_account_id(creditor),
                amount=amount,
                asset=asset,
                by_authority=order is not None,
                reference=_restriction_reference(reference, order),
                cosigner=NO_ACCOUNT if cosigner is None else parse_account_id(cosigner),
                id=parse_or_generate_id(id),
                now_ms=self._reference_time_ms(),
                valid_for_ms=seconds_to_ms(valid_for_s),
            )

    async def seize(self, planned: Seize, *, timeout_s: float | None = None) -> Outcome:
        """Sign and submit a seizure that the cosigner has approved with `endorse`.

        Args:
            planned: The result of `plan_seizure`.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`. A retry returns the outcome of the original call.

        Raises:
            NotSent: The transaction lacks a required endorsement (see `endorse`). The transaction
                was not sent, so its id is still unused.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        await self.check_endorsement(planned)
        return await self._sign_and_send(planned, timeout_s, has_explicit_id=True)

    async def endorse(
        self,
        what: PlannedChange | Transaction | TxDigest | str,
        *,
        timeout_s: float | None = None,
    ) -> Outcome:
        """Approve another account's limit change, seizure or business day extension.

        The `limit-author` role endorses limit changes, and a cosigner endorses seizures and
        extensions.

        The endorsement applies to one exact transaction, including its id and deadline, and cannot
        be withdrawn. The endorsed transaction must be signed and sent by another account, with
        different keys.

        Args:
            what: The planned change, the unsigned transaction, or its digest.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            The endorsement's outcome. The reason NOT_APPROVED means that the wallet's account is
            not a limit author, a reviewer or the governor.

        Raises:
            NotSent: The wallet's account is the transaction's sender, or the digest is malformed.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The endorsement may still settle. Pass the error to `fetch_outcome`.
        """
        target = what.transaction if isinstance(what, PlannedChange) else what
        if isinstance(target, bytes | str):
            digest: TxDigest | str = target
        elif target.account == self.account:
            detail = "an account cannot endorse its own transaction; nothing was sent"
            raise NotSent(RejectReason.ENDORSEMENT_MISSING, detail)
        else:
            digest = self.digester.digest(target)
        with convert_refusals():
            draft = hold_builder.build_attest_transaction(
                self.terms,
                account=self.account,
                payment=TxDigest(parse_hash(digest, "the digest")),
                subject=Subject.ENDORSEMENT,
                value=1,
                basis=ZERO,
                now_ms=self._reference_time_ms(),
            )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=True)

    async def assign_bank_role(
        self,
        role: str,
        holder: AccountId | str | None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Assign one of the bank's roles to an account, or leave the role unassigned.

        The wallet must use the bank's root account.

        Args:
            role: "attester", which attests to scores and screening results; "limit-author",
                which must endorse every change to the bank's limits; "settlement-account", from
                which the bank pays for its customers; "account-opener", which opens accounts;
                "issuer", which issues and redeems the bank's assets; or "credential-signer", whose
                keys sign payee credentials.
            holder: An account of the bank, or None to leave the role unassigned.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        if role not in control_builder.BANK_ROLES:
            role_names = ", ".join(control_builder.BANK_ROLES)
            raise NotSent(
                RejectReason.UNKNOWN_ROLE, f"a bank's roles are {role_names}, not {role!r}"
            )
        bank = (await self.balance()).participant
        current_role = await self._fetch_record_value(f"bank-role/{bank}/{role}", ROLE)
        holder_id = NO_ACCOUNT if holder is None else parse_account_id(holder)
        draft = control_builder.build_change_policy(
            self.terms,
            ChangeParts(roles=(NewRole(role, holder_id, 0, setting_digest(current_role)),)),
            for_bank=True,
            account=self.account,
            id=parse_or_generate_id(id),
            now_ms=self._reference_time_ms(),
        )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)


def _restriction_reference(reference: Hash | None, order: Hash | None) -> bytes:
    if order is None:
        return ZERO if reference is None else parse_hash(reference, "the reference")
    if reference is not None:
        raise NotSent(RejectReason.BAD_FIELD, "give either a reference or an order, not both")
    return parse_hash(order, "the order's hash")
