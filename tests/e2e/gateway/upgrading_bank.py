"""A bank in mid-upgrade: gateways of release 0.5.0 and of this one share a PostgreSQL database."""

import asyncio
import shutil
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest

from localnet.gateway import LocalGateway, hand_in
from localnet.network import ChildProcess
from localnet.releases import (
    find_release_unavailable_reason,
    release_command,
    unpack_previous_release,
)
from localnet.waiting import wait_until_async
from tallystick.deploy.sandbox.founding import format_toml
from tallystick.network.iso20022.status_writer import parse_status
from tallystick.services.iso.commands import open_gateway_admin
from tallystick.services.iso.config import load_config
from tests.e2e.gateway.stepped_gateway import run_gateway

COMMIT, VERSION = "c512541", "0.5.0"


async def pay_during_upgrade(
    payer: LocalGateway, root: Path, database: str, text: str
) -> list[str]:
    """Have the earlier release pay a message, and return this release's statuses for its resend."""
    if reason := find_release_unavailable_reason(COMMIT):
        pytest.skip(reason)
    folder = root / "upgrading"
    await _copy_gateway(payer, folder, database)
    program = release_command(unpack_previous_release(root, COMMIT, VERSION))
    command = [*program, "iso", "run", "--config", str(folder / "iso.toml"), "--json"]
    process = ChildProcess.start("the gateway", command, folder / "hub.log", announces=True)
    try:
        await asyncio.to_thread(process.wait_for_announcement)
        async with run_gateway(folder, folder=root / "upgraded") as hub:
            hand_in(folder / "messages", "payment.xml", text.encode())
            await wait_until_async(lambda: _has_settled(folder / "messages" / "out"))
            await hub.gateway.indexer.index_missing()
            result = await hub.gateway.inbox._intake.ingest_request(text.encode())
            responses = await hub.gateway.worker._parts.answers.read_contents(result.repeated)
            return [parse_status(response).status for response in responses]
    finally:
        process.stop()


def _has_settled(folder: Path) -> bool:
    return any(">ACSC<" in file.read_text() for file in folder.glob("*.xml"))


async def _copy_gateway(payer: LocalGateway, folder: Path, database: str) -> None:
    shutil.copytree(payer.folder, folder, ignore=shutil.ignore_patterns("*.sqlite*"))
    books = folder / "books.toml"
    books.write_text(format_toml(tomllib.loads(books.read_text()) | {"database": database}))
    await replace(payer, passes=False).initialize_store(books)
    async with open_gateway_admin(load_config(folder / "iso.toml")) as admin:
        await admin.trust_descriptor(load_config(replace(payer, bank="bank-b").config).card)
