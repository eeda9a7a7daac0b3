"""An observer joins four active banks from a snapshot, resumes after being killed, and reaches the
same state root.
"""

import asyncio
import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.bulk_client import NodeClient, submit_until_final
from localnet.errors import ScriptError
from localnet.network import OBSERVER, LocalNetwork, tail_log, tallystick_command
from localnet.payers import PaymentClients
from localnet.waiting import wait_until
from tallystick.network.wire.transactions.codec import decode

PAYMENTS = 600


@pytest.fixture(scope="module")
def banks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    """A running network of four validators, without an observer."""
    folder: Path = tmp_path_factory.mktemp("e2e") / "network"
    network = LocalNetwork.init(folder)
    try:
        network.start_all(observer=False)
        yield network
    finally:
        network.stop()


def run_ledger_verify(network: LocalNetwork, *options: str) -> subprocess.CompletedProcess[str]:
    config = network.node_folder(OBSERVER) / "node.toml"
    command = tallystick_command("ledger", "verify", "--config", str(config), "--json", *options)
    return subprocess.run(command, capture_output=True, text=True, check=False)


def receipt_path(raw: bytes) -> str:
    transaction = decode(raw)
    return f"/v1/receipts/{transaction.account.hex()}/{transaction.id.hex()}"


def kill_during_join(network: LocalNetwork, after_s: float) -> None:
    join_dir = network.node_folder(OBSERVER) / "data" / "join"
    network.start(OBSERVER, "--join")
    log = network.running[OBSERVER].log
    wait_until((join_dir / "ledger").is_dir, lambda: tail_log(log), interval_s=0.01)
    time.sleep(after_s)
    network.kill(OBSERVER)


@pytest.mark.allow_lag
async def test_observer_resumes_snapshot_join_after_kill(
    banks: LocalNetwork,
) -> None:
    workload = PaymentClients(banks)
    await workload.open()
    bank = workload.banks[0]
    async with NodeClient.for_node(banks, bank, bank) as client:
        early = workload.payment(bank)
        (settled,) = await submit_until_final(client, [early])
        for _ in range(PAYMENTS // 50):
            await submit_until_final(client, [workload.payment(bank) for _ in range(50)])
        data_dir = banks.node_folder(OBSERVER) / "data"
        await asyncio.to_thread(kill_during_join, banks, 0.3)  # a join takes over a second
        assert (data_dir / "join").is_dir(), "it was done before it was killed"
        assert not (data_dir / "ledger").exists()
        await asyncio.to_thread(banks.start, OBSERVER)
        with pytest.raises(ScriptError, match="started and not finished"):
            await asyncio.to_thread(banks.wait_ready, OBSERVER)
        banks.running.pop(OBSERVER)

        await asyncio.to_thread(banks.start, OBSERVER, "--join")
        late = workload.payment(bank)
        await submit_until_final(client, [late])
        await asyncio.to_thread(banks.wait_ready, OBSERVER)
        post_join = workload.payment(bank)
        await submit_until_final(client, [post_join])
    roots = await asyncio.to_thread(banks.wait_for_same_state, [*banks.members, OBSERVER])
    assert len(set(roots.values())) == 1
    assert not (data_dir / "join").exists()

    log = banks.running[OBSERVER].log.read_text()
    assert "takes the state" in log
    assert "joined at height" in log
    block_path = f"/v1/blocks/{settled.height}"
    body_ids = [
        json.loads((await asyncio.to_thread(banks.get, name, block_path))[1])["body_ids"]
        for name in (bank, OBSERVER)
    ]
    assert body_ids[0] == body_ids[1] != []
    code, body = await asyncio.to_thread(banks.get, OBSERVER, receipt_path(early))
    assert (code, json.loads(body)["code"]) == (410, "BELOW_SNAPSHOT")
    assert (await asyncio.to_thread(banks.get, OBSERVER, receipt_path(late)))[0] in (200, 410)
    code, body = await asyncio.to_thread(banks.get, OBSERVER, receipt_path(post_join))
    assert code == 200, body

    banks.kill(OBSERVER)
    report = await asyncio.to_thread(run_ledger_verify, banks)
    assert report.returncode == 0, report.stdout + report.stderr
    assert json.loads(report.stdout)["whole_from"] > 2
    execute_report = await asyncio.to_thread(run_ledger_verify, banks, "--level", "execute")
    assert execute_report.returncode == 1
    assert "BELOW_SNAPSHOT" in execute_report.stdout + execute_report.stderr
    await asyncio.to_thread(banks.start, OBSERVER, "--join")  # no-op: it has a ledger
    await asyncio.to_thread(banks.wait_ready, OBSERVER)
