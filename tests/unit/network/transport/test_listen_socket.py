"""A TLS connection does not keep a server's freed memory resident."""

import subprocess
import sys

from localnet.waiting import TIMEOUT_S

CONNECTIONS = 100
# A new process has a predictable heap. The buffer is allocated before the handshake.
SCRIPT = f"""
import asyncio, ctypes, socket, ssl, uvloop
from tallystick.network.transport.listen_socket import listen

def measure_batch_kb():
    batch = [b"x" * size for size in [100_000] * 400]
    status = open("/proc/self/status").read()
    return int(status.split("RssAnon:")[1].split()[0])

async def main():
    ctypes.CDLL(None).mallopt(-3, 2**22)  # M_MMAP_THRESHOLD, which rises in a running server
    ctypes.CDLL(None).mallopt(-1, 2**30)  # M_TRIM_THRESHOLD, as if the heap's end were in use
    accepted = asyncio.Queue()
    def create_protocol():
        accepted.put_nowait(None)
        return asyncio.Protocol()
    server = await listen(create_protocol, "127.0.0.1", 0, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    before_kb, clients = measure_batch_kb(), []
    for _ in range({CONNECTIONS}):
        clients.append(socket.create_connection(server.sockets[0].getsockname()[:2]))
        await accepted.get()
    print(measure_batch_kb() - before_kb)

uvloop.run(main())
"""


def test_connection_opened_between_batches_adds_little_memory():
    result = subprocess.run(
        [sys.executable, "-c", SCRIPT],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=True,
    )
    assert int(result.stdout) / CONNECTIONS < 120
