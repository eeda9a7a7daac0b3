"""Checks that f+1 validators of the current set vouch for a bank's used and unused ids."""

import asyncio

from msgspec.structs import replace

from localnet.network import BUSY_S, LocalNetwork
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.network_file import NetworkFile


async def assert_id_is_remembered(network: LocalNetwork, node: str, bank: str, used_id: bytes):
    """Ask through one node, with a wallet that knows only the validators in genesis."""
    file, unused_id = NetworkFile.load(network.folder), b"u" * 32
    entries = tuple(entry for entry in file.endpoints if entry.name == node)
    account = bytes.fromhex(network.root_accounts[bank])
    wallet = Wallet(replace(file, endpoints=entries, books=()), token=network.token(bank))
    async with wallet, asyncio.timeout(2 * BUSY_S):
        while True:
            lookup = await wallet.used_ids.query_validators(account, [used_id, unused_id])
            if lookup.tally.is_decided and entries[0].node in lookup.tally.complete_signers:
                break
            await asyncio.sleep(0.5)  # the node is still backfilling its ids
        assert len(lookup.tally.complete_signers) > wallet.checker.members.faults
    assert lookup.build_finding(used_id).use is not None
    assert lookup.build_finding(unused_id).is_unused
