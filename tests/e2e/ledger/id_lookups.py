"""Checks that f+1 validators of the current set vouch for a bank's used and unused ids."""

from msgspec.structs import replace

from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.network_file import NetworkFile


async def assert_id_is_remembered(network: LocalNetwork, node: str, bank: str, used_id: bytes):
    """Ask through one node, with a wallet that knows only the validators in genesis."""
    file, unused_id = NetworkFile.load(network.folder), b"u" * 32
    entries = tuple(entry for entry in file.endpoints if entry.name == node)
    account = bytes.fromhex(network.root_accounts[bank])
    wallet = Wallet(replace(file, endpoints=entries, books=()), token=network.token(bank))

    async def query_complete_ids():
        lookup = await wallet.used_ids.query_validators(account, [used_id, unused_id])
        is_complete = lookup.tally.is_decided and entries[0].node in lookup.tally.complete_signers
        return lookup if is_complete else None

    async with wallet:
        message = f"{node} is still backfilling its ids"
        lookup = await wait_until_async(query_complete_ids, message, 2 * TIMEOUT_S, interval_s=0.5)
        assert len(lookup.tally.complete_signers) > wallet.checker.members.faults
    assert lookup.build_finding(used_id).use is not None
    assert lookup.build_finding(unused_id).is_unused
