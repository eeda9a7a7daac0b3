"""Loads a PKCS#11 module, and makes the calls for which python-pkcs11 is unsuitable.

That library holds the interpreter lock while a module loads or finalizes, so an unreachable HSM
would stop every thread. It also cannot log in to an open session. `ctypes` releases the lock.
"""

import ctypes
import os
from ctypes import byref, c_char_p, c_ulong, c_void_p
from functools import cache
from typing import Any, Final

_INITIALIZE, _FINALIZE, _GET_SESSION_INFO, _LOGIN = 1, 2, 16, 19
"""Positions in CK_FUNCTION_LIST, which starts with a version that is padded to one pointer."""
_CKU_USER: Final = 1
_USER_STATES: Final = (1, 3)
"""CKS_RO_USER_FUNCTIONS and CKS_RW_USER_FUNCTIONS."""


class Module:
    """An initialized module. `library` is its python-pkcs11 object."""

    def __init__(self, path: str) -> None:
        import pkcs11

        # A library is initialized once per process, whichever path names it.
        handle = _open_library(path)
        aliases = (name for name in getattr(pkcs11, "_loaded", ()) if _open_library(name) == handle)
        self.library: Any = pkcs11.lib(next(aliases, path))
        # The extra reference prevents its destructor from waiting for C_Finalize at exit.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self.library))
        self._functions = ctypes.POINTER(c_void_p)()
        ctypes.CDLL(path).C_GetFunctionList(byref(self._functions))

    def initialize(self, *, reload: bool) -> None:
        """Initialize the module, as a forked child must. `reload` first ends all its sessions. A
        failure is reported by the next call.
        """
        if reload:
            self._call(_FINALIZE, None)
        self._call(_INITIALIZE, None)

    def is_logged_in(self, session: Any) -> bool:
        """Return whether the process is logged in to the session's token."""
        info = (c_ulong * 4)()  # CK_SESSION_INFO
        result = self._call(_GET_SESSION_INFO, c_ulong(session.handle), info)
        return result == 0 and info[1] in _USER_STATES

    def log_in(self, session: Any, pin: bytes) -> int:
        """Call C_Login and return its CK_RV."""
        user, length = c_ulong(_CKU_USER), c_ulong(len(pin))
        return self._call(_LOGIN, c_ulong(session.handle), user, c_char_p(pin), length)

    def _call(self, position: int, *arguments: object) -> int:
        return int(ctypes.CFUNCTYPE(c_ulong)(self._functions[position])(*arguments))


@cache
def load_module(path: str) -> Module:
    """Return the module at `path`. Raises `pkcs11.PKCS11Error` if it cannot be loaded."""
    return Module(path)


def _open_library(path: str) -> object:
    """Return the library's handle, or None if it cannot be loaded."""
    dlopen = ctypes.CDLL(None).dlopen
    dlopen.restype = c_void_p
    return dlopen(os.fsencode(path), os.RTLD_NOW)
