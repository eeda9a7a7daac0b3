"""Tests that the end-to-end benchmark runs, and that it fails unless each payment arrives once."""

import asyncio

import pytest

from benches import end_to_end
from benches.payment_hubs import GatewayAddress, PaymentHubs
from localnet.network import ScriptError


@pytest.mark.parametrize(
    ("statuses", "error"),
    [
        ([], "files are missing"),
        (["RJCT"], "did not settle"),
        (["PDNG", "ACSC", "ACSC"], "has a second ACSC"),
    ],
)
async def test_lost_declined_or_duplicated_payment_fails_the_run(tmp_path, statuses, error):
    gateway = GatewayAddress(tmp_path, 0, tmp_path, "")
    for name in ("in", "out", "received", "booked"):
        (tmp_path / name).mkdir(parents=True)
    hubs = PaymentHubs([gateway], gateway, None, ["Creditor"])
    payment = asyncio.create_task(hubs.pay("folder"))
    await asyncio.sleep(0)
    (message,) = (tmp_path / "in").iterdir()
    for number, status in enumerate(statuses):
        response = f"<OrgnlUETR>{message.stem}</OrgnlUETR><TxSts>{status}</TxSts>"
        (tmp_path / "out" / f"{number}.xml").write_text(response)
    with pytest.raises(ScriptError, match=error):
        await hubs.consume_folders(timeout_s=0.1)
    payment.cancel()


@pytest.mark.timeout(300)
def test_small_run_measures_both_channels(tmp_path):
    arguments = "--payments 20 --in-flight 5 --creditors 5 --names 100 --seconds 1 --members 1"
    options = end_to_end.parse_options([*arguments.split(), "--rate", "5", "--overload"])
    channels = end_to_end.measure_banks(tmp_path / "network", options)
    assert channels["http"]["overload"]["ratio"] > 0
    assert list(channels) == ["folder", "http"]
    for run in channels.values():
        assert run["per_s"] > 0
        assert run["p99_ms"] >= run["p50_ms"] > 0
        assert {"bank-a gateway", "bank-b books", "bank-b fraud"} < run["cpu_ms"].keys()
        assert run["idle_percent"] >= 0
