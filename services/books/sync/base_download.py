"""Downloads a base state from the nodes and verifies it (`network.proofs.base_state`)."""

import asyncio
import random
from collections import defaultdict
from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Final, Protocol

import msgspec

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.base_state import (
    HEIGHT_KEY,
    BaseState,
    BaseStateBuilder,
    build_base_statement,
)
from tallystick.network.proofs.cosignatures import Cosignature, check_cosignature
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.state_proof import leaf_hash
from tallystick.network.proofs.trust import Trust
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire.blocks import Hash
from tallystick.network.wire.errors import Refused
from tallystick.services.books.index.projection.base_state import CertifiedBase
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.database.blocks.certified_block import Block

LEAD_BLOCKS: Final = (2, 6, 24, 96)
"""How far ahead of the ledger a bank asks for its state, in successive attempts. The request must
reach f+1 validators before that block, and a busy network makes many blocks a second.
"""

_decode_rows: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes, Hash]]).decode
_INVALID: Final = (NodeRequestError, Refused, ValueError, OverflowError, msgspec.DecodeError)


class BaseSource(Protocol):
    """The nodes that serve base states. Every method can raise `NodeRequestError`."""

    @property
    def names(self) -> Sequence[str]: ...

    async def fetch_height(self) -> int:
        """Return the ledger's current height."""
        ...

    async def fetch_base_state(self, name: str, height: int | None = None) -> list[bytes]:
        """Return the unverified frames of a node's whole state, or of the bank's at `height`."""
        ...

    async def update_trust(self, trust: Trust, epoch: int | None) -> None: ...


class BaseDownload:
    """Obtains one verified base state: a bank's own with `feed_bank`, otherwise the whole one."""

    def __init__(
        self, nodes: BaseSource, history: NodeHistory, trust: Trust, feed_bank: int | None
    ) -> None:
        self._nodes, self._history, self._trust, self._bank = nodes, history, trust, feed_bank
        self._failures: dict[str, str] = {}
        self.steps: list[EpochStep] = []
        """Every validator set change that the nodes know of."""

    async def run(self) -> CertifiedBase:
        """Return the base state. Raises `OperationalError` if the nodes provide no valid one."""
        try:
            if self._bank is None:
                base = await self._download_whole_state()
            else:
                base = await self._download_signed_state(self._bank)
        except NodeRequestError as error:
            base, self._failures["nodes"] = None, str(error)
        if base is None:
            failures = "; ".join(f"{name}: {reason}" for name, reason in self._failures.items())
            raise OperationalError(f"cannot download a base state ({failures})")
        return base

    async def _download_whole_state(self) -> CertifiedBase | None:
        # In random order, so that one node cannot hold the books back with valid but old states.
        for name in random.sample(self._nodes.names, len(self._nodes.names)):
            try:
                frames = await self._nodes.fetch_base_state(name)
                height, root = await asyncio.to_thread(_compute_state_root, frames)
                block = await self._fetch_block(height)
                require_proof(root == block.result.state_root, "its state has the wrong root")
            except (*_INVALID, OperationalError) as error:
                self._failures[name] = str(error)
                continue
            state = await asyncio.to_thread(_build_whole_state, frames)
            return CertifiedBase(block.header, block.result, state)
        return None

    async def _download_signed_state(self, bank: int) -> CertifiedBase | None:
        for lead in LEAD_BLOCKS:
            await self._update_steps()
            height = await self._nodes.fetch_height() + lead
            if (encoded := await self._collect_signatures(bank, height)) is not None:
                block = await self._fetch_block(height)
                state = msgspec.msgpack.decode(encoded, type=BaseState)
                return CertifiedBase(block.header, block.result, state)
        return None

    async def _collect_signatures(self, bank: int, height: int) -> bytes | None:
        """Return the encoded state that f+1 current validators sign, if there is one."""
        members = self._trust.get_members(self.steps[-1] if self.steps else None)
        chain, lane = self._trust.chain, self._trust.genesis.lane
        signers: defaultdict[bytes, set[int]] = defaultdict(set)

        async def ask(name: str) -> bytes | None:
            try:
                state, encoded_signature = await self._nodes.fetch_base_state(name, height)
                signature = msgspec.msgpack.decode(encoded_signature, type=Cosignature)
                statement = build_base_statement(chain, lane, bank, height, state)
                check_cosignature(signature, statement, chain, lane, members)
            except _INVALID as error:
                self._failures[name] = str(error)
                return None
            self._failures[name] = "too few validators signed the same state"
            signers[statement].add(signature.signer)
            return state if len(signers[statement]) > members.faults else None

        requests = [asyncio.create_task(ask(name)) for name in self._nodes.names]
        try:
            for request in asyncio.as_completed(requests):
                if (agreed_state := await request) is not None:
                    return agreed_state
            return None
        finally:
            for task in requests:
                task.cancel()
            await asyncio.gather(*requests, return_exceptions=True)

    async def _update_steps(self) -> None:
        await self._nodes.update_trust(self._trust, None)
        self.steps = [self._trust.get_step(epoch + 1) for epoch in range(self._trust.epoch)]

    async def _fetch_block(self, height: int) -> Block:
        """Return a certified block. Retired keys may have leaked, so it must not be theirs."""
        await self._update_steps()
        if height < (self.steps[-1].header.height if self.steps else 1):
            raise NodeRequestError(f"block {height} is not in the current epoch")
        (block_range,) = await self._history.fetch_ranges(height, height, self.steps)
        block = block_range.blocks[height - block_range.blocks[0].header.height]
        await self._update_steps()  # the block may have ended its epoch
        if block.header.epoch + (block_range.epoch_step is not None) > len(self.steps):
            raise NodeRequestError(f"the validator set after block {height} is unknown")
        return block


def _iter_rows(frames: Sequence[bytes]) -> Iterator[tuple[bytes, bytes, bytes]]:
    return (row for frame in frames for row in _decode_rows(frame))


def _compute_state_root(frames: Sequence[bytes]) -> tuple[int, bytes]:
    """Return the height that a node claims, and the root of all its records."""
    height, leaves = 0, dict[bytes, bytes]()
    for key, value, salt in _iter_rows(frames):
        if key == HEIGHT_KEY:
            height = int.from_bytes(value[:8], "big")
            continue
        key_hash = sha256(key).digest()
        require_proof(key_hash not in leaves, "its state has a record twice")
        leaves[key_hash] = leaf_hash(key, value, salt)
    state_map = StateMap()
    state_map.load(leaves.items())
    return height, state_map.root


def _build_whole_state(frames: Sequence[bytes]) -> BaseState:
    builder = BaseStateBuilder()
    for key, value, _ in _iter_rows(frames):
        builder.add(key, value)
    return builder.build()
