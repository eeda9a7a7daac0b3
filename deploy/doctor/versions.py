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
from tallystick.deploy.doctor.findings import Finding, error_finding, ok_finding, warning_finding

C_EXTENSIONS: Final = (
    "tallystick.network.wire._hashing",
    "tallystick.network.proofs._state_map",
    "tallystick.node.storage._entries",
    "tallystick.node.storage._rows",
    "tallystick.services.fraud.screening._name_search",
)
"""The optional C extensions. Each has a slower Python fallback with identical results."""
LIBRARIES: Final = ("aiohttp", "cryptography", "coincurve", "plyvel")


def diagnose_software() -> Iterator[Finding]:
    """Yield the findings for the installed software."""
    yield ok_finding(
        "tallystick", f"{tallystick.__version__}, on Python {platform.python_version()}"
    )
    if ssl.OPENSSL_VERSION_INFO < (3,):
        yield warning_finding(
            "OpenSSL", f"{ssl.OPENSSL_VERSION} no longer receives fixes", "apt-get full-upgrade"
        )
    else:
        yield ok_finding("OpenSSL", ssl.OPENSSL_VERSION)
    yield _check_libraries()
    yield _check_c_extensions()


def _check_libraries() -> Finding:
    versions = []
    errors = {}
    for name in LIBRARIES:
        try:
            import_module(name)
            versions.append(f"{name} {version(name)}")
        except (ImportError, PackageNotFoundError) as error:
            errors[name] = str(error)
    if not errors:
        return ok_finding("libraries", ", ".join(versions))
    remedy = f"pip install {' '.join(errors)}"
    if "plyvel" in errors:
        remedy = f"apt-get install g++ libleveldb-dev python3-dev && {remedy}"
    return error_finding("libraries", "; ".join(errors.values()), remedy)


def _check_c_extensions() -> Finding:
    missing = [name for name in C_EXTENSIONS if find_spec(name) is None]
    if missing:
        return warning_finding(
            "compiled functions",
            f"{len(missing)} of {len(C_EXTENSIONS)} C extensions are missing: the node works, but "
            "uses more CPU",
            "apt-get install gcc python3-dev, then reinstall tallystick",
        )
    return ok_finding("compiled functions", "all installed")
