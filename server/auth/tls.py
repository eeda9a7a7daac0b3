"""Creates the TLS 1.3 context of the HTTP API, with optional client certificates.

A client certificate is trusted only if it is itself in the list of principals. Chains are not
followed, so removing one entry revokes a compromised key. Validity dates are not checked, because
the key is the identity.
"""

import ssl
from collections.abc import Iterable
from pathlib import Path

from tallystick.network.transport.tls import NO_CHECK_TIME


def create_server_context(
    certificate: Path,
    key: Path,
    client_certificates_pem: Iterable[str],
    password: bytes | None = None,
) -> ssl.SSLContext:
    """Return a TLS 1.3 server context. An unlisted client certificate fails the handshake, and a
    client without a certificate can authenticate with a token.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0  # a removed principal must not resume a session
    context.load_cert_chain(certificate, key, password)
    context.set_alpn_protocols(["http/1.1"])
    trust_client_certificates(context, client_certificates_pem)
    return context


def trust_client_certificates(context: ssl.SSLContext, certificates_pem: Iterable[str]) -> None:
    """Add trusted client certificates to a TLS context, which may already be in use.

    Certificates cannot be removed. A removed principal still completes the handshake, and
    `server.http.access_control` then rejects its requests.
    """
    pem_bundle = "\n".join(certificates_pem)
    if pem_bundle:
        context.verify_mode = ssl.CERT_OPTIONAL
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | NO_CHECK_TIME
        context.load_verify_locations(cadata=pem_bundle)
