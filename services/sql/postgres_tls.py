"""Implements libpq's `sslrootcert=system`, which asyncpg takes for a file name, and explains TLS
failures.
"""

import os
import ssl
from typing import Final
from urllib.parse import parse_qsl

from tallystick.common.errors import OperationalError

SYSTEM_AUTHORITIES: Final = "system"
ROOT_CERTIFICATE_HINT: Final = (
    "set sslrootcert in the database URL to the server's CA file, or to `system` for a public CA"
)


def create_system_context(url: str) -> ssl.SSLContext | None:
    """Return the TLS context for `sslrootcert=system`, or None to let asyncpg build its own."""
    if _read_option(url, "sslrootcert") != SYSTEM_AUTHORITIES:
        return None
    if _read_option(url, "sslmode") not in ("", "verify-full"):
        # Anyone can get a certificate from a public CA, so libpq refuses this too.
        raise OperationalError("sslrootcert=system requires sslmode=verify-full")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_default_certs()
    context.set_alpn_protocols(["postgresql"])
    if certificate := _read_option(url, "sslcert"):
        key, password = _read_option(url, "sslkey"), _read_option(url, "sslpassword")
        context.load_cert_chain(certificate, key or None, password)
    if revocations := _read_option(url, "sslcrl"):
        context.load_verify_locations(revocations)
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
    if _read_option(url, "ssl_min_protocol_version").lower() == "tlsv1.3":
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    if _read_option(url, "ssl_max_protocol_version").lower() == "tlsv1.2":
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context


def describe_tls_error(url: str, error: OSError) -> str:
    """Return the cause of a failed connection if it concerns TLS, otherwise ""."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return (
            f"the database server's certificate is not trusted ({error.verify_message}); check "
            f"the host name, and {ROOT_CERTIFICATE_HINT}"
        )
    if isinstance(error, ssl.SSLError):
        return f"TLS with the database server failed ({error.reason}); check the URL's ssl options"
    if isinstance(error, FileNotFoundError | PermissionError):
        for name in ("sslrootcert", "sslcert", "sslkey", "sslcrl"):
            file = _read_option(url, name)
            if file not in ("", SYSTEM_AUTHORITIES) and not os.access(file, os.R_OK):
                return f"the database URL's {name}={file} cannot be read: {error.strerror}"
    return ""


def _read_option(url: str, name: str) -> str:
    variable = f"PG{name.replace('_', '').upper()}"
    return dict(parse_qsl(url.partition("?")[2])).get(name, os.environ.get(variable, ""))
