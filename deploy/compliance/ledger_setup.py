"""The ledger's part of `tallystick compliance init`: accounts, reviewers, a role and rules.

Each step reads the proven state first, and signs only what is missing.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError
from tallystick.contracts.aml.measures.assessments import MONITORING
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT, REPORT
from tallystick.deploy.compliance.fraud_folder import read_opened_accounts, record_opened_account
from tallystick.network.proofs.control_records import NO_POLICY, POLICY_RECORD
from tallystick.network.proofs.governance_records import ATTESTER, ROLE
from tallystick.network.wire import bounds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.fraud.screening.coverage import TIERS, is_screening_rule
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.errors import NotSent

POLICY_FILE: Final = "compliance-policy.toml"
TIMEOUT_S: Final = 120.0
BLOCKED_TIER: Final = 3
"""The tier of the banks' own accounts, whose limits allow large seizures."""
_ACTIONS: Final = {"report": REPORT, "hold": HOLD, "reject": REJECT}
_RULE: Final = """\
[[bank_rule]]
asset = "{asset}"
tier = {tier}
measure = "{measure}"
action = "{action}"
if_missing = "{if_missing}"
wait = "{wait_ms} ms"

"""


class LedgerSetup:
    """Signs with the root account of one bank."""

    def __init__(
        self, wallet: Wallet, bank: int, config: Path, report: Callable[[str], None]
    ) -> None:
        self._wallet = wallet
        self._bank = bank
        self._config = config
        self._report = report

    async def fetch_attester(self) -> bytes | None:
        """Return the account that has the bank's attester role, if any."""
        value = (await self._wallet.state_record(f"bank-role/{self._bank}/{ATTESTER}")).value
        holder = NO_ACCOUNT if value is None else ROLE.decode(value).holder
        return None if holder == NO_ACCOUNT else holder

    async def open_account(self, purpose: str, key: bytes, tier: int = 0) -> bytes:
        """Return the account for a purpose, after opening it unless an earlier run has."""
        accounts = read_opened_accounts(self._config)
        if purpose not in accounts:
            outcome = await self._wallet.open_account([key], tier=tier, timeout_s=TIMEOUT_S)
            opened = _require_settled(outcome, f"opening the {purpose} account").opened
            accounts[purpose] = (opened or b"").hex()
            record_opened_account(self._config, purpose, accounts[purpose])
            self._report(f"Opened the {purpose} account {accounts[purpose]}.")
        return bytes.fromhex(accounts[purpose])

    async def open_blocked_account(self, root_key: bytes) -> None:
        """Open the account that receives seized money, and stop its debits."""
        account = (await self.open_account("blocked", root_key, BLOCKED_TIER)).hex()
        if not (await self._wallet.controls(account)).restrictions:
            outcome = await self._wallet.restrict(
                account, RestrictionFlag.NO_DEBITS, timeout_s=TIMEOUT_S
            )
            _require_settled(outcome, "stopping the blocked account's debits")

    async def appoint_reviewers(self, officers: Mapping[str, bytes]) -> None:
        """Make the officers the bank's reviewers, unless it has ever appointed any."""
        if not officers or (await self._wallet.state_record(f"appointed/{self._bank}")).value:
            return
        accounts = [
            (await self.open_account(f"reviewer {name}", key)).hex()
            for name, key in officers.items()
        ]
        outcome = await self._wallet.set_reviewers(accounts, timeout_s=TIMEOUT_S)
        _require_settled(outcome, "appointing the reviewers")
        self._report(f"Appointed the reviewers of held payments: {', '.join(officers)}.")

    async def assign_attester(self, account: bytes) -> None:
        """Give the attester role to the fraud service's account."""
        if await self.fetch_attester() != account:
            change = {"bank_role": [{"role": ATTESTER, "holder": account.hex()}]}
            outcome = await self._wallet.apply_change(change, timeout_s=TIMEOUT_S)
            _require_settled(outcome, "assigning the attester role")
            self._report("Assigned the attester role.")

    async def plan_rules(self, if_missing: str) -> dict[str, str]:
        """Return the change file's tables for each asset that lacks a rule in some tier.

        An existing screening rule is replaced only if `if_missing` is given and differs.
        """
        await self._wallet.learn_assets()
        tables = {}
        for asset in sorted(self._wallet.terms.exponents):
            record = await self._wallet.state_record(f"bank-limits/{self._bank}/{asset}")
            policy = NO_POLICY if record.value is None else POLICY_RECORD.decode(record.value)
            unscreened_tiers = []
            unmonitored_tiers = []
            for tier, limit_set in enumerate(policy.tiers):
                rows = limit_set.rows if limit_set else ()
                rule = next(filter(is_screening_rule, rows), None)
                waits_for_result = rule is not None and rule.wait_ms > 0
                if not waits_for_result or (
                    rule and if_missing and rule.if_missing != _ACTIONS[if_missing]
                ):
                    unscreened_tiers.append(tier)
                if all(row.measure != MONITORING.number for row in rows):
                    unmonitored_tiers.append(tier)
            text = _render_rules(
                asset, unscreened_tiers, "screening", "reject", if_missing or "hold"
            )
            text += _render_rules(asset, unmonitored_tiers, "monitoring", "hold", "allow")
            if text:
                tables[asset] = text
        return tables

    async def apply_rules(self, tables: Mapping[str, str]) -> None:
        """Apply the result of `plan_rules`, in as many changes as the ledger's limit requires."""
        path = self._config.with_name(POLICY_FILE)
        assets = iter(tables)
        batch_size = bounds.LIMIT_SETS_CHANGED_MAX // len(TIERS)
        while batch := list(islice(assets, batch_size)):
            write_output(path, "".join(tables[asset] for asset in batch).encode())
            try:
                outcome = await self._wallet.apply_change(path, timeout_s=TIMEOUT_S)
            except NotSent as error:
                if error.reason is not RejectReason.ENDORSEMENT_MISSING:
                    raise
                raise OperationalError(
                    "the bank's limit author must endorse the rules; apply them with `tallystick "
                    f"change {path} --approvals FILE`, then run this command again"
                ) from None
            _require_settled(outcome, "setting the rules")
            self._report(f"Set the screening and monitoring rules for {', '.join(batch)}.")


def _render_rules(
    asset: str, tiers: Sequence[int], measure: str, action: str, if_missing: str
) -> str:
    """Return a change file's rule for each tier, or a single rule if it covers all tiers."""
    tier_values = ['"all"'] if len(tiers) == len(TIERS) else [str(tier) for tier in tiers]
    return "".join(
        _RULE.format(
            asset=asset,
            tier=tier,
            measure=measure,
            action=action,
            if_missing=if_missing,
            wait_ms=bounds.ASSESSMENT_WAIT_MS_MAX,
        )
        for tier in tier_values
    )


def _require_settled(outcome: Outcome, activity: str) -> Settled:
    if not isinstance(outcome, Settled):
        raise OperationalError(f"{activity} has not settled: {outcome}. Run this command again")
    return outcome
