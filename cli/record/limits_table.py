"""Table output for the AML limits record: each limit, when it takes effect, and who signed it."""

import typer

from tallystick.cli.wallet_support.output import show_table
from tallystick.network.proofs.governance_records import Limit, decode_limits, limits_in_force
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.genesis import Genesis
from tallystick.wallet.core.change_description import RULE_SCOPES, NameFormatter, format_limit
from tallystick.wallet.core.tx_builder import Terms


def show_limits(record: ProvenRecord, genesis: Genesis) -> None:
    """Print a table of the current and scheduled AML limits. For each governance transaction that
    set one, also print the command that shows who signed it.
    """
    height = record.block.header.height
    limits = decode_limits(record.value)
    active_limits = set(limits_in_force(limits, height + 1))
    terms = Terms.of(genesis)
    names = NameFormatter(genesis)

    def build_row(limit: Limit) -> tuple[object, ...]:
        prefix = "since" if limit in active_limits else "not yet: from"
        return (
            limit.asset,
            limit.tier,
            RULE_SCOPES.get(limit.rule, f"R{limit.rule:02}"),
            format_limit(limit.rule, limit.limit_minor, limit.asset, terms),
            f"{prefix} block {limit.from_height}",
            names.short_name(limit.account) if limit.account else "the founders",
        )

    visible_limits = [
        limit for limit in limits if limit in active_limits or limit.from_height > height + 1
    ]
    visible_limits.sort(key=lambda limit: (limit.asset, limit.tier, limit.rule, limit.version))
    typer.echo(f"after block {height}, an account of each tier may send at most:")
    show_table(
        ("asset", "tier", "", "limit", "holds", "signed by"),
        [build_row(limit) for limit in visible_limits],
    )
    changes = sorted({(limit.account, limit.id) for limit in visible_limits if limit.account})
    for account, id_ in changes:
        typer.echo(f"signatures: tallystick receipt show {account.hex()} {id_.hex()}")
