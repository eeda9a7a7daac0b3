"""Makes the TLS 1.3 context of the HTTP API: the node's own key; client certificates are possible but not required.

A client certificate is trusted only if it is itself on the list of principals (chains of issuers are not followed),
so if a key is lost, removing one entry is enough. Dates are not checked: identity is a key.
"""

import ssl
from collections.abc import Iterable
from pathlib import Path

from tallystick.network.transport.tls import NO_CHECK_TIME


def server_context(
    certificate: Path, key: Path, client_certificates_pem: Iterable[str]
) -> ssl.SSLContext:
    """Return a context for TLS 1.3 only. An unlisted client certificate fails the handshake; a client without one
    may send a token."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0  # a removed principal must not resume a session
    context.load_cert_chain(certificate, key)
    context.set_alpn_protocols(["http/1.1"])
    list_clients(context, client_certificates_pem)
    return context


def list_clients(context: ssl.SSLContext, certificates_pem: Iterable[str]) -> None:
    """Admit clients with these certificates, too, even while the context is in use. Certificates are never removed:
    a client that is no longer a principal completes the handshake, but `server.http.access_control` refuses it."""
    listed = "\n".join(certificates_pem)
    if listed:
        context.verify_mode = ssl.CERT_OPTIONAL
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | NO_CHECK_TIME
        context.load_verify_locations(cadata=listed)
