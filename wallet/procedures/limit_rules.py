"""Reads the AML rules that are in force, and finds those that a plain transfer avoids."""

from typing import Any

from tallystick.network.proofs.control_records import NO_POLICY, POLICY_RECORD
from tallystick.network.proofs.governance_records import decode_limits
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.avoidable_rules import build_replacement_file, find_avoidable_rules
from tallystick.wallet.core.change_description import format_limit_row
from tallystick.wallet.errors import Denied


async def fetch_visible_rules(wallet: Wallet) -> list[dict[str, Any]]:
    """Describe each rule of the network, and of the banks whose rules the token may read."""
    await wallet.learn_assets()
    rows = await _fetch_policy_rules(wallet, "network", "limits")
    for bank in await wallet.learn_banks():
        try:
            rows += await _fetch_policy_rules(wallet, bank.name, f"bank-limits/{bank.id}")
        except Denied:
            continue  # A bank's rules are confidential to it and to supervisors.
    return rows


async def _fetch_policy_rules(wallet: Wallet, owner: str, prefix: str) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = []
    for asset in sorted(wallet.terms.exponents):
        record = await wallet.state_record(f"{prefix}/{asset}")
        policy = NO_POLICY if record.value is None else POLICY_RECORD.decode(record.value)
        for tier, limit_set in enumerate(policy.tiers):
            if not limit_set:
                continue
            for row in limit_set.rows:
                rule = format_limit_row(row, asset, wallet.terms)
                rows.append({"set_by": owner, "asset": asset, "tier": tier, "rule": rule})
    return rows


async def render_avoidable_rules_fix(wallet: Wallet) -> str:
    """Return the change file that replaces all avoidable rules, or "" if there are none."""
    record = await wallet.state_record("rules")
    avoidable = find_avoidable_rules(decode_limits(record.value), record.block.header.height)
    return build_replacement_file(avoidable) if avoidable else ""
