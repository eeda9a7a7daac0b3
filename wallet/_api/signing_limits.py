"""`Wallet` methods for signing limits, which let one key of a multi-signature account pay alone.

The ledger's rule is in `tallystick.network.proofs.signing_limits`.
"""

from collections.abc import Iterable

from tallystick.network.proofs.signing_limits import (
    LIMIT_SIGNERS,
    decode_limit_usages,
    find_signing_limit_error,
    is_one_key_cancellation,
)
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Resolve,
    SetLimitSigners,
    SetSigningLimits,
    Transaction,
)
from tallystick.wallet._api.queries import QueriesMixin
from tallystick.wallet.argument_checks import (
    convert_refusals,
    parse_account_id,
    parse_or_generate_id,
)
from tallystick.wallet.core.outcomes import Reference, get_instruction
from tallystick.wallet.core.signing_limits import (
    LimitAmounts,
    SigningAllowance,
    build_allowance,
    parse_signing_limits,
)
from tallystick.wallet.core.tx_builder import build_envelope
from tallystick.wallet.errors import NotFound, NotSent


class SigningLimitsMixin(QueriesMixin):
    """The `Wallet` methods that set and read signing limits."""

    async def plan_signing_limits(
        self,
        limits: LimitAmounts,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
    ) -> SetSigningLimits:
        """Build the transaction that replaces the signing limits of the wallet's account.

        The account must have a signature threshold of 2 or more, and that many keys must sign the
        returned transaction (see `wallet.core.approvals`). Within the signing limits, a single key
        can sign payments, splits, authorizations, deals and redemptions.

        Args:
            limits: The per-payment limit and the 24-hour limit for each asset code, such as
                `{"USD": ("1000", "5000")}`. A payment in an asset that is not in `limits` needs the
                account's full number of signatures.
            id: The idempotency key (see `Wallet.pay`). Random by default.

        Returns:
            The unsigned transaction.

        Raises:
            NotSent: An argument is invalid, or the account's threshold is 1.
            Unreachable: No node responded.
        """
        for asset in limits:
            await self._ensure_asset_known(asset)
        with convert_refusals():
            payment_id = parse_or_generate_id(id)
            now_ms = self._reference_time_ms()
            envelope = build_envelope(
                self.terms, self.account, payment_id, now_ms, valid_for_ms=None
            )
            draft = SetSigningLimits(*envelope, parse_signing_limits(limits, self.terms))
        if (detail := draft.find_field_error()) is not None:
            raise NotSent(RejectReason.BAD_FIELD, detail)
        if (await self.balance()).threshold == 1:
            raise NotSent(
                RejectReason.NOT_PERMITTED,
                "one key already signs everything for this account, so signing limits would "
                "restrict nothing",
                hint="First give the account two or more keys: `tallystick account replace-keys "
                "--key KEY --key KEY --threshold 2`.",
            )
        return draft

    async def signing_limits(
        self, account: AccountId | str | None = None
    ) -> tuple[SigningAllowance, ...]:
        """Return the verified limits on what a multi-signature account can pay with one signature.

        Args:
            account: The account to query. Defaults to the wallet's account.

        Returns:
            One entry per asset that has a limit, sorted by asset code.

        Raises:
            NotSent: `account` is malformed.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        account_id = self.account if account is None else parse_account_id(account)
        usages = decode_limit_usages(await self._fetch_signing_limits(account_id))
        for asset in usages:
            await self._ensure_asset_known(asset)
        return tuple(build_allowance(usage, self.terms, self.now_ms()) for usage in usages.values())

    async def plan_limit_signers(
        self,
        keys: Iterable[bytes],
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
    ) -> SetLimitSigners:
        """Build the transaction that names the keys that may use the account's signing limits.

        The other keys can then sign only together. The list outlasts changes of the limits and of
        the account's keys. The transaction needs the account's full number of signatures.

        Args:
            keys: Public keys of the wallet's account. If empty, every key may use the limits.
            id: The idempotency key (see `Wallet.pay`). Random by default.

        Returns:
            The unsigned transaction.

        Raises:
            NotSent: A key is not the account's, or its threshold is 1.
            Unreachable: No node responded.
        """
        account, named_keys = await self.balance(), set(keys)
        if account.threshold == 1 or not named_keys <= set(account.keys):
            raise NotSent(
                RejectReason.NOT_PERMITTED,
                "the account must need two or more signatures, and have each of the named keys",
                hint="`tallystick account show` lists its keys and its threshold.",
            )
        with convert_refusals():
            payment_id, now_ms = parse_or_generate_id(id), self._reference_time_ms()
            envelope = build_envelope(self.terms, self.account, payment_id, now_ms, None)
        return SetLimitSigners(*envelope, tuple(sorted(named_keys)))

    async def limit_signers(self, account: AccountId | str | None = None) -> tuple[bytes, ...]:
        """Return the verified list of the keys that may use an account's signing limits.

        Args:
            account: The account to query. Defaults to the wallet's account.

        Returns:
            The named public keys, or an empty tuple if every key of the account may use the limits.

        Raises:
            NotSent: `account` is malformed.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        account_id = self.account if account is None else parse_account_id(account)
        value = await self._fetch_signing_limits(account_id, "limit-signers")
        return () if value is None else LIMIT_SIGNERS.decode_trusted(value).keys

    async def signatures_required(self, transaction: Transaction, key: bytes | None = None) -> int:
        """Return the number of signatures that a transaction needs if it is sent now.

        Other payments can exhaust the 24-hour signing limit before you send the transaction. If the
        limit is exhausted, sending with one signature raises `SecondSignatureRequired`, and the
        transaction's id remains unused.

        Args:
            transaction: The transaction. Its signatures are ignored.
            key: The public key that would sign alone. Defaults to the wallet's key. Without either,
                the result applies to every key of the account.

        Returns:
            The account's signature threshold, or 1 for a debit within the account's signing limits.
            Cancelling a held or queued payment also needs only 1 signature.

        Raises:
            NotFound: The sending account does not exist.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        account_id = AccountId(transaction.account)
        account = await self.balance(account_id)
        if account.threshold == 1 or not await self._is_within_limits(transaction):
            return account.threshold
        if key is None and self.signer is not None and self.signer.key in account.keys:
            key = self.signer.key
        named_keys = set(await self.limit_signers(account_id) or account.keys)
        return 1 if named_keys.issuperset([key] if key else account.keys) else account.threshold

    async def _is_within_limits(self, transaction: Transaction) -> bool:
        if not transaction.totals_by_asset():
            return await self._can_one_key_cancel(transaction)
        limits_record = await self._fetch_signing_limits(AccountId(transaction.account))
        return find_signing_limit_error(limits_record, transaction, self.now_ms()) is None

    async def _can_one_key_cancel(self, transaction: Transaction) -> bool:
        """Return whether this cancels a held or queued payment of an account with limits."""
        if not is_one_key_cancellation(transaction, 0, lambda _: None):
            return False
        account_id = AccountId(transaction.account)
        if await self._fetch_signing_limits(account_id) is None:
            return False
        if not isinstance(transaction, Resolve):
            return True
        payment_id, digest = PaymentId(transaction.payment_id), TxDigest(transaction.payment)
        try:
            outcome = await self._fetch_latest_outcome(
                Reference(account_id, payment_id, digest, BodyId(b""))
            )
        except NotFound:
            return False
        instruction = get_instruction(outcome)
        return instruction is not None and not (
            instruction.is_authorization or instruction.counterparty
        )

    async def _fetch_signing_limits(
        self, account_id: AccountId, record_type: str = "signing-limits"
    ) -> bytes | None:
        """Return an account's record, or None if it has none."""
        return (await self._fetch_record(f"{record_type}/{account_id.hex()}")).value
