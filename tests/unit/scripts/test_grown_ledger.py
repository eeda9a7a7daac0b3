"""Tests that the growth benchmark's generated ledger passes node startup and `ledger verify`."""

from pathlib import Path

from benches.grown_ledger import FUNDS_MINOR, list_bank_accounts, prefill_ledgers
from localnet.network import LocalNetwork
from tallystick.network.wire.genesis import genesis_from_json
from tallystick.node.config import load_config
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.recovery import find_guard_error
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import open_store

ACCOUNTS = 400


def test_every_validator_has_same_certified_accounts(tmp_path: Path) -> None:
    network = LocalNetwork.init_at_genesis(tmp_path / "network")
    prefill_ledgers(network, ACCOUNTS)
    genesis = genesis_from_json((network.folder / "genesis.json").read_bytes())
    roots = set()
    for name in network.members:
        config = load_config(network.node_folder(name) / "node.toml")
        store = open_store(config.data, open_keys(config.storage.sources, config.source.parent))
        try:
            ledger = Ledger(genesis, store)
            assert verify(store, genesis, Depth.MERKLE).findings == ()
            guard = GuardFile(network.node_folder(name) / "keys" / "guard")
            vote_records = store.get(schema.GUARD), store.get(schema.ENGINE)
            assert find_guard_error(0, guard.read(), *vote_records) is None, (
                "the member may not vote"
            )
            guard.close()
        finally:
            store.close()
        roots.add(ledger.state.root)
        for member in genesis.members:
            for account in list_bank_accounts(ledger.chain, member.participant, ACCOUNTS // 4):
                record = ledger.account(account)
                assert record is not None
                assert record.balances == (("USD", FUNDS_MINOR),)
    assert len(roots) == 1
