"""Output of a change's replay on past payments, for its author and its approver."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from tallystick.wallet.cli.output import moment
from tallystick.wallet.core.change_description import grouped_amount
from tallystick.wallet.errors import WalletError

if TYPE_CHECKING:
    from tallystick.wallet._api.governance import PlannedChange
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.tx_builder import Terms
    from tallystick.wallet.history.limit_replay import LimitReplay

DAYS: Final = 30
SHOWN_MAX: Final = 20
"""Maximum number of payments in text output. `--json` lists all that the books service returns."""

Days = Annotated[int, typer.Option(min=1, max=92, help="Number of past days to replay.")]

_VERBS: Final = {"ALLOW": "allowed", "REPORT": "reported", "HOLD": "held", "REJECT": "rejected"}


async def replay_document(wallet: "Wallet", planned: "PlannedChange", days: int) -> dict[str, Any]:
    """Return the replay as JSON fields. If there is none, the fields say why."""
    try:
        found = await wallet.replay_change(planned, days=days)
    except WalletError as error:
        return {"replay": None, "replay_error": error.message}

    omits_limits = bool(planned.transaction.limits or planned.transaction.tiers)
    fields = {"days": days, "omits_limits": omits_limits} | replay_fields(found, wallet.terms)
    return {"replay": fields}


def replay_fields(found: "LimitReplay", terms: "Terms") -> dict[str, Any]:
    """Return the results of a replay as JSON fields."""

    def result(each: Any) -> dict[str, str]:
        amount = grouped_amount(int(each.amount_minor), each.asset, terms)
        return {"before": each.before, "after": each.after, "amount": amount}

    return {
        "payments": found.payments,
        "is_partial": found.is_partial,
        "not_replayed": found.not_replayed,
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


def replay_lines(document: dict[str, Any]) -> Iterator[str]:
    """Describe the result of `replay_document` in words."""
    replay = document["replay"]
    if replay is None:
        yield f"The change was not replayed on past payments: {document['replay_error']}"
        return
    period = f"{'part of ' * replay['is_partial']}the last {replay['days']} days"
    yield f"Replay of the {_payments(replay['payments'])} that your token may read, from {period}:"
    yield from result_lines(replay)
    if not replay["payments"]:
        yield "  a bank's token reads only its own accounts; a supervisor's token reads all"
    if replay["omits_limits"]:
        yield "  not replayed: tier changes, and [[limit]] tables (use `tallystick rules replay`)"


def result_lines(replay: dict[str, Any]) -> Iterator[str]:
    """Describe the result of `replay_fields` in words."""
    for total in replay["totals"]:
        after, before = (_VERBS.get(total[name], total[name]) for name in ("after", "before"))
        count = _payments(total["payments"])
        yield f"  would have {after} {count} ({total['amount']}), {before} under today's rules"
    if not replay["payments"]:
        yield "  there were no payments to replay, so the rules are untested"
    elif not replay["totals"]:
        yield "  no payment would have had a different result"
    for each in replay["differences"][:SHOWN_MAX]:
        verb = _VERBS.get(each["after"], each["after"])
        if each["after"] == "HOLD" and each["may_wait"] is False:
            verb = "declined, because it could not wait"
        when = moment(each["time_ms"])
        yield f"    {when}  {each['amount']} from {each['payer']}, id {each['id']}: {verb}"
    if (more := sum(each["payments"] for each in replay["totals"]) - SHOWN_MAX) > 0:
        yield f"    and {more:,} more; --json lists up to 200"
    if replay["not_replayed"]:
        yield f"  not replayed: rules on {', '.join(replay['not_replayed'])}"


def _payments(count: int) -> str:
    return f"{count:,} payment{'s' * (count != 1)}"
