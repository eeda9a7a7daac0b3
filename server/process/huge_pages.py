"""Requests 2 MB huge pages instead of 4 kB pages from Linux, which slightly reduces the CPU cost of
a payment.

A ledger with a million accounts is accessed randomly, and the processor's TLB covers only a few
thousand pages. Linux uses transparent huge pages automatically only when set to `always`; otherwise
the process must call madvise(2). This is only an optimization, and failure is harmless.
"""

import ctypes
from collections.abc import Iterator
from pathlib import Path
from typing import Final

PAGE_BYTES: Final = 2 * 1024 * 1024

_HUGEPAGE: Final = 14
_COLLAPSE: Final = 25
"""MADV_COLLAPSE (Linux 6.1 and later), which converts existing memory to a huge page immediately.
Older kernels do this in the background within minutes.
"""


def request_huge_pages() -> int:
    """Request huge pages for all memory allocated so far, and return how many were granted
    immediately. Takes about one second per GB and does not block other threads.
    """
    madvise = ctypes.CDLL(None).madvise
    madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
    granted_count = 0
    maps = Path("/proc/self/maps").read_text("utf-8", "replace")
    for start, end in parse_anonymous_mappings(maps):
        madvise(start, end - start, _HUGEPAGE)
        first_page = (start + PAGE_BYTES - 1) // PAGE_BYTES * PAGE_BYTES
        for page in range(first_page, end - PAGE_BYTES + 1, PAGE_BYTES):
            if madvise(page, PAGE_BYTES, _COLLAPSE) == 0:
                granted_count += 1
    return granted_count


def parse_anonymous_mappings(maps: str) -> Iterator[tuple[int, int]]:
    """Yield the start and end address of each anonymous memory mapping. `maps` is the content of
    /proc/PID/maps (proc_pid_maps(5)).
    """
    for line in maps.splitlines():
        addresses, permissions, _, _, _, *names = line.split(maxsplit=5)
        if permissions == "rw-p" and names in ([], ["[heap]"]):
            start, end = addresses.split("-")
            yield int(start, 16), int(end, 16)
