"""Hands a file to the hub that runs beside this shell, and reads its answer. Nobody else is spoken to: the hub's own certificate is expected."""

import http.client
import re
import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.network.wire.errors import OperationalError
from tallystick.server.bounds import BODY_BYTES_MAX
from tallystick.services.books.config import load_config as load_books
from tallystick.services.iso.config import IsoConfig
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.secret_file import read_secret_text

MARGIN_S: Final = 30
"""Beyond the time for which the hub waits itself."""
_STATUS: Final = re.compile("<TxSts>([A-Z]{4})</TxSts>")


@dataclass(frozen=True, slots=True)
class Said:
    """What the hub has answered."""

    text: str
    taken: bool
    """False: nothing of the file counts."""

    @property
    def statuses(self) -> set[str]:
        """Of all payments in the answer."""
        return set(_STATUS.findall(self.text))


def send(config: IsoConfig, file: Path) -> Said:
    """`OperationalError` if the hub does not answer, or the file belongs into its folder."""
    if not config.listen:
        raise OperationalError(f"the hub listens nowhere: put the file into {config.folder / 'in'}")
    content = file.read_bytes()
    if len(content) > BODY_BYTES_MAX:
        raise OperationalError(
            f"{file} is larger than {BODY_BYTES_MAX >> 20} MB: put it into {config.folder / 'in'}"
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # the certificate itself is known
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(load_books(config.books).tls_certificate)
    host, _, port = config.listen.rpartition(":")
    seconds = config.answer_s + MARGIN_S
    connection = http.client.HTTPSConnection(
        host.strip("[]"), int(port), timeout=seconds, context=context
    )
    try:
        headers = {
            "Authorization": f"Bearer {read_secret_text(config.token)}",
            "Content-Type": "application/xml",
        }
        connection.request("POST", "/v1/iso20022", content, headers)
        answer = connection.getresponse()
        text = answer.read().decode()
    except WalletError as error:
        raise OperationalError(str(error)) from None
    except (OSError, http.client.HTTPException) as error:
        raise OperationalError(
            f"the hub at {config.listen} does not answer ({error}): send the same file again, it is paid once"
        ) from None
    finally:
        connection.close()
    if answer.status not in (200, 422):
        raise OperationalError(f"the hub answered {answer.status}: {text[:500]}")
    return Said(text, answer.status == 200)
