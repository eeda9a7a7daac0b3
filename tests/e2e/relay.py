"""TCP relays between validator processes, which a test can cut or delay in either direction.

Each validator gets a separate relay for each peer, so a cut can target one pair. Bytes are
forwarded unchanged, and TLS is end to end. A cut holds data back like total packet loss: there is
no reset or end of stream, and new connections open but receive nothing. The data is delivered once
the link is restored. No privileges are required.
"""

import asyncio
import contextlib
import re
import threading
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from localnet.network import LocalNetwork, find_free_ports

CHUNK_BYTES = 64 * 1024


@dataclass
class Relay:
    """A relay for the connections that one validator opens to another, in both directions."""

    port: int
    target: int
    ends: tuple[str, str]
    """The names of the connecting validator and its target."""


@dataclass
class Relays:
    """All relays of a network, on a separate thread and event loop. Enter the context before
    starting the nodes.
    """

    network: LocalNetwork
    relays: list[Relay] = field(default_factory=list)
    blocked: set[tuple[str, str]] = field(default_factory=set)
    """The (from, to) directions in which data is held back."""
    delay_s: float = 0.0
    """The delay added to every chunk, in both directions."""

    def __enter__(self) -> Self:
        self._assign_ports()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="relays", daemon=True)
        self._ready = threading.Event()
        self._thread.start()
        if not self._ready.wait(120):
            raise TimeoutError("the relays did not start")
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)

    def isolate(self, name: str) -> None:
        """Block all traffic between this validator and the others."""
        for other in self.network.members:
            if other != name:
                self.blocked |= {(name, other), (other, name)}

    def partition(self, names: Iterable[str]) -> None:
        """Partition these validators from the others."""
        side = set(names)
        others = set(self.network.members) - side
        self.blocked |= {(a, b) for a in side for b in others} | {
            (b, a) for a in side for b in others
        }

    def heal(self) -> None:
        self.blocked.clear()

    # Relay internals

    def _assign_ports(self) -> None:
        """Point every [[peers]] entry at a new relay port, and record its original target."""
        members = self.network.members
        last_node_port = int(str(self.network.entry(members[-1])["url"]).rpartition(":")[2])
        base_port = find_free_ports(
            len(members) ** 2, first=last_node_port + 100
        )  # skip the nodes' still unbound ports
        for member_index, name in enumerate(members):
            path: Path = self.network.node_folder(name) / "node.toml"
            parts = path.read_text().split("[[peers]]")
            for index, part in enumerate(parts[1:], 1):
                peer = re.search(r'name = "([^"]+)"', part)
                port = re.search(r"port = (\d+)", part)
                if peer is None or port is None or peer[1] not in members:
                    continue  # observers connect to us
                relay_port = base_port + member_index * len(members) + members.index(peer[1])
                self.relays.append(Relay(relay_port, int(port[1]), (name, peer[1])))
                parts[index] = part.replace(port[0], f"port = {relay_port}")
            path.write_text("[[peers]]".join(parts))

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_until_complete(self._start_servers())
        self._ready.set()
        self._loop.run_forever()
        for task in asyncio.all_tasks(self._loop):
            task.cancel()
        self._loop.run_until_complete(asyncio.sleep(0))

    async def _start_servers(self) -> None:
        self._servers = [
            await asyncio.start_server(self._make_handler(relay), "127.0.0.1", relay.port)
            for relay in self.relays
        ]

    def _make_handler(self, relay: Relay):  # type: ignore[no-untyped-def]  # asyncio's callback
        async def handle_connection(
            reader: asyncio.StreamReader, writer: asyncio.StreamWriter
        ) -> None:
            try:
                target_reader, target_writer = await asyncio.open_connection(
                    "127.0.0.1", relay.target
                )
            except OSError:
                writer.close()
                return
            source, target = relay.ends
            await asyncio.gather(
                self._forward(reader, target_writer, (source, target)),
                self._forward(target_reader, writer, (target, source)),
            )

        return handle_connection

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: tuple[str, str]
    ) -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                if self.delay_s:
                    await asyncio.sleep(self.delay_s)
                while direction in self.blocked:
                    await asyncio.sleep(0.02)
                writer.write(chunk)
                await writer.drain()
        writer.close()
