"""A service does not keep the memory of a job that has ended."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, re
from pathlib import Path
from tallystick.server.process import heap
from tallystick.server.process.supervisor import run_service

def read_memory_mb():
    return int(re.search(r"RssAnon:\\s+(\\d+)", Path("/proc/self/status").read_text())[1]) // 1024

async def main():
    before_mb = read_memory_mb()
    blocks = [b"x" * size for size in [20_000] * 5_000]
    del blocks[:-1]  # the last block keeps the heap from shrinking
    kept_mb = read_memory_mb() - before_mb
    for _ in range(3):
        await asyncio.sleep(0)
    print(kept_mb, read_memory_mb() - before_mb)

heap.TRIM_INTERVAL_S = 0
run_service("test", "error", main)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc's heap is trimmed")
def test_freed_memory_returns_to_the_system():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    kept_mb, trimmed_mb = map(int, output.split())
    assert kept_mb > 80
    assert trimmed_mb < 10
