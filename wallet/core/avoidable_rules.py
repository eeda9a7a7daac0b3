"""Finds the older AML rules that a plain transfer avoids, and writes the change file that replaces
them with limit rows.

Rule R28 scores only payments that are sent with `allow_hold`. Rules R01 and R04 reach every
payment.
"""

from collections.abc import Sequence

from tallystick.network.proofs.governance_records import (
    Limit,
    ScoreRule,
    latest_limits,
    limits_in_force,
)
from tallystick.wallet.core.change_description import FRAUD_SCORE, format_score, format_score_rule


def find_avoidable_rules(limits: Sequence[Limit], height: int) -> list[Limit]:
    """Return the fraud score rules that are on after block `height`, or are scheduled to be."""
    candidates = (*latest_limits(limits).values(), *limits_in_force(limits, height + 1))
    rules = {
        (limit.asset, limit.tier): limit
        for limit in candidates
        if limit.rule == FRAUD_SCORE and ScoreRule.from_limit(limit.limit_minor) is not None
    }
    return [rules[key] for key in sorted(rules)]


def build_replacement_file(rules: Sequence[Limit]) -> str:
    """Return a change file that lists `rules` and applies their settings to every payment."""
    lines = [
        "# A payment that is sent without --allow-hold still avoids these fraud score rules (R28).",
        "# To apply them to every payment, save this text and run `tallystick change FILE`.",
        "# A payment that needs review and cannot wait is then rejected with DECLINED.",
    ]
    for limit in rules:
        rule = ScoreRule.from_limit(limit.limit_minor)
        if rule is not None:
            high_score_action = "wait" if rule.high_waits else "note"
            no_score_action = "wait" if rule.none_waits else "pass"
            lines += [
                "",
                f"# {limit.asset}, tier {limit.tier}: {format_score_rule(limit.limit_minor)}",
                "[[limit]]",
                f'asset = "{limit.asset}"',
                f"tier = {limit.tier}",
                f'fraud_score = "{format_score(rule.high_points)}"',
                f'high_score = "{high_score_action}"',
                f'no_score = "{no_score_action}"',
                f'score_within = "{rule.within_ms} ms"',
            ]
    return "\n".join(lines) + "\n"
