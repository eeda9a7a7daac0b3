"""`Wallet` methods that change AML limits, tiers, assets and roles, and upgrade the protocol.

This module fetches the proven state that a change is based on. `core.change_file` parses change
files, and `core.change_plan` builds the transaction.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from tallystick.network.proofs.control_records import NO_POLICY, POLICY_RECORD, StoredLimitSet
from tallystick.network.proofs.governance_records import (
    LIMIT_AUTHOR,
    OUTGOING_AUTHOR,
    ROLE,
    ROLES,
    TIER,
    RoleRecord,
    TierRecord,
    decode_limits,
    required_limits_endorser,
)
from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Change,
    ChangePolicy,
    Seize,
    Transaction,
)
from tallystick.network.wire.transactions.queues import ExtendDay
from tallystick.wallet._api.submission import SubmissionMixin
from tallystick.wallet.argument_checks import convert_refusals, parse_or_generate_id, seconds_to_ms
from tallystick.wallet.core import account_record, control_builder, two_approvals, tx_builder
from tallystick.wallet.core.account_record import AccountRecord
from tallystick.wallet.core.change_description import (
    GovernanceState,
    NameFormatter,
    SetKey,
    describe_change,
)
from tallystick.wallet.core.change_file import FILE_BYTES_MAX, Entry, parse_entries, read_entries
from tallystick.wallet.core.change_plan import (
    POLICY_ROLES,
    ChangePlanner,
    check_tiers_stay_private,
    find_required_signer,
    needs_policy_change,
)
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.core.role_keys import collect_named_keys
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.upgrade_readiness import Readiness
from tallystick.wallet.errors import Archived, Denied, NotFound, NotSent, Unreachable
from tallystick.wallet.reads.controls import read_controls
from tallystick.wallet.reads.protocol_level import wait_for_lagging_nodes
from tallystick.wallet.submission.retry import Wait
from tallystick.wallet.transport.network_file import read_size_limited_file

ChangeSource = Path | str | Mapping[str, Any]
"""The path of a change file, or its content as a mapping, such as {"limit": [{"asset": "USD",
"tier": 2, "one_payment": "10000.00"}]}.
"""


@dataclass(frozen=True, slots=True)
class PlannedChange:
    """An unsigned governance change with a human-readable description of its effects."""

    transaction: Change | ChangePolicy
    """The unsigned transaction. A `ChangePolicy` has all the fields of a `Change`."""
    sentences: tuple[str, ...]
    roles_with_keys: tuple[str, ...] = ()
    """The roles for which the change file names the holder's keys."""

    __repr__ = format_repr

    def __str__(self) -> str:
        return "\n".join(self.sentences)


