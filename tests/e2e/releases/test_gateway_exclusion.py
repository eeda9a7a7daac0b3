"""A bank's gateways of the previous release and of this one never run together.

They decide differently between a payment's two forms, so each could pay one of them.
"""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from localnet.releases import (
    CURRENT_PYTHON,
    find_release_unavailable_reason,
    release_command,
    unpack_previous_release,
)
from localnet.waiting import TIMEOUT_S, wait_until, wait_until_async
from recorded_costs import ROOT
from tallystick.common.errors import OperationalError
from tallystick.services.database.migration_runner import has_pending_migrations, migrate
from tallystick.services.sql.connections import open_database
from tests.books.postgres import server
from tests.e2e.releases.archive_ports import reassign_ports

__all__ = ["server"]
pytestmark = [pytest.mark.allow_lag, pytest.mark.real_timeouts]

ARCHIVE = ROOT.parent / "shared/released/8afff9c/level-10.tar.xz"
BANK_A = "parties/bank-a"
NEWER_SCHEMA = "migrated by a newer release"
OPEN_STORE = """
import asyncio, sys
from tallystick.services.database.migration_runner import migrate
from tallystick.services.sql.connections import open_database

async def main():
    database = open_database(sys.argv[1])
    try:
        await database.write(migrate)
        print("open", flush=True)
        await asyncio.to_thread(sys.stdin.read)
    finally:
        await database.close()

asyncio.run(main())
"""
"""What a gateway does with its store at start. It keeps the store open until its input ends."""


@pytest.fixture(scope="module")
def earlier_python(tmp_path_factory) -> str:
    if reason := find_release_unavailable_reason():
        pytest.skip(reason)
    return unpack_previous_release(tmp_path_factory.mktemp("release"))


def run_to_failure(*command: str) -> str:
    result = subprocess.run(
        command, input="", capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert result.returncode != 0
    return " ".join((result.stdout + result.stderr).split())


@pytest.mark.skipif(not ARCHIVE.is_file(), reason="the data of the previous release is missing")
async def test_gateways_exclude_each_other_on_sqlite(earlier_python, tmp_path, monkeypatch):
    shutil.unpack_archive(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)  # or `python -m` would find this checkout
    expected = json.loads(ARCHIVE.with_name("expected.json").read_text())["level-10"]
    reassign_ports(tmp_path, expected["port"])
    arguments, log = ("iso", "run", "--config", f"{BANK_A}/iso/iso.toml"), Path("earlier.log")
    earlier = *release_command(earlier_python), *arguments
    with log.open("w") as output, subprocess.Popen(earlier, stdout=output, stderr=output) as old:
        try:
            wait_until(lambda: "iso runs" in log.read_text(), log.read_text)
            error = run_to_failure(*release_command(CURRENT_PYTHON), *arguments)
            assert "another gateway is using" in error
        finally:
            old.terminate()
    database = open_database(f"sqlite:///{tmp_path}/{BANK_A}/books/books.sqlite")
    await database.write(migrate)
    await database.close()
    assert NEWER_SCHEMA in run_to_failure(*earlier)


async def test_gateways_exclude_each_other_on_postgresql(
    earlier_python, server, tmp_path, monkeypatch
):
    async def try_to_migrate() -> bool:
        await database.write(migrate)
        return True

    monkeypatch.chdir(tmp_path)
    command = earlier_python, "-c", OPEN_STORE, (url := server.create_database())
    database = open_database(url)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as old:
        assert old.stdout.readline() == b"open\n"
        with pytest.raises(OperationalError, match="stop all of the bank's services"):
            await try_to_migrate()
        assert await database.write(has_pending_migrations)
    await wait_until_async(try_to_migrate, ignoring=OperationalError)  # until its sessions end
    await database.close()
    assert NEWER_SCHEMA in run_to_failure(*command)
