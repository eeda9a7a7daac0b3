"""The `tallystick status` command, which shows every node's self-reported status in one table."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import typer

from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Json, Reader
from tallystick.wallet.cli.output import (
    DONE,
    NO,
    UNREACHABLE,
    escape_controls,
    reporting_errors,
    show_json,
    show_table,
)

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.reads.node_reader import NodeStatus


@grouped
def status(reader: Reader, json: Json = False) -> None:
    """Show each node's height, view, leader, state root and lag.

    Exits with 1 if the network is not settling payments, or 5 if no node responds.
    """

    async def call(wallet: "Wallet") -> "list[NodeStatus]":
        return await wallet.status()

    with reporting_errors(json):
        found = reader.run(call, key=False)
        nodes, unlisted, settles = [_row(each) for each in found], _unlisted(found), _settles(found)
        if json:
            show_json({"nodes": nodes, "unlisted": unlisted, "settles": settles})
        else:
            _table(nodes, unlisted)
            if settles is False:
                typer.echo(_STALLED_MESSAGE)
    if settles is None:
        raise typer.Exit(UNREACHABLE)
    raise typer.Exit(DONE if settles else NO)


_STALLED_MESSAGE = (
    "The network is not settling: no validator is ready. Run `tallystick why-stalled` to see what "
    "a validator is waiting for."
)


def _settles(nodes: "Sequence[NodeStatus]") -> bool | None:
    """Return whether the network can settle payments, which is assumed if any validator reports
    that it is ready. Return None if no node responded.

    Observers count only if no validator responded. A node is ready if its latest block is recent
    and it is connected to a quorum.
    """
    said = [each.status for each in nodes if each.status is not None]
    members = [each for each in said if each.role == "member"]
    return any(each.ready for each in members or said) if said else None


def _unlisted(nodes: "Sequence[NodeStatus]") -> list[dict[str, Any]]:
    """Return the validators that joined after network.json was written, according to the node with
    the highest block.
    """
    said = [each.status for each in nodes if each.status is not None]
    newest = max(said, key=lambda each: each.height, default=None)
    names, ids = {each.name for each in nodes}, {each.node for each in said}
    return [
        {"id": each.id, "name": each.name, "up": each.up}
        for each in (() if newest is None else newest.members)
        if each.id not in ids and each.name not in names
    ]


def _row(node: "NodeStatus") -> dict[str, Any]:
    row: dict[str, Any] = {"name": node.name, "url": node.url, "up": node.status is not None}
    if node.status is None:
        error = node.error
        return row | {
            "error": None if error is None else {"code": error.code, "sentence": error.sentence}
        }
    said = node.status
    return row | {
        "role": said.role,
        "height": said.height,
        "view": said.view,
        "leader": said.leader,
        "link": said.link,
        "state_root": said.state_root,
        "lag_ms": node.lag_ms,
        "pool_size": said.pool_size,
        "in_flight": said.in_flight,
        "peers_up": list(said.peers_up),
        "ready": said.ready,
        "halted": said.halted,
    }


def _state(code: str, sentence: str) -> str:
    """Return the label that the status table shows for a node whose status query failed: "down",
    "no access" or "not asked".

    "not asked" means that the identity provider issued no token, so the node itself may be healthy.
    """
    from tallystick.wallet.transport.endpoints import NOT_ASKED

    if sentence.startswith(NOT_ASKED):
        return "not asked"
    return "down" if code == "UNREACHABLE" else "no access"


def _table(nodes: list[dict[str, Any]], unlisted: list[dict[str, Any]]) -> None:
    """Print one table row per node. Longer notes follow the table, so that it fits in 80
    columns.
    """
    rows, notes = [], []
    for node in nodes:
        if not node["up"]:
            error = node["error"] or {"code": "", "sentence": "no answer"}
            sentence = error["sentence"].removeprefix(node["name"] + ": ")
            rows.append((node["name"], _state(error["code"], sentence), *("",) * 7))
            notes.append(f"{node['name']}: {sentence}")
            continue
        state = "halted" if node["halted"] else "ready" if node["ready"] else "not ready"
        if node["halted"]:
            notes.append(f"{node['name']}: {node['halted']}")
        rows.append(
            (
                node["name"],
                state,
                str(node["height"]),
                str(node["view"]),
                str(node["leader"]),
                node["state_root"][:8],
                str(node["lag_ms"]),
                str(len(node["peers_up"])),
                str(node["pool_size"]),
            )
        )
    for member in unlisted:
        rows.append((member["name"], "not asked", *("",) * 7))
        heard = "its peers can reach it" if member["up"] else "its peers cannot reach it"
        notes.append(
            f"{member['name']}: validator {member['id']} joined after network.json was "
            f"written, so its address is unknown; {heard}"
        )
    names = ("node", "state", "height", "view", "leader", "root", "lag ms", "peers", "pool")
    show_table(names, rows)
    for note in notes:
        typer.echo(escape_controls(note))
    if any(
        node["error"]["code"] in ("UNAUTHENTICATED", "FORBIDDEN")
        for node in nodes
        if node.get("error")
    ):
        typer.echo(
            "hint:  Authenticate with --as PARTICIPANT or --token-file FILE. Observers require "
            "the scope read:all."
        )
