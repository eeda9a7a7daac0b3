"""Diagnostic endpoints that explain consensus stalls and serve evidence of equivocation.

This module sets the thresholds for reporting a stall and for readiness. What consensus is waiting
for is determined by `consensus.stall_status` and `node.core.stall_diagnosis`.
"""

from typing import Final

from aiohttp import web

from tallystick.consensus.stall_status import Phase
from tallystick.network.proofs.equivocation_file import evidence_to_bytes, evidence_to_document
from tallystick.node.api import schemas
from tallystick.node.api.checkpoints import height_of
from tallystick.node.api.dependencies import PARTS, ApiParts
from tallystick.node.api.ports import StatusView
from tallystick.node.api.stall_messages import describe_wait
from tallystick.server import bounds

STALLED_AFTER_MS: Final = 1_000
"""Time without a final block after which the node reports a stall. Replacing a failed leader takes
about this long.
"""

READY_BEHIND_BLOCKS_MAX: Final = 8
"""Maximum certified blocks that a ready node may be missing. This is about the number in flight in
one view, and they can be fetched in milliseconds.
"""


async def why_stalled(request: web.Request) -> web.Response:
    """Respond with whether consensus is stalled and what it is waiting for."""
    answer = stall_report(request.app[PARTS])
    return web.Response(text=answer.model_dump_json(), content_type="application/json")


async def evidence(request: web.Request) -> web.Response:
    """Respond with one page of the evidence that validators signed conflicting messages.

    The query parameter `from` is the index of the first item. An item that exceeds the page size
    limit is sent on its own.
    """
    first = height_of("from", request.query.get("from", "0"))
    found = request.app[PARTS].node.reader.evidence()
    told: list[dict[str, object]] = []
    bytes_left = bounds.EVIDENCE_BYTES_PER_ANSWER_MAX
    for file in found[first:]:
        bytes_left -= len(evidence_to_bytes(file))
        if told and bytes_left < 0:
            break
        told.append(evidence_to_document(file))
    answer = schemas.EvidenceResponse(evidence=told, total=len(found))
    return web.Response(text=answer.model_dump_json(), content_type="application/json")


def stall_report(parts: ApiParts) -> schemas.WhyStalledResponse:
    """Build the stall diagnosis from the node's current status."""
    now_ms, status = parts.now_ms(), parts.node.status()
    waiting = status.waiting
    halted = status.halted is not None
    waited_ms = max(0, now_ms - waiting.since_ms)
    stalled = halted or waited_ms >= STALLED_AFTER_MS
    down: dict[int, int] = dict(status.peers_down)
    names: dict[int, str] = {member.id: member.name for member in parts.network.voters}

    def peer(node: int) -> schemas.AwaitedMember:
        return schemas.AwaitedMember(
            id=node,
            name=names.get(node, "?"),
            up=None if node == status.node else node not in down,
            down_since_ms=down.get(node),
        )

    phase = Phase.PEOPLE if halted else waiting.phase
    awaited = () if halted else waiting.awaited
    return schemas.WhyStalledResponse(
        stalled=stalled,
        sentence=_sentence(parts, status, stalled, now_ms, waited_ms),
        phase=phase.value,
        awaited=[peer(node) for node in awaited],
        needed=0 if halted else waiting.needed,
        since_ms=waiting.since_ms,
        waited_ms=waited_ms,
        engine=status.engine,
        epoch=status.epoch,
        view=status.view,
        leader=status.leader,
        height=waiting.height,
        unblocks=waiting.unblocks,
        halted=status.halted,
        alarm="; ".join(alarms(parts, status)) or None,
        peers_down=[peer(node) for node in sorted(down)],
        catch_up_to=status.catch_up_to,
        last_final_height=status.height,
        last_final_time_ms=status.block_time_ms,
        last_final_age_ms=max(0, now_ms - status.block_time_ms),
    )


def alarms(parts: ApiParts, status: StatusView) -> list[str]:
    """Return warnings that do not halt the node: conflicts between validators, clock problems and
    host problems.
    """
    told = (status.alarm, getattr(status, "clock_alarm", None), *parts.machine())
    return [sentence for sentence in told if sentence]


def _sentence(
    parts: ApiParts, status: StatusView, stalled: bool, now_ms: int, waited_ms: int
) -> str:
    last = (
        f"The last final block is {status.height} ({max(0, now_ms - status.block_time_ms)} ms old)"
    )
    if status.halted is not None:
        return f"The node has halted: {status.halted}. {last}."
    if not stalled:
        return f"Nothing is stalled. {last}."
    names: dict[int, str] = {member.id: member.name for member in parts.network.voters}
    waiting = status.waiting
    place = f"{'term' if status.engine == 'raft' else 'view'} {status.view}"
    return (
        f"Height {waiting.height} has been waiting for {waited_ms} ms in {place} for "
        f"{describe_wait(waiting, names)}. {last}."
    )


def lag(status: StatusView, now_ms: int, ready_lag_ms: int) -> list[str]:
    """Return the reasons why the node is not caught up, or an empty list if it is."""
    found: list[str] = []
    age_ms = now_ms - status.block_time_ms
    if age_ms > ready_lag_ms:
        found.append(f"the latest block is {age_ms} ms old; the limit is {ready_lag_ms} ms")
    behind = 0 if status.catch_up_to is None else status.catch_up_to - status.height
    if behind > READY_BEHIND_BLOCKS_MAX:
        found.append(f"catching up: {behind} certified blocks are missing")
    if not status.final_since_start:
        found.append("no block has become final since the node started, so it may be far behind")
    return found
