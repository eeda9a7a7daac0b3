"""Table output for the AML limits record: each limit, when it takes effect, and who signed it."""

from typing import TYPE_CHECKING

import typer

from tallystick.wallet.cli.output import show_table

if TYPE_CHECKING:
    from tallystick.network.proofs.governance_records import Limit
    from tallystick.network.proofs.state_records import ProvenRecord
    from tallystick.network.wire.genesis import Genesis


def show_limits(record: "ProvenRecord", genesis: "Genesis") -> None:
    """Print a table of the current and scheduled AML limits. For each governance transaction that
    set one, also print the command that shows who signed it.
    """
    from tallystick.network.proofs.governance_records import in_force, limits_in
    from tallystick.wallet.core.change_description import SPAN, Names, written_limit
    from tallystick.wallet.core.tx_builder import Terms

    height = record.block.header.height
    limits = limits_in(record.value)
    holding = set(in_force(limits, height + 1))
    terms, names = Terms.of(genesis), Names(genesis)

    def row(limit: "Limit") -> tuple[object, ...]:
        begins = "since" if limit in holding else "not yet: from"
        return (
            limit.asset,
            limit.tier,
            SPAN.get(limit.rule, f"R{limit.rule:02}"),
            written_limit(limit.rule, limit.limit_minor, limit.asset, terms),
            f"{begins} block {limit.from_height}",
            names.short(limit.account) if limit.account else "the founders",
        )

    shown = [each for each in limits if each in holding or each.from_height > height + 1]
    shown.sort(key=lambda each: (each.asset, each.tier, each.rule, each.version))
    typer.echo(f"after block {height}, an account of each tier may send at most:")
    show_table(("asset", "tier", "", "limit", "holds", "signed by"), [row(each) for each in shown])
    changes = sorted({(each.account, each.id) for each in shown if each.account})
    for account, id_ in changes:
        typer.echo(f"signatures: tallystick receipt show {account.hex()} {id_.hex()}")
