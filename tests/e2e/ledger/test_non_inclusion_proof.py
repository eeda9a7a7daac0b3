"""On a four-node network, the CLI proves that a lost payment was never ordered, and the proof
verifies offline.
"""

import asyncio
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.network import LocalNetwork, tallystick_command
from localnet.waiting import TIMEOUT_S
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.outcomes import Rejected, Settled
from tests.e2e.commands import run_verify_command
from tests.e2e.wallets import open_wallet
from tests.virtual_clock import LIFETIME_S, WINDOW_S, VirtualClock


@pytest.fixture
def network(tmp_path: Path, clock: VirtualClock) -> Iterator[LocalNetwork]:
    local_network = LocalNetwork.init(tmp_path / "network", window_s=WINDOW_S)
    try:
        local_network.start_all()
        yield local_network
    finally:
        local_network.stop()


async def test_lost_payment_gets_non_inclusion_proof(
    network: LocalNetwork, tmp_path: Path, clock: VirtualClock
) -> None:
    """Another payment from the same account was ordered in the same window, and is the neighbour in
    the proof.
    """
    async with open_wallet(network, "bank-a") as bank, open_wallet(network, "bank-b") as payee:
        lost, ordered = (
            bank.sign(
                tx_builder.transfer(
                    bank.terms,
                    account=bank.account,
                    creditor=payee.account,
                    amount="1.00",
                    asset="USD",
                    id=tx_builder.parse_id(name),
                    now_ms=time.time_ns() // 1_000_000,
                    valid_for_ms=LIFETIME_S * 1_000,
                    settle_by_ms=0,
                    payload_root=bytes(32),
                )
            )
            for name in ("LOST-1", "SENT-1")
        )
        assert isinstance(await bank.send(ordered), Settled | Rejected)
        clock.advance(LIFETIME_S + WINDOW_S)
        lost_reference, out, journal = (
            lost.reference,
            tmp_path / "absent.json",
            tmp_path / "journal",
        )
        journal.write_text(f'{{"raw":"{lost.raw.hex()}"}}\n')
        command = tallystick_command(
            "receipt",
            "absent",
            lost_reference.account.hex(),
            lost_reference.id.hex(),
            lost_reference.digest.hex(),
            "--transaction",
            str(journal),
            "--out",
            str(out),
            "--timeout",
            str(TIMEOUT_S),
            "--network",
            str(network.folder),
            "--as",
            "bank-a",
        )
        result = await asyncio.to_thread(
            subprocess.run, command, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr
        ordered_reference = ordered.reference
        outcome = await bank.fetch_outcome(
            ordered_reference.account,
            ordered_reference.id,
            transaction=ordered,
            timeout_s=TIMEOUT_S,
        )
        assert isinstance(outcome, Settled | Rejected)
    document = out.read_bytes()
    valid_result = await asyncio.to_thread(
        run_verify_command, network, document, tmp_path / "again.json"
    )
    assert (valid_result.returncode, "never ordered" in valid_result.stdout) == (0, True), (
        valid_result.stdout
    )
    tampered = document.replace(
        lost_reference.digest.hex().encode(), ordered_reference.digest.hex().encode()
    )
    invalid_result = await asyncio.to_thread(
        run_verify_command, network, tampered, tmp_path / "spoilt.json"
    )
    assert invalid_result.returncode == 1
