"""Tests that moving a process's memory to huge pages preserves its contents."""

import platform
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.server.process.huge_pages import parse_anonymous_mappings

MAPS = """\
55d0c0a00000-55d0c0a21000 r--p 00000000 fe:00 131 /usr/bin/python3.11
55d0c1b00000-55d0c1f00000 rw-p 00000000 00:00 0 [heap]
7f1a00000000-7f1a00400000 rw-p 00000000 00:00 0
7f1a00400000-7f1a00600000 ---p 00000000 00:00 0
7f1a10000000-7f1a10200000 rw-p 00002000 fe:00 977 /srv/a folder/ledger/000005.ldb
7f1a20000000-7f1a20100000 rw-s 00000000 00:01 12 /dev/zero (deleted)
7ffd3f000000-7ffd3f021000 rw-p 00000000 00:00 0 [stack]
"""
HUGE_PAGE_SETTING = Path("/sys/kernel/mm/transparent_hugepage/enabled")
KERNEL_VERSION = tuple(int(part) for part in platform.release().split(".")[:2])

HUGE_PAGE_SCRIPT = """
from pathlib import Path
from random import Random
from tallystick.server.process.huge_pages import request_huge_pages

def large():
    rollup = Path("/proc/self/smaps_rollup").read_text()
    return int(rollup.partition("AnonHugePages:")[2].split()[0])

held = [Random(seed).randbytes(64 * 1024) for seed in range(256)]
got = request_huge_pages()
assert held == [Random(seed).randbytes(64 * 1024) for seed in range(256)]
print(got, large())
"""


def test_only_heap_and_anonymous_mappings_are_listed() -> None:
    assert list(parse_anonymous_mappings(MAPS)) == [
        (0x55D0C1B00000, 0x55D0C1F00000),
        (0x7F1A00000000, 0x7F1A00400000),
    ]


@pytest.mark.skipif(
    KERNEL_VERSION < (6, 1)
    or not HUGE_PAGE_SETTING.exists()
    or "[never]" in HUGE_PAGE_SETTING.read_text("utf-8"),
    reason="this system gives no large pages when it is asked",
)
def test_moving_to_huge_pages_keeps_memory_contents() -> None:
    result = subprocess.run(
        [sys.executable, "-c", HUGE_PAGE_SCRIPT], capture_output=True, text=True, check=True
    )
    page_count, large_kb = map(int, result.stdout.split())
    assert large_kb >= page_count * 2048 > 0
