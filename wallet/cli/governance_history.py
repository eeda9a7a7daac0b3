"""The `tallystick record changes` command, which lists past changes to limits, tiers, assets and
roles.
"""

from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Json, Reader
from tallystick.wallet.cli.output import (
    escape_controls,
    moment,
    reporting_errors,
    show_json,
    show_table,
)
from tallystick.wallet.core.change_description import FRAUD_SCORE, SPAN, score_rule

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.history.entries import ChangeAnswer, DecisionAnswer

COLUMNS = ("signed (UTC)", "what", "before", "after", "from block", "signed by", "receipt")


@grouped
def changes(
    *,
    asset: Annotated[
        str | None, typer.Option("--asset", help="Show only changes for this asset.")
    ] = None,
    account: Annotated[
        str | None, typer.Option("--account", help="Show only tier changes for this account.")
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=100_000, help="Maximum number of changes.")] = 50,
    reader: Reader,
    json: Json = False,
) -> None:
    """List changes to limits, tiers, assets and roles, newest first.

    Shows the signer, the old and new values, and the block from which each change applies. The data
    comes from the books service.
    """

    async def call(wallet: "Wallet") -> "list[ChangeAnswer]":
        filters = {"asset": asset, "account": account}
        return await wallet.books.changes({k: v for k, v in filters.items() if v}, limit)

    with reporting_errors(json):
        found = reader.run(call, key=False)
        if json:
            import msgspec

            show_json({"changes": [msgspec.to_builtins(each) for each in found]})
        elif found:
            show_table(COLUMNS, [row for each in found for row in _rows(each)])
            typer.echo("To verify a change, run `tallystick receipt show ACCOUNT ID`", err=True)
        else:
            typer.echo("no changes since genesis", err=True)


def _rows(change: "ChangeAnswer") -> list[tuple[object, ...]]:
    """Return one table row for each item in a change."""
    who = f"{escape_controls(change.account.bank)} ({len(change.keys)} {'key' if len(change.keys) == 1 else 'keys'})"
    named = f"{change.account.account} {change.id}"
    return [
        (moment(change.time_ms)[:16], _what(each), _value(each, each.before), _value(each, each.after), each.from_height, who, named)
        for each in change.decisions
    ]  # fmt: skip


def _what(each: "DecisionAnswer") -> str:
    match each.kind:
        case "limit":
            rule = int((each.rule or "R0")[1:])
            return f"{each.asset}, tier {each.tier}, {SPAN.get(rule, escape_controls(each.rule))}"
        case "tier":
            return f"tier of {'' if each.account is None else each.account}"
        case "asset":
            return f"new asset {escape_controls(each.asset)}, at most"
    return f"{escape_controls(each.kind)} {escape_controls(each.role)}"


def _value(each: "DecisionAnswer", value: str | None) -> str:
    from tallystick.network.wire.money import format_amount

    if value is None:
        return "none"
    if each.rule == f"R{FRAUD_SCORE}" and value.isdecimal():
        return score_rule(int(value))
    if each.exponent is None or not value.isdecimal():
        return str(escape_controls(value))
    whole, point, fraction = format_amount(int(value), each.exponent).partition(".")
    return f"{int(whole):,}{point}{fraction}"
