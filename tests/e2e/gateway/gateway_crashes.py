"""Kills a gateway after any of its steps, and restores its store from a backup of any step."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tallystick.wallet.client import Wallet
from tests.e2e.gateway.stepped_gateway import GatewayDriver

DURABLE_WRITES = (
    "release_file",
    "store_signed",
    "add_final_responses",
    "_store_requests",
    "_store_withdrawal",
    "_store_endings",
    "append_steps",
)
"""The store writes that change the contents of a backup."""


class Killed(BaseException):
    """Raised to simulate the death of the gateway process."""


def back_up_store(gateway_dir: Path) -> dict[Path, bytes]:
    """Copy the store and its keys while the gateway runs."""
    copies = {}
    for file in gateway_dir.glob("*.sqlite"):
        with closing(sqlite3.connect(file)) as database:
            copies[file] = database.serialize()
    return copies


def restore_store(backup: dict[Path, bytes]) -> None:
    for file, content in backup.items():
        for path in file.parent.glob(f"{file.name}*"):
            path.unlink()
        file.write_bytes(content)


class CrashingGatewayRun:
    """One run of a gateway process. Each durable write and each submission counts as a step."""

    def __init__(
        self, hub: GatewayDriver, gateway_dir: Path, steps: int, patch: pytest.MonkeyPatch
    ) -> None:
        self.gateway_dir, self.steps_left = gateway_dir, steps
        self.backups = [back_up_store(gateway_dir)]
        self.in_flight = []
        """Transactions that were sent as the process died and have not been ordered yet."""
        original_write, original_submit = hub.database.write_durably, Wallet.submit_many

        async def write_with_crash(work, *arguments):
            if self.steps_left < 0:
                raise Killed
            result = await original_write(work, *arguments)
            if work.__name__ in DURABLE_WRITES:
                self.backups.append(back_up_store(gateway_dir))
                self.count_step()
            return result

        async def submit_with_crash(wallet, transactions, **options):
            self.in_flight = list(transactions)
            self.count_step()
            self.in_flight = []
            results = await original_submit(wallet, transactions, **{**options, "ended": None})
            self.count_step()
            for position, result in enumerate(results):
                (options.get("ended") or (lambda *_: None))(position, result)
            return results

        patch.setattr(hub.database, "write_durably", write_with_crash)
        patch.setattr(Wallet, "submit_many", submit_with_crash)

    def count_step(self) -> None:
        self.steps_left -= 1
        if self.steps_left < 0:
            raise Killed
