"""The result of a change's replay on past payments, as JSON fields and in words."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from tallystick.wallet.core.change_description import grouped_amount

if TYPE_CHECKING:
    from tallystick.wallet.core.tx_builder import Terms

SHOWN_MAX: Final = 20
"""Maximum number of payments in text output. `--json` lists all that the books service returns."""

_VERBS: Final = {"ALLOW": "allowed", "REPORT": "reported", "HOLD": "held", "REJECT": "rejected"}


def replay_fields(found: Any, terms: "Terms") -> dict[str, Any]:
    """Return the results of a `LimitReplay` as JSON fields."""

    def result(each: Any) -> dict[str, str]:
        amount = grouped_amount(int(each.amount_minor), each.asset, terms)
        return {"before": each.before, "after": each.after, "amount": amount}

    return {
        "payments": found.payments,
        "is_partial": found.is_partial,
        "not_replayed": [
            {"measure": each.measure, "payments": each.payments} for each in found.not_replayed
        ],
        "totals": [
            result(each) | {"payments": each.payments}
            for each in found.totals
            if each.before != each.after
        ],
        "differences": [
            result(each)
            | {"time_ms": each.time_ms, "payer": each.payer.account, "id": each.id}
            | {"may_wait": each.may_wait}
            for each in found.differences
        ],
    }


def result_lines(replay: dict[str, Any]) -> Iterator[str]:
    """Describe the result of `replay_fields` in words."""
    for total in replay["totals"]:
        after, before = (_VERBS.get(total[name], total[name]) for name in ("after", "before"))
        count = payment_count(total["payments"])
        yield f"  would have {after} {count} ({total['amount']}), {before} under today's rules"
    if not replay["payments"]:
        yield "  there were no payments to replay, so the rules are untested"
    elif not replay["totals"]:
        scope = " under the rules that were replayed" * bool(replay["not_replayed"])
        yield f"  no payment would have had a different result{scope}"
    for each in replay["differences"][:SHOWN_MAX]:
        verb = _VERBS.get(each["after"], each["after"])
        if each["after"] == "HOLD" and each["may_wait"] is False:
            verb = "declined, because it could not wait"
        when = f"{datetime.fromtimestamp(each['time_ms'] // 1_000, UTC):%Y-%m-%d %H:%M:%S}Z"
        yield f"    {when}  {each['amount']} from {each['payer']}, id {each['id']}: {verb}"
    if (more := sum(each["payments"] for each in replay["totals"]) - SHOWN_MAX) > 0:
        yield f"    and {more:,} more; --json lists up to 200"
    for each in replay["not_replayed"]:
        name, count = each["measure"].replace("_", " "), payment_count(each["payments"])
        yield f"  not replayed: {name} rules on {count} without a recorded {name} result"


def payment_count(count: int) -> str:
    return f"{count:,} payment{'s' * (count != 1)}"