class GovernanceMixin(SubmissionMixin):
    """The `Wallet` methods for governance changes and protocol upgrades."""

    async def plan_change(
        self,
        what: ChangeSource,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
    ) -> PlannedChange:
        """Build a governance change from the current state and describe its effects, without
        signing or sending it.

        Args:
            what: The path of a change file, or its content as a mapping.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            valid_for_s: The number of seconds after which the transaction expires if it has not
                been included in a block. By default a transaction is valid for 600 seconds, capped
                at the network's maximum.

        Returns:
            The unsigned transaction and its description. Pass the result to `apply_change`.

        Raises:
            NotSent: The change is invalid on this network; the message gives the line and the
                cause.
            BadFile: The change file cannot be read.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        genesis = self.network.genesis
        with convert_refusals():
            entries = _load_change_entries(what)
        with suppress(Unreachable, Denied):  # report an error in the file first
            await self.learn_banks()
        with convert_refusals():
            accounts = ChangePlanner(self.banks, self.terms, entries).list_accounts()
        await self.learn_assets()
        if any(map(needs_policy_change, entries)):
            return await self._plan_policy_change(
                entries, accounts, parse_or_generate_id(id), seconds_to_ms(valid_for_s)
            )
        state = await self._fetch_governance_state(accounts)
        with convert_refusals():
            parts = ChangePlanner(self.banks, self.terms, entries).build_change_items(state)
            if self.network.confidential:
                check_tiers_stay_private(parts, state)
            sender = find_required_signer(parts, genesis, state, self.own_account)
            transaction = tx_builder.build_change(
                self.terms,
                parts,
                account=sender,
                id=parse_or_generate_id(id),
                now_ms=self._reference_time_ms(),
                valid_for_ms=seconds_to_ms(valid_for_s),
            )
        return self._describe_plan(transaction, state, entries)

    async def apply_change(
        self,
        what: ChangeSource | PlannedChange,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
    ) -> Outcome:
        """Change AML limits, tiers, assets or roles.

        The wallet's account must hold the role that the change requires.

        If the transaction needs several signatures, collect them with `wallet.core.approvals`.

        Args:
            what: The path of a change file, its content as a mapping, or the result of
                `plan_change`. A change that comes from `plan_change` keeps the id and deadline that
                it was planned with.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            valid_for_s: The number of seconds after which the transaction expires if it has not
                been included in a block. By default a transaction is valid for 600 seconds, capped
                at the network's maximum.
            wait: The transaction status to wait for: "received", "accepted", "ordered" or "final".
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            The outcome, as for `pay`. `Rejected` with the reason `STALE` means that another
            transaction changed one of the same values first, and this change was not applied.

        Raises:
            BadFile: The change file cannot be read.
            NotSent: An argument is invalid, or the account with the `limit-author` role has not
                endorsed the change (see `endorse`). Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        change = what
        if not isinstance(change, PlannedChange):
            change = await self.plan_change(change, id=id, valid_for_s=valid_for_s)
        await self.check_endorsement(change.transaction)
        return await self._sign_and_send(
            change.transaction, timeout_s, has_explicit_id=id is not None, wait=wait
        )

    async def check_endorsement(self, transaction: Transaction) -> None:
        """Check that a limit change, seizure or business day extension has been endorsed, if the
        ledger requires it.

        A rejection with ENDORSEMENT_MISSING would consume the transaction's id, so `apply_change`
        and `seize` call this method first. If the access token cannot read the endorser's
        transactions, the wallet skips the check and leaves it to the ledger.

        Args:
            transaction: The transaction. To find out whether a seizure or business day extension
                needs an endorsement, call `needs_cosigner`.

        Raises:
            NotSent: The transaction lacks a required endorsement (see `endorse`). The id is still
                unused.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        try:
            endorser = await self._find_required_endorser(transaction)
            if endorser is None or await self._has_endorsed(endorser, transaction):
                return
        except Denied:
            return
        is_repeated_call = await self._idempotency_check.outcome(transaction) is not None
        if is_repeated_call:
            return
        if endorser == NO_ACCOUNT and isinstance(transaction, Change | ChangePolicy):
            detail = (
                "limits cannot change for 7 days after a root account has replaced the limit "
                "author's keys; nothing was sent"
            )
        else:
            endorser_label = "a cosigner" if endorser == NO_ACCOUNT else f"account {endorser.hex()}"
            detail = f"{endorser_label} must endorse this transaction first; nothing was sent"
        raise NotSent(RejectReason.ENDORSEMENT_MISSING, detail)

    async def needs_cosigner(self, transaction: Seize | ExtendDay) -> bool:
        """Return whether a seizure or business day extension needs a cosigner's endorsement.

        Only three kinds of sender can sign with two of their own keys instead of using a cosigner:
        the network's governor, the freeze authority, and a root account acting at its own bank. The
        freeze authority must use the keys that it had when the governor appointed it.

        Args:
            transaction: The transaction, signed or not.

        Returns:
            False if the keys that signed the transaction are sufficient. For an unsigned
            transaction, the account's current keys are checked.

        Raises:
            Denied: The access token is invalid or lacks permission to read the sender's account.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        sender = await self.balance(AccountId(transaction.account))
        signature_count = len(transaction.witnesses) or sender.threshold
        if signature_count < 2:
            return True
        signing_keys = [witness.key for witness in transaction.witnesses] or sender.keys
        return not await two_approvals.can_keys_approve_alone(
            transaction,
            signing_keys,
            is_root=sender.serial == 0,
            founding_governor=self.terms.root_account(self.network.genesis.governor),
            read_record=self._fetch_record,
        )

    async def raise_level(
        self,
        ready: Readiness,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        wait: Wait = "final",
        timeout_s: float | None = None,
        keep: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        """Upgrade the network's protocol level permanently, starting with the next block.

        The wallet must use the root account of the network's governor.

        Args:
            ready: The validators' readiness signatures, as returned by `collect_readiness`.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            valid_for_s: The number of seconds after which the transaction expires if it has not
                been included in a block. By default a transaction is valid for 600 seconds, capped
                at the network's maximum.
            wait: The transaction status to wait for: "received", "accepted", "ordered" or "final".
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.
            keep: Called with the signed transaction before it is sent. Store the transaction,
                because you may have to resend it if validators roll back to an older software
                release before the upgrade is final.

        Returns:
            `Settled`, `Rejected` or `Expired`, or a non-final outcome if `wait` is not "final".

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        if ready.enough:
            await wait_for_lagging_nodes(self.endpoints, ready.level - 1)
        with convert_refusals():
            transaction = tx_builder.build_protocol_upgrade(
                self.terms,
                account=self.account,
                ready=ready,
                id=parse_or_generate_id(id),
                now_ms=self._reference_time_ms(),
                valid_for_ms=seconds_to_ms(valid_for_s),
            )
        return await self._sign_and_send(
            transaction, timeout_s, has_explicit_id=id is not None, wait=wait, on_signed=keep
        )

    async def _find_required_endorser(self, transaction: Transaction) -> bytes | None:
        """Return the account that must endorse a transaction, or None if none is required."""
        if isinstance(transaction, Seize | ExtendDay):
            if len(transaction.witnesses) < 2 or await self.needs_cosigner(transaction):
                return transaction.cosigner
            return None
        if not isinstance(transaction, Change | ChangePolicy):
            return None
        policy = transaction if isinstance(transaction, ChangePolicy) else None
        changes_limits = transaction.limits or transaction.tiers or (policy and policy.limit_sets)
        if not changes_limits:
            return None
        key_prefix = "role"
        if policy is not None and policy.for_bank:
            sender = await self.balance(AccountId(policy.account))
            key_prefix = f"bank-role/{sender.participant}"
        author = await self._fetch_record_value(f"{key_prefix}/{LIMIT_AUTHOR}", ROLE)
        if author is None:
            return None
        outgoing_author = await self._fetch_record_value(f"{key_prefix}/{OUTGOING_AUTHOR}", ROLE)
        return required_limits_endorser(author, outgoing_author, self.checker.time_ms)

    async def _has_endorsed(self, endorser: bytes, transaction: Transaction) -> bool:
        if endorser == NO_ACCOUNT:
            return False
        digest = PaymentId(self.digester.digest(transaction))
        try:
            return isinstance(await self.reader.resolve(AccountId(endorser), digest, None), Settled)
        except (NotFound, Archived):  # an endorsement expires before its block can be pruned
            return False

    async def _plan_policy_change(
        self,
        entries: Sequence[Entry],
        accounts: set[AccountId],
        payment_id: PaymentId,
        valid_for_ms: int | None,
    ) -> PlannedChange:
        # Imported here, because loading the measure registry would slow down every command.
        from tallystick.wallet.core.rule_plan import RulePlanner

        genesis = self.network.genesis
        with convert_refusals():
            planner = RulePlanner(self.banks, self.terms, entries)
            for_bank = planner.for_bank
            keys = planner.changed_set_keys()
        bank = (await self.balance()).participant if for_bank else None
        state = await self._fetch_policy_state(accounts, bank, keys)
        with convert_refusals():
            parts = planner.build_change_items(state)
            limit_sets = planner.build_limit_sets(state)
            if for_bank:
                parts = replace(parts, roles=planner.build_bank_roles(state))
                sender = self.account
            else:
                if self.network.confidential:
                    check_tiers_stay_private(parts, state, limit_sets)
                sender = find_required_signer(parts, genesis, state, self.own_account, limit_sets)
            transaction = control_builder.build_change_policy(
                self.terms,
                parts,
                limit_sets,
                for_bank=for_bank,
                account=sender,
                id=payment_id,
                now_ms=self._reference_time_ms(),
                valid_for_ms=valid_for_ms,
            )
        return self._describe_plan(transaction, state, entries)

    def _describe_plan(
        self, change: Change | ChangePolicy, state: GovernanceState, entries: Sequence[Entry]
    ) -> PlannedChange:
        named_keys = collect_named_keys(entries)
        names = NameFormatter(self.network.genesis, self.banks)
        sentences = tuple(describe_change(change, self.terms, names, state, named_keys=named_keys))
        return PlannedChange(change, sentences, tuple(named_keys))

    async def _fetch_policy_state(
        self, accounts: set[AccountId], bank: int | None, keys: set[SetKey]
    ) -> GovernanceState:
        """Fetch the state with the roles and limit sets of a bank, or of the network for None."""
        if bank is None:
            state = await self._fetch_governance_state(accounts, "role", (*ROLES, *POLICY_ROLES))
            key_prefix = "limits"
        else:
            state = await self._fetch_governance_state(
                accounts, f"bank-role/{bank}", control_builder.BANK_ROLES
            )
            key_prefix = f"bank-limits/{bank}"
        assets = {asset for asset, _, _ in keys}
        policies = {}
        for asset in assets:
            policy = await self._fetch_record_value(f"{key_prefix}/{asset}", POLICY_RECORD)
            policies[asset] = policy or NO_POLICY
        limit_sets: dict[SetKey, StoredLimitSet | None] = {}
        for asset, tier, holder in keys:
            if holder == NO_ACCOUNT:
                limit_sets[asset, tier, holder] = policies[asset].tiers[tier]
                continue
            try:
                controls = await read_controls(self.reader, self.checker, AccountId(holder))
            except (NotFound, Denied):
                detail = f"account {holder.hex()} is not an account that your bank's token can read"
                raise NotSent(RejectReason.UNKNOWN_HOLDER, detail) from None
            limit_sets[asset, tier, holder] = dict(controls.own.limits).get(asset)
        return replace(state, limit_sets=limit_sets)

    async def _fetch_governance_state(
        self, accounts: set[AccountId], key_prefix: str = "role", role_names: Sequence[str] = ROLES
    ) -> GovernanceState:
        """Fetch the current limits and roles, and the record and tier of each readable account."""
        rules = await self._fetch_record("rules")
        roles: dict[str, RoleRecord] = {}
        for name in role_names:
            role = await self._fetch_record_value(f"{key_prefix}/{name}", ROLE)
            if role is not None:
                roles[name] = role
        holders: dict[bytes, AccountRecord | None] = {}
        tiers: dict[bytes, TierRecord] = {}
        for account in accounts:
            try:
                account_proof = await self._fetch_record(f"account/{account.hex()}")
                tier = await self._fetch_record_value(f"tier/{account.hex()}", TIER)
            except Denied:
                # The account belongs to another bank. The ledger checks whether it exists.
                continue
            holders[account] = (
                None
                if account_proof.value is None
                else account_record.decode_account_record(account_proof.value)
            )
            if tier is not None:
                tiers[account] = tier
        return GovernanceState(
            rules.block.header.height, decode_limits(rules.value), roles, holders, tiers
        )


def _load_change_entries(source: ChangeSource) -> tuple[Entry, ...]:
    if isinstance(source, Mapping):
        return parse_entries(source)
    return read_entries(read_size_limited_file(Path(source), FILE_BYTES_MAX + 1))
