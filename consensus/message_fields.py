"""Bounded field types shared by the PBFT and Raft messages."""

from typing import Annotated

from msgspec import Meta

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import Epoch, Height, Link, View

EpochField = Annotated[Epoch, Meta(ge=0, le=2**63 - 1)]
ViewField = Annotated[View, Meta(ge=0, le=2**63 - 1)]
HeightField = Annotated[Height, Meta(ge=0, le=2**63 - 1)]
LinkField = Annotated[Link, Meta(min_length=32, max_length=32)]
RoundField = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Data = Annotated[bytes, Meta(max_length=bounds.CONSENSUS_MESSAGE_BYTES_MAX)]
"""An encoded block."""
