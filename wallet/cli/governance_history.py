"""The `tallystick record changes` command, which lists past changes to limits, tiers, assets and
roles.
"""

from contextlib import suppress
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
from tallystick.wallet.core.change_description import FRAUD_SCORE, SPAN, row_text, score_rule
from tallystick.wallet.errors import Denied, NotFound

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.tx_builder import Terms
    from tallystick.wallet.history.control_history import RowAnswer, RuleChange
    from tallystick.wallet.history.entries import ChangeAnswer, DecisionAnswer

COLUMNS = ("signed (UTC)", "what", "before", "after", "from block", "signed by", "receipt")
RULE_COLUMNS = ("signed (UTC)", "rules for", "", "rule", "signed by", "position")


@grouped
def changes(
    *,
    asset: Annotated[
        str | None, typer.Option("--asset", help="Show only changes for this asset.")
    ] = None,
    account: Annotated[
        str | None,
        typer.Option("--account", help="Show only tier and rule changes for this account."),
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=100_000, help="Maximum number of changes.")] = 50,
    reader: Reader,
    json: Json = False,
) -> None:
    """List changes to limits, rules, tiers, assets and roles, newest first.

    Shows the signer, the old and new values, and the block from which each change applies. The data
    comes from the books service.
    """

    async def call(wallet: "Wallet") -> "tuple[list[ChangeAnswer], list[RuleChange], Terms]":
        filters = {k: v for k, v in {"asset": asset, "account": account}.items() if v}
        found, rules = await wallet.books.changes({**filters}, limit), []
        with suppress(Denied, NotFound):  # a customer's token, or an older books service
            rules = await wallet.books.control_history.rules(filters, limit)
        return found, rules, wallet.terms

    with reporting_errors(json):
        found, rules, terms = reader.run(call, key=False)
        if json:
            import msgspec

            show_json(msgspec.to_builtins({"changes": found, "rule_changes": rules}))
            return
        if found:
            show_table(COLUMNS, [row for each in found for row in _rows(each)])
            typer.echo("To verify a change, run `tallystick receipt show ACCOUNT ID`", err=True)
        if rules:
            show_table(RULE_COLUMNS, [row for each in rules for row in _rule_rows(each, terms)])
        if not (found or rules):
            typer.echo("no changes since genesis", err=True)


def _rule_rows(found: "RuleChange", terms: "Terms") -> list[tuple[object, ...]]:
    """Return one table row for each rule that a change added or removed."""
    change, before = found.change, found.change.rows_before
    scope = f"{found.source}: {found.asset}, {found.account or f'tier {found.tier}'}"
    edits = [("new", each) for each in found.rows if each not in before]
    edits += [("removed", each) for each in before if each not in found.rows]
    when, signer = moment(change.time_ms)[:16], change.signed_by
    who = f"{escape_controls(signer.bank)} ({signer.account[:12]}…)"
    return [
        (when, scope, edit, _rule_text(row, found.asset, terms), who, change.place)
        for edit, row in edits
    ]


def _rule_text(row: "RowAnswer", asset: str, terms: "Terms") -> str:
    from tallystick.contracts.aml.measures import MEASURES
    from tallystick.network.proofs.aml_findings import DECISIONS
    from tallystick.network.wire.transactions.controls import LimitRow, Period

    try:
        measure = {each.name: each.number for each in MEASURES.values()}[row.measure]
        counted = Period[row.period.upper()], row.per_customer, int(row.threshold)
        actions = DECISIONS.index(row.action), DECISIONS.index(row.if_missing)
    except (KeyError, ValueError):
        return f"a rule on {escape_controls(row.measure)}, which this release cannot read"
    return row_text(LimitRow(measure, *counted, *actions, row.wait_ms, row.visible), asset, terms)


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

    if not value:
        return "none"
    if each.rule == f"R{FRAUD_SCORE}" and value.isdecimal():
        return score_rule(int(value))
    if each.exponent is None or not value.isdecimal():
        return str(escape_controls(value))
    whole, point, fraction = format_amount(int(value), each.exponent).partition(".")
    return f"{int(whole):,}{point}{fraction}"
