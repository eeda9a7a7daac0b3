"""A lost store repeats nothing after the ledger has freed its ids and pruned their blocks."""

from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S, wait_until, wait_until_async
from tallystick.common.clock import unix_ms
from tallystick.network.wire.genesis import Parameters
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.payments.reserve_harness import (
    BANK,
    Reserve,
    extend_pass_timeouts,
    fix_rtgs_time,
    number_payout_files,
)
from tests.networks import run_network
from tests.replication import wait_until_replicated
from tests.virtual_clock import LIFETIME_S, RETENTION_S, WINDOW_S

__all__ = ["extend_pass_timeouts", "fix_rtgs_time", "number_payout_files"]

PARAMETERS = Parameters(max_validity_ms=LIFETIME_S * 1_000, window_ms=WINDOW_S * 1_000)


async def test_replay_with_a_new_key_repeats_nothing(tmp_path, clock) -> None:
    with run_network(tmp_path / "net", members=1, parameters=PARAMETERS) as network:
        network.start_books()
        reserve = await Reserve.create(network, tmp_path)
        rtgs, signer = reserve.rtgs, LocalSigner.generate()
        await reserve.pay_in(5000_00)
        rtgs.fund(BANK, "1000.00")
        await reserve.settle()
        for amount in "666.00", "10.00":
            await reserve.withdraw(amount)
        await reserve.settle()
        height = (await reserve.wallet.replace_keys([signer.key], 1)).height
        reserve.wallet.signer = signer

        # The ledger's time catches up in several blocks, which are old enough to be pruned at once.
        # The books must have them before that.
        files, config = LocalNetwork(network.folder), network.folder / "nodes/bank-a/node.toml"
        clock.advance(RETENTION_S)
        advanced_ms = unix_ms()
        wait_until(lambda: files.status(BANK)["block_time_ms"] >= advanced_ms, "no recent block")
        wait_until_replicated()
        network.stop_books()
        network.stop_node(BANK)
        config.write_text(config.read_text().replace("# archive =", "keep_days = 0\narchive ="))
        network.start_node(BANK)
        wait_until(lambda: files.status(BANK)["first"] > height, "no pruning", 2 * TIMEOUT_S)
        network.start_books()

        reserve.first.restart(b"")
        rtgs.fund(BANK, "1.00")

        async def is_short() -> bool:  # the books service first catches up
            return "short by 1000.00" in str(await reserve.settle())

        await wait_until_async(is_short, "the lost store did not stop the service")
        rtgs.replay()
        assert await reserve.settle() == []
        assert (await reserve.fetch_bank_minor(), len(rtgs.orders)) == (991_00, 2)
        assert await reserve.fetch_surplus_minor() == 5000_00
        await reserve.close()
