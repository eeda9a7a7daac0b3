"""Checks whether this machine's clock is synchronized with a time server (adjtimex(2)).

Validators reject blocks whose timestamps are too far from their own clocks. The limit is half a
second unless the genesis document sets another.
"""

import ctypes
import os
from collections.abc import Callable
from typing import Final

from tallystick.deploy.doctor.findings import Finding, error_finding, ok_finding, unchecked_finding

PRECISION_MS: Final = 500
"""Default limit on the clock skew between two validators."""
_UNSYNCHRONISED: Final = 0x40
"""STA_UNSYNC of linux/timex.h."""


class _Timex(ctypes.Structure):
    """The leading fields of the kernel's `struct timex`, with padding for the rest."""

    _fields_ = (
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("freq", ctypes.c_long),
        ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long),
        ("status", ctypes.c_int),
        ("others", ctypes.c_long * 32),
    )


def read_kernel_clock() -> tuple[bool, int]:
    """Return whether the clock is synchronized, and the kernel's maximum error estimate in
    microseconds. This call is read-only.
    """
    timex = _Timex()
    if ctypes.CDLL(None, use_errno=True).adjtimex(ctypes.byref(timex)) < 0:
        error_code = ctypes.get_errno()
        raise OSError(error_code, os.strerror(error_code))
    return not timex.status & _UNSYNCHRONISED, timex.maxerror


def diagnose_clock(
    read_clock: Callable[[], tuple[bool, int]] = read_kernel_clock, precision_ms: int = PRECISION_MS
) -> Finding:
    """Check this machine's clock against `precision_ms`, the maximum clock skew allowed between
    validators.
    """
    install_command = "apt-get install chrony"
    try:
        is_synchronized, error_us = read_clock()
    except (OSError, AttributeError) as error:
        return unchecked_finding("clock", str(error), "timedatectl")
    if not is_synchronized:
        return error_finding("clock", "not synchronized with a time server", install_command)
    if error_us > precision_ms * 1_000:
        return error_finding(
            "clock",
            f"may be off by {error_us / 1e6:.1f} s; validators allow {precision_ms} ms",
            install_command,
        )
    return ok_finding(
        "clock", f"synchronized with a time server to within {max(1, error_us // 1_000)} ms"
    )
