"""Submits a file to the local gateway, and downloads its outbox."""

import time
from pathlib import Path
from typing import Final

from tallystick.common.address import HostPort
from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError
from tallystick.hub import HubClient, StatusUnknown
from tallystick.hub.client import RESEND_DELAY_S
from tallystick.network.iso20022.messages import salvage_messages
from tallystick.network.iso20022.values import RecallResolution, StatusReport
from tallystick.server.bounds import BODY_BYTES_MAX
from tallystick.services.iso.config import IsoConfig
from tallystick.services.runtime.books_config import load_config as load_books

MARGIN_S: Final = 30
"""Added to the gateway's own response timeout to give the client's timeout."""
RESEND_FOR_S: Final = 60
"""How long a file is resent while the gateway is still preparing its first response."""


def download_outbox(config: IsoConfig, token: Path, folder: Path, wait_s: int) -> list[Path]:
    """Move the messages of the local gateway's outbox to `folder`, and return their paths."""
    if not config.listen:
        raise OperationalError("the gateway has no `listen` address")
    client, files = _connect(config, token), list[Path]()
    while messages := client.fetch(0 if files else wait_s):
        for message in messages:
            files.append(folder / message.kind / f"{Path(message.id).name}.xml")
            files[-1].parent.mkdir(parents=True, exist_ok=True)
            write_output(files[-1], message.xml.encode(), private=True)
        client.acknowledge(messages)
    return files


def submit_file(config: IsoConfig, file: Path) -> str:
    """Submit a file to the gateway, and return its response. See `HubClient.send_file`.

    Raises:
        StatusUnknown: A message needs a response, and none was ready in time.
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
    client = _connect(config, config.hub_token or config.token)
    deadline_s = time.monotonic() + RESEND_FOR_S
    while "<Document" not in (response := client.send_file(content)) and _needs_response(content):
        if time.monotonic() >= deadline_s:
            raise StatusUnknown(f"the gateway has no response yet after {RESEND_FOR_S} seconds")
        time.sleep(RESEND_DELAY_S)
    return response


def _needs_response(content: bytes) -> bool:
    """Return whether a file has any message other than an answer to an offer or a recall."""
    return not all(
        isinstance(message.content, StatusReport | RecallResolution)
        for message in salvage_messages([content])
    )


def _connect(config: IsoConfig, token: Path) -> HubClient:
    url = f"https://{HostPort.parse(config.listen)}"
    certificate = load_books(config.books).tls_certificate
    return HubClient(url, token, certificate, config.answer_s + MARGIN_S)
