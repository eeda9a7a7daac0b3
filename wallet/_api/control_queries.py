"""`Wallet` methods that read an account's controls and explain a change to its approver."""

from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, ChangePolicy
from tallystick.wallet._api.governance import GovernanceMixin, PlannedChange
from tallystick.wallet.argument_checks import parse_account_id
from tallystick.wallet.errors import NotSent
from tallystick.wallet.history.limit_replay import LimitReplay
from tallystick.wallet.reads.controls import AccountControls, read_controls


class ControlQueriesMixin(GovernanceMixin):
    """The read-only `Wallet` methods for controls."""

    async def controls(self, account: AccountId | str) -> AccountControls:
        """Return an account's verified restrictions, linked customer and account-level AML rules.

        The result is confidential. The access token must belong to the account's bank or a
        regulator.

        Args:
            account: The account to query.

        Returns:
            The controls as of `AccountControls.height`.

        Raises:
            NotSent: `account` is malformed.
            NotFound: The account does not exist.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        return await read_controls(self.reader, self.checker, parse_account_id(account))

    async def has_public_seed(self, account: AccountId | str) -> bool:
        """Return whether an account's seed, the value that hides its balances, is still public.

        The result is verified with state proofs.

        If the seed is public, other banks can infer the account's balances until `replace_seed` is
        called. The access token must belong to the account's bank or a regulator.

        Args:
            account: The account to query. Only root accounts start with a public seed.

        Returns:
            True if the account's current seed is in the genesis file or in the transaction that
            admitted its bank.

        Raises:
            NotSent: `account` is malformed.
            NotFound: The account does not exist.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        account_controls = await self.controls(account)
        record_key = account_controls.proof.controls.key
        banks = await self.learn_banks()
        return any(record_key.endswith(bank.seed) for bank in banks if bank.seed)

    async def review_change(self, change: Change | ChangePolicy) -> PlannedChange:
        """Describe a change that another person prepared, including the values that it replaces.

        Args:
            change: The unsigned transaction, for example from an approval file.

        Returns:
            The same transaction with its description. To approve the change, pass the result to
            `apply_change`.

        Raises:
            Denied: The access token is invalid or lacks permission to read the current values.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        await self.learn_assets()
        await self.learn_banks()
        bank = None
        limit_sets = change.limit_sets if isinstance(change, ChangePolicy) else ()
        if isinstance(change, ChangePolicy) and change.for_bank:
            bank = (await self.balance(AccountId(change.account))).participant
        holders = {tier_change.holder for tier_change in change.tiers} - {NO_ACCOUNT}
        state = await self._fetch_policy_state(
            set(map(AccountId, holders)),
            bank,
            {(limit_set.asset, limit_set.tier, limit_set.holder) for limit_set in limit_sets},
        )
        return self._describe_plan(change, state, entries=())

    async def replay_change(self, planned: PlannedChange, *, days: int = 30) -> LimitReplay:
        """Report which past payments a change of limits would have treated differently.

        The books service runs the replay, and the wallet does not verify the result. The replay
        covers only the accounts that the caller is permitted to read.

        Args:
            planned: The result of `plan_change` or `review_change`.
            days: The number of past days to replay, from 1 to 92.

        Returns:
            Payment totals grouped by AML decision, and the first payments that would be affected.

        Raises:
            NotSent: The change does not modify any AML rules, basic limits or tiers.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this data.
            Unreachable: The books service did not respond.
        """
        self._check_open()
        change = planned.transaction
        has_rows = isinstance(change, ChangePolicy) and change.limit_sets
        if not (has_rows or change.limits or change.tiers):
            raise NotSent(RejectReason.BAD_FIELD, "the change has no rules, limits or tiers")
        return await self.books.replay_change(change, days)
