"""Accepts connections to a node, and starts their TLS handshakes in turns per source address.

A handshake waits for its turn only after the client has begun it, so a silent client delays no
other. Each is charged an estimate, because it runs inside the event loop's own callbacks. The
estimate grows while the process competes for a core, or handshakes would take all of its time.
"""

import asyncio
import socket
from collections.abc import Callable, Coroutine
from ssl import SSLContext
from typing import Any, Final

from tallystick.common.background_tasks import start_background_task
from tallystick.common.cpu_contention import ContentionMeter
from tallystick.common.turn_queue import Caller, Shares, TurnQueue
from tallystick.network.transport.listen_socket import (
    bind_socket,
    resolve_listen_host,
    wrap_tls_protocol,
)

HANDSHAKE_COST_S: Final = 0.001
HANDSHAKE_SHARES: Final = Shares(party=0.25, total=0.3)
"""250 handshakes per second for one address, 300 for all, and five per iteration of the loop."""

WAITING_MAX: Final = 2_048
"""Handshakes that wait for a turn. An address may have fewer of them than there are free places."""

ACCEPT_RETRY_SECONDS: Final = 0.1
"""The pause after a failure to accept, such as a lack of file descriptors."""


class TlsAcceptor:
    """The listening sockets of one port, and a task for each connection that is being set up."""

    def __init__(
        self,
        protocol: Callable[[], asyncio.Protocol],
        context: SSLContext,
        serve: Callable[[socket.socket, str], Coroutine[Any, Any, None]],
    ) -> None:
        """`serve` gets each socket with its source address, and must call `complete_handshake`."""
        self._protocol, self._context = wrap_tls_protocol(protocol), context
        self._serve = serve
        self._turns = TurnQueue(HANDSHAKE_SHARES)
        self._contention = ContentionMeter()
        self._listeners: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self, host: str, port: int) -> int:
        """Start listening, and return the port. Raises `OSError` if it cannot be bound."""
        for address in await asyncio.to_thread(resolve_listen_host, host):
            self._listeners.append(listener := bind_socket(address, port))
            listener.listen(WAITING_MAX)
            listener.setblocking(False)
            port = listener.getsockname()[1]
            self._tasks.add(start_background_task(self._accept_forever(listener), f"port {port}"))
        return port

    async def stop(self) -> None:
        """Stop listening, and abandon the unfinished handshakes."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for listener in self._listeners:
            listener.close()

    async def complete_handshake(
        self, client: socket.socket, address: str, timeout_s: float
    ) -> asyncio.Transport:
        """Return a socket's TLS transport, or close the socket and raise `OSError` or `ValueError`.

        The wait for a turn does not count towards the timeout.
        """
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout_at(deadline_s := loop.time() + timeout_s):
                await _wait_until_readable(client)
            remaining_s = deadline_s - loop.time()
            if remaining_s <= 0:
                raise TimeoutError
            await self._take_turn(Caller(address, "handshake"))
        except BaseException:
            client.close()
            raise
        transport, _ = await loop.connect_accepted_socket(
            self._protocol, client, ssl=self._context, ssl_handshake_timeout=remaining_s
        )
        return transport

    async def _take_turn(self, caller: Caller) -> None:
        if self._turns.count_waiters(caller) >= WAITING_MAX - self._turns.waiting_count:
            raise ConnectionRefusedError("too many handshakes from this address are waiting")
        await self._turns.begin_turn(caller)
        self._turns.end_turn(caller, self._contention.estimate_duration_s(HANDSHAKE_COST_S))

    async def _accept_forever(self, listener: socket.socket) -> None:
        while True:
            try:
                client, address = listener.accept()
            except BlockingIOError:
                await _wait_until_readable(listener)
            except OSError:
                await asyncio.sleep(ACCEPT_RETRY_SECONDS)
            else:
                client.setblocking(False)
                task = asyncio.create_task(self._serve(client, address[0]))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
                await asyncio.sleep(0)


async def _wait_until_readable(connection: socket.socket) -> None:
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connection.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(connection.fileno())
