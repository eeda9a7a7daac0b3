"""Plans the ledger rules that make a bank's payments wait for screening and monitoring."""

from collections.abc import Sequence
from typing import Final

from tallystick.contracts.aml.measures.assessments import MONITORING
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT, REPORT
from tallystick.network.proofs.control_records import NO_POLICY, POLICY_RECORD
from tallystick.network.wire import bounds
from tallystick.services.fraud.screening.coverage import TIERS, is_screening_rule
from tallystick.wallet.client import Wallet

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


async def plan_screening_rules(wallet: Wallet, bank: int, if_missing: str) -> dict[str, str]:
    """Return the change file's tables for each asset that lacks a rule in some tier.

    An existing screening rule is replaced only if it does not wait, or has another `if_missing`.
    """
    await wallet.learn_assets()
    tables = {}
    for asset in sorted(wallet.terms.exponents):
        record = await wallet.state_record(f"bank-limits/{bank}/{asset}")
        policy = NO_POLICY if record.value is None else POLICY_RECORD.decode(record.value)
        unscreened_tiers = []
        unmonitored_tiers = []
        for tier, limit_set in enumerate(policy.tiers):
            rows = limit_set.rows if limit_set else ()
            rule = next(filter(is_screening_rule, rows), None)
            if rule is None or not rule.wait_ms or rule.if_missing != _ACTIONS[if_missing]:
                unscreened_tiers.append(tier)
            if all(row.measure != MONITORING.number for row in rows):
                unmonitored_tiers.append(tier)
        text = _render_rules(asset, unscreened_tiers, "screening", "reject", if_missing)
        text += _render_rules(asset, unmonitored_tiers, "monitoring", "hold", "allow")
        if text:
            tables[asset] = text
    return tables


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
