"""A node prunes automatically, suffers corruption in the middle of its database, and recovers every
block.

The test uses real processes. Payments are valid for only seconds, so blocks are pruned during the
test.
"""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from localnet.bulk_client import NodeClient, settle
from localnet.network import OBSERVER, LocalNetwork, tallystick
from localnet.payers import Town
from tallystick.cli.ledger.ledger_source import keys_of
from tallystick.node.config import load_config
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import first_of
from tallystick.node.maintenance.prune.block_completion import LocalBlocks
from tallystick.node.storage.store_factory import open_store

BANK = "bank-a"
VALIDITY_S, WINDOW_S = 12, 3


@pytest.fixture(scope="module")
def banks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    """Four validators and an observer. Two validators and the observer keep an archive."""
    folder: Path = tmp_path_factory.mktemp("e2e") / "network"
    port = int(os.environ.get("TALLYSTICK_TEST_PORT", "0")) or None
    made = LocalNetwork.init(folder, base_port=port, window_s=WINDOW_S, validity_s=VALIDITY_S)
    for name in (BANK, made.members[1], OBSERVER):
        config = made.folder_of(name) / "node.toml"
        said = '[storage]\narchive = "archive"\nkeep_days = 0\n'
        config.write_text(config.read_text().replace("[storage]\n", said))
    try:
        made.start_all()
        yield made
    finally:
        made.stop()


def ledger(network: LocalNetwork, name: str, command: str, *options: str, code: int = 0) -> Any:
    """Run `tallystick ledger COMMAND --json` for this node and return its output."""
    config = network.folder_of(name) / "node.toml"
    words = tallystick("ledger", command, "--config", str(config), "--json", *options)
    run = subprocess.run(words, capture_output=True, text=True, check=False)
    assert run.returncode == code, run.stdout + run.stderr
    return json.loads(run.stdout)


async def pay(town: Town, network: LocalNetwork, count: int) -> None:
    bank = town.banks[2]
    async with NodeClient.to(network, bank, bank) as client:
        for _ in range(count):
            await settle(client, [town.payment(bank) for _ in range(5)])


async def pay_until_pruned(town: Town, network: LocalNetwork, name: str) -> int:
    """Pay until the node has pruned more blocks, and return the height of its first remaining
    block.
    """
    before = network.metrics(name)["tallystick_first_height"]
    until = time.monotonic() + 150
    while (first := (await asyncio.to_thread(network.metrics, name))["tallystick_first_height"]) == before:  # fmt: skip
        assert time.monotonic() < until, "nothing was pruned"
        await pay(town, network, 4)
    return int(first)


def damage(network: LocalNetwork, name: str) -> tuple[int, int]:
    """Corrupt an account and a block in the middle. Return the heights of the first block and the
    corrupted one.
    """
    settings = load_config(network.folder_of(name) / "node.toml")
    store = open_store(settings.data, keys_of(settings))
    first = first_of(store)
    height = int.from_bytes((store.get(schema.FINAL) or b"")[:8], "big")
    # The repair fetches only blocks that have transactions, because a snapshot supplies the others.
    blocks = LocalBlocks(store, None)
    paid = [at for at in range(first, height + 1) if any(each.bodies for each in blocks.find(at))]
    middle = paid[len(paid) // 2]
    account = min(key for key, _ in store.scan(schema.ACCOUNT))
    store.write([{schema.at_height(schema.BLOCK, middle): b"rot", account: b"rot"}])
    store.close()
    return first, middle


@pytest.mark.campaign
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", [BANK, OBSERVER])
async def test_a_node_that_prunes_is_damaged_and_every_block_is_there_again(
    banks: LocalNetwork, name: str
) -> None:
    town = Town(banks)
    await town.open()
    await pay_until_pruned(town, banks, name)
    await asyncio.to_thread(banks.signal, name, signal.SIGTERM)
    first, middle = damage(banks, name)
    found = ledger(banks, name, "verify", code=3)
    assert middle in [each["height"] for each in found["findings"]]
    assert found["archive"]["sound"]

    done = ledger(banks, name, "repair")
    assert (done["repaired"], done["without_transactions"], done["only_in_kept"]) == (True, [], [])
    assert middle in done["fetched"]
    sound = ledger(banks, name, "verify")
    assert (sound["sound"], sound["archive"]["sound"], sound["archive"]["first"]) == (True, True, 1)
    assert sound["whole_from"] == first == sound["archive"]["last"] + 1

    await asyncio.to_thread(banks.start, name)
    await asyncio.to_thread(banks.wait_ready, name)
    assert await pay_until_pruned(town, banks, name) > first
    await asyncio.to_thread(banks.signal, name, signal.SIGTERM)
    archive = str(banks.folder_of(name) / "archive")
    back = ledger(banks, name, "prune", "--archive", archive, "--put-back")
    assert (back["first"], back["lacking"]) == (1, [])
    assert ledger(banks, name, "verify", "--level", "execute")["sound"]
    await asyncio.to_thread(banks.start, name)
    await asyncio.to_thread(banks.wait_ready, name)
    await asyncio.to_thread(banks.wait_same_state, [*banks.members, OBSERVER])


@pytest.mark.campaign
@pytest.mark.timeout(600)
async def test_a_node_that_lost_its_disk_joins_on_to_its_archive(banks: LocalNetwork) -> None:
    town = Town(banks)
    await town.open()
    await pay_until_pruned(town, banks, OBSERVER)
    await asyncio.to_thread(banks.signal, OBSERVER, signal.SIGTERM)
    shutil.rmtree(banks.folder_of(OBSERVER) / "data")
    await asyncio.to_thread(banks.start, OBSERVER, "--join")
    await asyncio.to_thread(banks.wait_ready, OBSERVER)
    await pay_until_pruned(town, banks, OBSERVER)
    await asyncio.to_thread(banks.signal, OBSERVER, signal.SIGTERM)
    archive = str(banks.folder_of(OBSERVER) / "archive")
    back = ledger(banks, OBSERVER, "prune", "--archive", archive, "--put-back")
    assert (back["first"], back["lacking"]) == (1, [])
    assert ledger(banks, OBSERVER, "verify", "--level", "execute")["sound"]
