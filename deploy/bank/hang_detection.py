"""Distinguishes a hung service from a slow one, for `tallystick bank run`."""

import asyncio
from contextlib import closing

from tallystick.common.address import HostPort, to_local_host
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.server.process.watchdog import BUSY_STEPS_MAX, IDLE_STEPS_MAX, STEP_S, is_busy


async def is_hung(pid: int, address: HostPort) -> bool:
    """Send a request, and return whether the service's event loop never reacts to it."""
    reaction = asyncio.create_task(_wait_for_reaction(address))
    idle_steps = 0
    try:
        for _ in range(BUSY_STEPS_MAX):
            await asyncio.wait([reaction], timeout=STEP_S)
            idle_steps += not is_busy(pid)
            if reaction.done() or idle_steps >= IDLE_STEPS_MAX:
                break
        return not reaction.done()
    finally:
        await cancel_and_wait(reaction)


async def _wait_for_reaction(address: HostPort) -> None:
    """A TLS server closes this plain connection, which counts too. The result therefore depends on
    no certificate, database or connection limit.
    """
    while True:
        try:
            reader, writer = await asyncio.open_connection(
                to_local_host(address.host), address.port
            )
            with closing(writer):
                writer.write(b"GET /healthz HTTP/1.0\r\n\r\n")
                await reader.read(1)
                return
        except (ConnectionRefusedError, TimeoutError):  # it may hang while it shuts down
            await asyncio.sleep(STEP_S)
        except OSError:  # a reset, or a network fault that a restart would not fix
            return
