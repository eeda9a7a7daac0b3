"""`tallystick members`: a bank brings its member back under a spare id; the governor lets members leave and join."""

import json
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.submission import Sending

if TYPE_CHECKING:
    from tallystick.network.wire.membership import CheckpointKey
    from tallystick.network.wire.transactions import Transaction
    from tallystick.wallet.client import Wallet

CARD_BYTES_MAX = 64 * 1024
"""A card has about 2,000 bytes."""

app = typer.Typer(
    no_args_is_help=True, help="Change the members: a bank's spare id, or who leaves and joins."
)


@app.command("activate-spare")
@grouped
def activate_spare(
    member: Annotated[int, typer.Option(help="The id that is void from the next epoch on.")],
    spare: Annotated[int, typer.Option(help="The approved id that takes its place.")],
    vote_key: Annotated[str, typer.Option(help="64 hex digits, from `node prepare-spare`.")],
    tls_key_hash: Annotated[str, typer.Option(help="64 hex digits, from the same.")],
    checkpoint_key: Annotated[
        str,
        typer.Option(
            help="KEY:POSSESSION, from the same. Not needed in a network without checkpoints."
        ),
    ] = "",
    *,
    sender: Sending,
) -> None:
    """Put one's spare id in the place of one's member. One's root account signs; nobody votes."""
    from tallystick.wallet.core import tx_builder
    from tallystick.wallet.core.tx_builder import parse_id

    key, pin = _hash(vote_key), _hash(tls_key_hash)
    proven = [_checkpoint_key(spare, *_split(checkpoint_key, 2))] if checkpoint_key else []

    def make(wallet: "Wallet") -> "Transaction":
        return tx_builder.activate_spare(
            wallet.terms,
            account=wallet.account,
            member=member,
            spare=spare,
            vote_key=key,
            tls_key_hash=pin,
            checkpoint_keys=proven,
            id=parse_id(sender.id),
            now_ms=wallet.now_ms(),
        )

    sender.sign_and_send(make)


@app.command("change")
@grouped
def change(
    leaving: Annotated[list[int] | None, typer.Option(help="Id of a member; once per id.")] = None,
    joining: Annotated[
        list[str] | None,
        typer.Option(
            help="The card that `tallystick node prepare` made, or ID:NAME:PARTICIPANT:VOTE_KEY:TLS_KEY_HASH:CHECKPOINT_KEY:POSSESSION; once per member."
        ),
    ] = None,
    approve: Annotated[
        list[str] | None, typer.Option(help="ID:PARTICIPANT of a new spare id; once per id.")
    ] = None,
    *,
    sender: Sending,
) -> None:
    """Change the members of the next epoch. The root account of the participant that governs signs."""
    from tallystick.network.wire.ids import NodeId, ParticipantId
    from tallystick.network.wire.membership import MemberEntry, SpareEntry
    from tallystick.wallet.core import tx_builder
    from tallystick.wallet.core.tx_builder import parse_id

    entries, checkpoint_keys = [], []
    for text in joining or []:
        id_, name, bank, vote_key, pin, *proven = _split(_on_card(text), 7)
        place = NodeId(_number(id_)), name, ParticipantId(_number(bank))
        entries.append(MemberEntry(*place, _hash(vote_key), _hash(pin)))
        checkpoint_keys.append(_checkpoint_key(place[0], *proven))
    pairs = [_split(text, 2) for text in approve or []]
    spares = [SpareEntry(NodeId(_number(a)), ParticipantId(_number(b))) for a, b in pairs]

    def make(wallet: "Wallet") -> "Transaction":
        return tx_builder.change_members(
            wallet.terms,
            account=wallet.account,
            leaving=leaving or [],
            joining=entries,
            spares=spares,
            checkpoint_keys=checkpoint_keys,
            id=parse_id(sender.id),
            now_ms=wallet.now_ms(),
        )

    sender.sign_and_send(make)


def _on_card(text: str) -> str:
    """What the card of a joining member says about it, if `text` names such a file; else `text`."""
    path = Path(text)
    if not text.endswith(".json") or not path.is_file():
        return text
    try:
        with path.open("rb") as file:
            said = json.loads(file.read(CARD_BYTES_MAX))["joining"]
    except (OSError, ValueError, KeyError, TypeError):
        said = None
    if not isinstance(said, str):
        raise typer.BadParameter(f"{text} is not the card of a member that joins")
    return said


def _number(text: str) -> int:
    if not text.isascii() or not text.isdecimal():
        raise typer.BadParameter(f"{text!r} is not a number")
    return int(text)


def _hash(text: str, size: int = 32) -> bytes:
    try:
        made = bytes.fromhex(text.removeprefix("0x"))
    except ValueError:
        made = b""
    if len(made) != size:
        raise typer.BadParameter(f"{text!r} is not {2 * size} hex digits")
    return made


def _checkpoint_key(member: int, key: str, possession: str) -> "CheckpointKey":
    from tallystick.network.wire.bls import KEY_BYTES, SIGNATURE_BYTES
    from tallystick.network.wire.ids import NodeId
    from tallystick.network.wire.membership import CheckpointKey

    return CheckpointKey(NodeId(member), _hash(key, KEY_BYTES), _hash(possession, SIGNATURE_BYTES))


def _split(text: str, count: int) -> list[str]:
    parts = text.split(":")
    if len(parts) != count or not all(parts):
        raise typer.BadParameter(f"{text!r} wants {count} parts with colons between them")
    return parts
