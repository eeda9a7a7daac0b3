"""Unauthenticated clients cannot use idle connections to exhaust connection slots or the database's
file descriptors.
"""

import asyncio
import resource
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.network.transport import peer_listener
from tallystick.server.process.supervisor import OPEN_FILES_TARGET
from tests.security.peer_cluster import PeerCluster

_RAISE_LIMIT_SCRIPT = """
import resource, sys
hard = int(sys.argv[1])
resource.setrlimit(resource.RLIMIT_NOFILE, (min(256, hard), hard))
from tallystick.server.process.supervisor import raise_open_file_limit
raise_open_file_limit()
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[PeerCluster]:
    created = PeerCluster(tmp_path)
    yield created
    for node in created.running:
        await node.stop()


@pytest.mark.parametrize("hard", [OPEN_FILES_TARGET, 600])
def test_open_file_limit_is_raised_up_to_hard_limit(hard: int) -> None:
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < hard:
        pytest.skip("this system does not allow so many")
    completed = subprocess.run(
        [sys.executable, "-c", _RAISE_LIMIT_SCRIPT, str(hard)],
        capture_output=True,
        text=True,
        check=True,
    )
    assert int(completed.stdout.splitlines()[-1]) == hard


async def test_silent_peer_connection_is_closed_after_timeout(
    harness: PeerCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peer_listener, "SLOW_HANDSHAKE_SECONDS_MAX", 0.2)
    node, _ = await harness.start(2, (1,))
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
    async with asyncio.timeout(TIMEOUT_S):
        assert await reader.read() == b""
    writer.close()
