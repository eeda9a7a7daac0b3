"""HTTP client that submits a file to the local gateway. It trusts only the gateway's
certificate.
"""

import re
from dataclasses import dataclass
from pathlib import Path
from ssl import SSLCertVerificationError
from typing import Final

from tallystick.common.address import HostPort
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.network.wire.errors import OperationalError
from tallystick.server.bounds import BODY_BYTES_MAX
from tallystick.services.books.config import load_config as load_books
from tallystick.services.iso.config import IsoConfig
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.secret_file import read_secret_text

MARGIN_S: Final = 30
"""Added to the gateway's own response timeout to give the client's timeout."""
_STATUS: Final = re.compile("<TxSts>([A-Z]{4})</TxSts>")


class ResponseLost(OperationalError):
    """The gateway may have received the file, but gave no status for its payments."""


@dataclass(frozen=True, slots=True)
class GatewayResponse:
    """The gateway's response to a submitted file."""

    text: str
    taken: bool
    """False if the whole file was rejected."""

    @property
    def statuses(self) -> set[str]:
        """The status codes of all payments in the response."""
        return set(_STATUS.findall(self.text))


def submit_file(config: IsoConfig, file: Path) -> GatewayResponse:
    """Submit a file to the gateway and return its response.

    Raises:
        ResponseLost: The payments in the file may have been made.
        OperationalError: The gateway has not accepted the file.
    """
    if not config.listen:
        raise OperationalError(
            f"the gateway has no `listen` address; put the file in {config.folder / 'in'} instead"
        )
    content = file.read_bytes()
    if len(content) > BODY_BYTES_MAX:
        raise OperationalError(
            f"{file} is larger than {BODY_BYTES_MAX >> 20} MB; put it in "
            f"{config.folder / 'in'} instead"
        )
    context = pinned_tls_context(load_books(config.books).tls_certificate)
    address = HostPort.parse(config.listen)
    timeout_s = config.answer_s + MARGIN_S
    try:
        token = read_secret_text(config.token)
        client = HttpsClient(address.host, address.port, context, timeout_s, token)
        status, body = client.request(
            "POST", "/v1/iso20022", content, {"Content-Type": "application/xml"}
        )
    except WalletError as error:
        raise OperationalError(str(error)) from None
    except OSError as error:
        is_unsent = isinstance(error, ConnectionRefusedError | SSLCertVerificationError)
        raise (OperationalError if is_unsent else ResponseLost)(
            f"no response from the gateway at {config.listen} ({error}); it is safe to resend "
            "the file, which is paid at most once"
        ) from None
    text = body.decode()
    if status not in (200, 422):
        message = f"the gateway returned HTTP {status}: {text[:500]}"
        raise ResponseLost(message) if status >= 500 else OperationalError(message)
    return GatewayResponse(text, status == 200)
