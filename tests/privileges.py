"""Lets a test that runs as root meet the file permissions that other users do."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager

_NOBODY = 65_534
_CAPABILITY_VERSION_3 = 0x20080522
_CAP_DAC_OVERRIDE = 1 << 1


@contextmanager
def enforce_file_permissions() -> Iterator[None]:
    """Stop root from writing where the permissions forbid it. It can still read everything."""
    if os.geteuid() != 0:
        yield
        return
    libc = ctypes.CDLL(None)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    capabilities = (ctypes.c_uint32 * 6)()  # the first word has the low effective ones
    assert libc.capget(header, capabilities) == 0
    effective, real_uid = capabilities[0], os.getuid()
    os.setresuid(_NOBODY, -1, -1)  # `os.access` asks about the real user
    capabilities[0] = effective & ~_CAP_DAC_OVERRIDE
    try:
        assert libc.capset(header, capabilities) == 0
        yield
    finally:
        capabilities[0] = effective
        libc.capset(header, capabilities)
        os.setresuid(real_uid, -1, -1)
