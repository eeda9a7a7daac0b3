"""The `tallystick hits` commands that sort the open hits, and decide several with one reason."""

from collections.abc import Iterator
from typing import Annotated

import typer

from tallystick.cli.hits.options import ID_DISPLAY_DIGITS, Reason, load_reviewer_key
from tallystick.cli.wallet_support.options import Holder, Json, Reader
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    confirm_or_exit,
    exit_with_error,
    show_json,
    show_result,
    show_table,
)
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.errors import DecisionUnknown
from tallystick.wallet.history.hit_batches import HitOrder, OpenHit

Hits = Annotated[list[str], typer.Argument(help="Up to 100 ids from `tallystick hits queue`.")]
Yes = Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")]


def show_queue(
    *,
    sort: Annotated[
        HitOrder, typer.Option(help="Sort by age, score, name or list entry.")
    ] = "oldest",
    offset: Annotated[int, typer.Option(min=0, help="The number of hits to skip.")] = 0,
    reader: Reader,
    json: Json = False,
) -> None:
    """Sort the open hits with their scores, and list the batches that need a second signature."""
    page = reader.run(
        lambda wallet: wallet.books.hit_batches.list_open(sort=sort, offset=offset), key=False
    )
    if json:
        show_json(page)
        return
    if page.hits:
        show_table(("case", "hit", "name", "score", "entry"), list(map(_format_row, page.hits)))
    more = f" Pass --offset {page.next} for more." if page.next else ""
    typer.echo(f"{len(page.hits):,} of {page.total:,} open hits.{more}")
    for batch in page.batches:
        command = f"tallystick hits clear-batch {' '.join(batch.hits)}"
        typer.echo(
            escape_controls(f"Signed by {batch.signed_by}, for a second reviewer: {command}")
        )


def clear_batch(
    hits: Hits, *, reason: Reason, yes: Yes = False, holder: Holder, json: Json = False
) -> None:
    """Show up to 100 open hits, and clear all of them with one reason.

    Two reviewers must clear the same hits, and each signs the batch once with --keystore.
    """
    _decide_batch(holder, hits, reason, is_clearance=True, yes=yes, json=json)


def confirm_batch(
    hits: Hits, *, reason: Reason, yes: Yes = False, reader: Reader, json: Json = False
) -> None:
    """Show up to 100 open hits, and confirm all of them. Your own customers are frozen."""
    _decide_batch(reader, hits, reason, is_clearance=False, yes=yes, json=json)


def _decide_batch(
    options: WalletOptions,
    ids: list[str],
    reason: str,
    *,
    is_clearance: bool,
    yes: bool,
    json: bool,
) -> None:
    batch = options.run(lambda wallet: wallet.books.hit_batches.review(ids), key=False)
    for hit in batch.hits:
        typer.echo("\n".join(map(escape_controls, _iter_hit_lines(hit))), err=True)
    if not yes:
        confirm_or_exit(f"{'Clear' if is_clearance else 'Confirm'} these {len(batch.hits)} hits?")

    async def submit_decision(wallet: Wallet) -> int:
        if not is_clearance:
            await wallet.books.hit_batches.confirm(batch, reason)
            return 0
        wallet.signer = load_reviewer_key(options) if batch.statement else None
        return await wallet.books.hit_batches.clear(batch, reason)

    try:
        waiting_count = options.run(submit_decision, key=False)
    except DecisionUnknown as error:
        exit_with_error(error, json, EXIT_NOT_FINAL)
    decided_count = len(batch.hits) - waiting_count
    text = f"Hits {'cleared' if is_clearance else 'confirmed'}: {decided_count}."
    if waiting_count:
        text += f" Approved, and open until a second officer clears them: {waiting_count}."
    show_result(json, {"decided": decided_count, "waiting": waiting_count}, text)


def _iter_hit_lines(hit: OpenHit) -> Iterator[str]:
    yield f"{hit.id[:ID_DISPLAY_DIGITS]}  {hit.screened_name} (case {hit.case})"
    yield from (f"  {fact.label}: {fact.value}" for fact in hit.facts)
    for match in hit.matches:
        yield f"  {match.score}  {match.listed_name} ({match.list_name}, entry {match.entry_id})"
        yield from (f"    {reason}" for reason in match.reasons)
        yield from (f"    {fact.label}: {fact.value}" for fact in match.facts)


def _format_row(hit: OpenHit) -> list[object]:
    score, entry = "", "decide it in its case"
    if hit.can_batch and hit.matches:
        best = hit.matches[0]
        score, entry = str(best.score), f"{best.listed_name} ({best.list_name} {best.entry_id})"
    return [hit.case, hit.id[:ID_DISPLAY_DIGITS], hit.screened_name, score, entry]
