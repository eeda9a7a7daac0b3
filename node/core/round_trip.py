"""Measures how long a quorum takes to answer, so that timeouts follow the links and disks and not
the leader's behaviour.

A probe and its reply each wait for their sender's disk, like a vote. Honest validators are a quorum
by themselves, so malicious ones cannot lengthen the result by answering late. A leader can lengthen
single results by keeping the others busy, so its term depends on the shortest one.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.messages import BODY_MESSAGE, Probe
from tallystick.node.core.peers import Peers

ROUND_TRIPS_PER_BLOCK: Final = 3
"""A payment takes two round trips to become final, and three if a validator must fetch it."""

ROUND_TRIP_MS_MAX: Final = 60_000
"""How long a probe waits for replies, and how long a result is used if no later probe succeeds."""

TIMEOUT_SAMPLE_COUNT: Final = 3
"""Timeouts follow the longest of this many round trips, because syncs vary widely in duration."""

TERM_SAMPLE_COUNT: Final = 5
"""A leader's term follows the shortest of this many round trips."""

REPLY_INTERVAL_MS_MIN: Final = 250
"""The minimum interval between replies to one peer. Each costs a sync."""


@dataclass(slots=True)
class RoundTripMeter:
    """Sends and answers probes, and keeps the latest results."""

    peers: Peers = field(default_factory=Peers)
    _responders: dict[int, dict[NodeId, int]] = field(default_factory=dict)
    """The delay of each validator's reply to each open probe, by the time at which it was sent."""
    _samples: deque[int] = field(default_factory=lambda: deque(maxlen=TERM_SAMPLE_COUNT))
    """The latest round trips to a quorum, in milliseconds."""
    _sampled_ms: int = 0
    _next_reply_ms: dict[NodeId, int] = field(default_factory=dict)

    @property
    def block_time_ms(self) -> int:
        """How long an honest leader may need to make a payment final, or 0 if it is unknown."""
        samples = list(self._samples)[-TIMEOUT_SAMPLE_COUNT:]
        return ROUND_TRIPS_PER_BLOCK * max(samples, default=0)

    @property
    def shortest_ms(self) -> int:
        """The shortest recent round trip, or 0 if too few have been measured."""
        if len(self._samples) < TERM_SAMPLE_COUNT:
            return 0
        return min(self._samples)

    def send_probe(self, now_ms: int, step: Step) -> None:
        """Send a probe to all validators, and forget what is too old."""
        oldest_ms = now_ms - ROUND_TRIP_MS_MAX
        if self._sampled_ms < oldest_ms:
            self._samples.clear()
        self._forget_probes(oldest_ms)
        self._responders[now_ms] = {}
        for peer in self.peers.members:
            self._send(Probe(now_ms, is_reply=False), peer, step)

    def on_probe(self, sender: NodeId, probe: Probe, quorum: int, now_ms: int, step: Step) -> None:
        """Count a reply, or answer a request."""
        if probe.is_reply:
            self._record_reply(sender, probe.sent_ms, quorum, now_ms)
        elif now_ms >= self._next_reply_ms.get(sender, 0):
            self._next_reply_ms[sender] = now_ms + REPLY_INTERVAL_MS_MIN
            self._send(Probe(probe.sent_ms, is_reply=True), sender, step)

    def _record_reply(self, sender: NodeId, sent_ms: int, quorum: int, now_ms: int) -> None:
        delays_ms = self._responders.get(sent_ms)
        if delays_ms is None:
            return
        delays_ms.setdefault(sender, min(now_ms - sent_ms, ROUND_TRIP_MS_MAX))
        if len(delays_ms) + 1 >= quorum:
            self._samples.append(max(delays_ms.values()))
            self._sampled_ms = now_ms
            self._forget_probes(sent_ms)

    def _send(self, probe: Probe, peer: NodeId, step: Step) -> None:
        step.send_after_sync(Channel.BODIES, BODY_MESSAGE.encode(probe), peer)

    def _forget_probes(self, until_ms: int) -> None:
        self._responders = {
            sent_ms: peers for sent_ms, peers in self._responders.items() if sent_ms > until_ms
        }
