"""Checks the versions of Python, OpenSSL and Tallystick, and that the required libraries and C
extensions are installed.
"""

import platform
import ssl
from collections.abc import Iterator
from importlib import import_module
from importlib.metadata import PackageNotFoundError, version
from importlib.util import find_spec
from typing import Final

import tallystick
from tallystick.cli.doctor.findings import Finding, error_finding, ok, warning_finding

COMPILED: Final = (
    "tallystick.network.wire._hashing",
    "tallystick.network.proofs._state_map",
    "tallystick.node.storage._entries",
    "tallystick.node.storage._rows",
)
"""The optional C extensions. Each has a slower Python fallback with identical results."""
LIBRARIES: Final = ("aiohttp", "cryptography", "coincurve", "plyvel")


def diagnose_software() -> Iterator[Finding]:
    """Yield the findings for the installed software."""
    yield ok("tallystick", f"{tallystick.__version__}, on Python {platform.python_version()}")
    if ssl.OPENSSL_VERSION_INFO < (3,):
        yield warning_finding(
            "OpenSSL", f"{ssl.OPENSSL_VERSION} no longer receives fixes", "apt-get full-upgrade"
        )
    else:
        yield ok("OpenSSL", ssl.OPENSSL_VERSION)
    yield _libraries()
    yield _compiled()


def _libraries() -> Finding:
    found, wrong = [], {}
    for name in LIBRARIES:
        try:
            import_module(name)
            found.append(f"{name} {version(name)}")
        except (ImportError, PackageNotFoundError) as error:
            wrong[name] = str(error)
    if not wrong:
        return ok("libraries", ", ".join(found))
    compiled = "apt-get install g++ libleveldb-dev python3-dev && " if "plyvel" in wrong else ""
    return error_finding(
        "libraries", "; ".join(wrong.values()), f"{compiled}pip install {' '.join(wrong)}"
    )


def _compiled() -> Finding:
    missing = [name for name in COMPILED if find_spec(name) is None]
    if missing:
        return warning_finding(
            "compiled functions",
            f"{len(missing)} of {len(COMPILED)} C extensions are missing: the node works, but "
            "uses more CPU",
            "apt-get install gcc python3-dev, then reinstall tallystick",
        )
    return ok("compiled functions", "all installed")
