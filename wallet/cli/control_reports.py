"""The `tallystick controls` commands that send nothing, such as `show`, `rules` and `starter`."""

from collections import Counter
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.text_checks import is_code
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.wallet.cli.control_output import grounds_text
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Force, Json, Reader
from tallystick.wallet.cli.output import moment, reporting_errors, show_json, show_table
from tallystick.wallet.core.change_description import grouped_amount, row_text
from tallystick.wallet.errors import Denied

if TYPE_CHECKING:
    from tallystick.network.proofs.control_records import Restriction
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Interim
    from tallystick.wallet.core.tx_builder import Terms
    from tallystick.wallet.history.control_history import RestrictionChange
    from tallystick.wallet.reads.controls import AccountControls

STARTER = Path(__file__).with_name("templates") / "limits.toml"


@grouped
def show(
    holder: Annotated[str, typer.Argument(metavar="ACCOUNT", help="Account id (40 hex digits).")],
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Show an account's restrictions, customer, own rules and findings on incoming payments.

    The data is verified against the genesis file. It is confidential: do not show it to the
    customer.
    """

    async def call(wallet: "Wallet") -> dict[str, Any]:
        return _document(await wallet.controls(holder), wallet.terms)

    with reporting_errors(json):
        found = reader.run(call, key=False)
        if json:
            show_json(found)
            return
        typer.echo(f"customer: {found['customer'] or 'not linked'}")
        for title, lines in (
            ("accounts of the customer", found["customer_accounts"]),
            ("restrictions", [each["description"] for each in found["restrictions"]]),
            ("rules for this account alone", found["rules"]),
            (
                "latest findings on incoming payments (the books service lists all)",
                found["incoming"],
            ),
        ):
            typer.echo("\n  ".join([f"{title}:{'' if lines else ' none'}", *lines]))
        typer.echo(f"as of block {found['height']}")


def _document(found: "AccountControls", terms: "Terms") -> dict[str, Any]:
    from tallystick.contracts.aml.explanations import explain_control

    own, customer = found.own, found.customer
    return {
        "account": found.account.hex(),
        "height": found.height,
        "customer": own.customer.hex() or None,
        "customer_accounts": [each.hex() for each in (customer.members if customer else ())],
        "restrictions": [
            _restriction(each, at >= len(own.restrictions), terms)
            for at, each in enumerate(found.restrictions)
        ],
        "rules": [
            f"{asset}: {row_text(row, asset, terms)}"
            for asset, stored in own.limits
            for row in stored.rows
        ],
        "incoming": [
            f"block {each.height}, payment {each.payment.hex()}: "
            f"{explain_control(each, partial(grouped_amount, asset=each.asset, terms=terms))}"
            for each in own.incoming
        ],
    }


def _restriction(found: "Restriction", on_customer: bool, terms: "Terms") -> dict[str, Any]:
    from tallystick.contracts.aml.explanations import restrictions_text

    said = restrictions_text(found.flags)
    if found.asset:
        said += f" ({grouped_amount(found.amount_minor, found.asset, terms)})"
    if found.creditor:
        said += f" after a screening hit on a payment to {found.creditor.hex()}"
    said += f", on the {'customer' if on_customer else 'account'}, as of block {found.height}"
    flags = RestrictionFlag.__members__.items()
    return {
        "flags": [name.lower() for name, flag in flags if found.flags & flag],
        "whole_customer": on_customer,
        "by_authority": found.by_authority,
        "reference": found.reference.hex(),
        "amount": terms.text(found.amount_minor, found.asset) if found.asset else None,
        "asset": found.asset or None,
        "description": f"{said} ({grounds_text(found.by_authority, found.reference)})",
    }


@grouped
def reserved(
    holder: Annotated[str, typer.Argument(metavar="ACCOUNT", help="Account id (40 hex digits).")],
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """List the holds, authorizations and deals that reserve an account's funds, oldest first.

    The books service lists them, and each is verified against its receipt.
    """

    async def call(wallet: "Wallet") -> list[dict[str, Any]]:
        return [
            _reservation(payment, wallet.terms)
            for payment in await wallet.reserved_payments(holder)
        ]

    with reporting_errors(json):
        payments = reader.run(call, key=False)
        if json:
            show_json({"reserved": payments})
        elif payments:
            rows = [
                (payment["digest"], payment["reason"], _amounts_text(payment["amounts"]))
                for payment in payments
            ]
            show_table(("digest", "reason", "reserved"), rows)
        else:
            typer.echo("no reserved funds")


def _reservation(payment: "Interim", terms: "Terms") -> dict[str, Any]:
    totals: Counter[str] = Counter()
    for leg in payment.legs:
        if leg.payer == payment.reference.account:
            totals[leg.asset] += leg.amount_minor
    return {
        "id": payment.reference.id.hex(),
        "digest": payment.reference.digest.hex(),
        "reason": payment.reason.code,
        "amounts": {asset: terms.text(minor, asset) for asset, minor in totals.items()},
    }


def _amounts_text(amounts: dict[str, str]) -> str:
    return ", ".join(f"{amount} {asset}" for asset, amount in amounts.items())


@grouped
def history(
    holder: Annotated[
        str, typer.Argument(metavar="[ACCOUNT]", help="Show only changes for this account.")
    ] = "",
    limit: Annotated[int, typer.Option(min=1, max=100_000, help="Maximum number of changes.")] = 50,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """List changes to restrictions, newest first. The data comes from the books service."""
    import msgspec

    async def call(wallet: "Wallet") -> "tuple[list[RestrictionChange], Terms]":
        filters = {"account": holder} if holder else {}
        return await wallet.books.control_history.restrictions(filters, limit), wallet.terms

    with reporting_errors(json):
        found, terms = reader.run(call, key=False)
        if json:
            show_json({"changes": msgspec.to_builtins(found)})
        elif found:
            columns = "time (UTC)", "on", "cause", "before", "after", "grounds", "signed by"
            show_table(columns, [_history_cells(each, terms) for each in found])
        else:
            typer.echo("no restrictions have been set", err=True)


def _history_cells(change: "RestrictionChange", terms: "Terms") -> tuple[str, ...]:
    before, after = (", ".join(each) or "none" for each in (change.flags_before, change.flags))
    if change.asset:
        after += f" ({grouped_amount(int(change.amount_minor), change.asset, terms)})"
    target = f"customer {change.customer[:12]}…" if change.customer else ", ".join(change.accounts)
    grounds = "order" if change.by_authority else "bank"
    grounds += f" {change.reference[:12]}…" if change.reference.strip("0") else ""
    signer = "" if change.signed_by is None else f"{change.signed_by.account[:12]}…"
    return moment(change.time_ms)[:16], target, change.cause, before, after, grounds, signer


@grouped
def rules(*, reader: Reader, json: Json = False) -> None:
    """List the rules of each tier: the network's, and those of the banks that you may read.

    The data is verified against the genesis file. `record show rules` lists the per-payment and
    24-hour limits, which also apply.
    """

    async def call(wallet: "Wallet") -> list[dict[str, Any]]:
        await wallet.learn_assets()
        found = await _rules_of(wallet, "network", "limits")
        for bank in wallet.network.genesis.participants:
            try:
                found += await _rules_of(wallet, bank.name, f"bank-limits/{bank.id}")
            except Denied:
                continue  # A bank's rules are confidential to it and to supervisors.
        return found

    with reporting_errors(json):
        found = reader.run(call, key=False)
        if json:
            show_json({"rules": found})
        elif found:
            show_table(("set by", "asset", "tier", "rule"), [list(each.values()) for each in found])
        else:
            typer.echo("no rules are set")


async def _rules_of(wallet: "Wallet", owner: str, prefix: str) -> list[dict[str, Any]]:
    from tallystick.network.proofs.control_records import NO_POLICY, POLICY_RECORD

    found: list[dict[str, Any]] = []
    for asset in sorted(wallet.terms.exponents):
        value = (await wallet.record(f"{prefix}/{asset}")).value
        policy = NO_POLICY if value is None else POLICY_RECORD.decode(value)
        found += (
            {
                "set_by": owner,
                "asset": asset,
                "tier": tier,
                "rule": row_text(row, asset, wallet.terms),
            }
            for tier, stored in enumerate(policy.tiers)
            for row in (stored.rows if stored else ())
        )
    return found


def starter(
    file: Annotated[Path, typer.Argument(help="File to create.")] = Path("limits.toml"),
    asset: Annotated[str, typer.Option(help="Asset code to write the policy for.")] = "EUR",
    force: Force = False,
    json: Json = False,
) -> None:
    """Write a commented starter policy: e-money tiers with caps, and a threshold report."""
    if not is_code(asset.upper()):
        raise typer.BadParameter(f"{asset!r} is not an asset code, such as EUR")
    with reporting_errors(json):
        text = STARTER.read_text("utf-8").replace('"EUR"', f'"{asset.upper()}"')
        write_output(file, text.encode(), replace=force)
        if json:
            show_json({"file": str(file)})
        else:
            typer.echo(f"{file}: created. Edit it, then run: tallystick change {file} --dry-run")


@grouped
def gaps(*, reader: Reader, json: Json = False) -> None:
    """List the older rules that a plain transfer avoids, as a change file that closes the gaps."""
    with reporting_errors(json):
        text = reader.run(closing_change_file, key=False)
        if json:
            show_json({"change_file": text or None})
        elif text:
            typer.echo(text, nl=False)
        else:
            typer.echo("every rule applies to every kind of payment", err=True)


async def closing_change_file(wallet: "Wallet") -> str:
    """Return the change file that replaces all avoidable rules, or "" if there are none."""
    from tallystick.network.proofs.governance_records import limits_in
    from tallystick.wallet.core.avoidable_rules import avoidable_rules, closing_file

    record = await wallet.record("rules")
    found = avoidable_rules(limits_in(record.value), record.block.header.height)
    return closing_file(found) if found else ""
