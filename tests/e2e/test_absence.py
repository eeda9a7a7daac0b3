"""On a four-node network, the CLI proves that a lost payment was never ordered, and the proof
verifies offline.
"""

import asyncio
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.network import LocalNetwork, tallystick
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.outcomes import Rejected, Settled
from tests.e2e.test_smoke import verify, wallet_of


@pytest.fixture
def network(tmp_path: Path) -> Iterator[LocalNetwork]:
    """A network with short expiry windows, so that proofs arrive quickly even with generous
    deadlines.
    """
    made = LocalNetwork.init(tmp_path / "network", window_s=5)
    try:
        made.start_all()
        yield made
    finally:
        made.stop()


@pytest.mark.campaign
@pytest.mark.timeout(300)
async def test_a_payment_that_was_lost_on_the_way_is_proven_never_to_settle(
    network: LocalNetwork, tmp_path: Path
) -> None:
    """Another payment from the same account was ordered in the same window, and is the neighbour in
    the proof.
    """
    async with wallet_of(network, "bank-a") as bank, wallet_of(network, "bank-b") as other:
        lost, ordered = (
            bank.sign(
                tx_builder.transfer(
                    bank.terms,
                    account=bank.account,
                    creditor=other.account,
                    amount="1.00",
                    asset="USD",
                    id=tx_builder.parse_id(name),
                    now_ms=time.time_ns() // 1_000_000,
                    valid_for_ms=15_000,
                    settle_by_ms=0,
                    payload_root=bytes(32),
                )
            )
            for name in ("LOST-1", "SENT-1")
        )
        assert isinstance(await bank.send(ordered), Settled | Rejected)
        ours, out, journal = lost.reference, tmp_path / "absent.json", tmp_path / "journal"
        journal.write_text(f'{{"raw":"{lost.raw.hex()}"}}\n')
        command = tallystick(
            "receipt", "absent", ours.account.hex(), ours.id.hex(), ours.digest.hex(),
            "--transaction", str(journal), "--out", str(out), "--timeout", "100",
            "--network", str(network.folder), "--as", "bank-a",
        )  # fmt: skip
        done = await asyncio.to_thread(
            subprocess.run, command, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        found = ordered.reference
        ended = await bank.resolve(found.account, found.id, transaction=ordered, timeout_s=60)
        assert isinstance(ended, Settled | Rejected)
    document = out.read_bytes()
    good = await asyncio.to_thread(verify, network, document, tmp_path / "again.json")
    assert (good.returncode, "never ordered" in good.stdout) == (0, True), good.stdout
    spoilt = document.replace(ours.digest.hex().encode(), found.digest.hex().encode())
    bad = await asyncio.to_thread(verify, network, spoilt, tmp_path / "spoilt.json")
    assert bad.returncode == 1
