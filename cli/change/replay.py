"""Output of a change's replay on past payments, for its author and its approver."""

from collections.abc import Iterator
from typing import Annotated, Any, Final

import typer

from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.change_description import FRAUD_SCORE
from tallystick.wallet.core.replay_report import (
    build_replay_fields,
    format_payment_count,
    format_result_lines,
)
from tallystick.wallet.errors import WalletError

DEFAULT_REPLAY_DAYS: Final = 30

Days = Annotated[int, typer.Option(min=1, max=92, help="Number of past days to replay.")]


async def build_replay_document(
    wallet: Wallet, planned: PlannedChange, days: int
) -> dict[str, Any]:
    """Return the replay as JSON fields. If there is none, the fields say why."""
    try:
        replay = await wallet.replay_change(planned, days=days)
    except WalletError as error:
        return {"replay": None, "replay_error": error.message}

    omits_r28 = any(limit.rule == FRAUD_SCORE for limit in planned.transaction.limits)
    fields = {"days": days, "omits_r28": omits_r28} | build_replay_fields(replay, wallet.terms)
    return {"replay": fields}


def format_replay_lines(document: dict[str, Any]) -> Iterator[str]:
    """Describe the result of `build_replay_document` in words."""
    replay = document["replay"]
    if replay is None:
        yield f"The change was not replayed on past payments: {document['replay_error']}"
        return
    period = f"{'part of ' if replay['is_partial'] else ''}the last {replay['days']} days"
    yield f"Replay of the {format_payment_count(replay['payments'])} that your token may read, from {period}:"
    yield from format_result_lines(replay)
    if not replay["payments"]:
        yield "  a bank's token reads only its own accounts; a regulator's token reads all"
    if replay["omits_r28"]:
        yield "  not replayed: the fraud score rule R28"
