"""Tests that the growth benchmark's generated ledger passes node startup and `ledger verify`."""

from pathlib import Path

from benches.grown_ledger import FUNDS_MINOR, accounts_of, grow
from localnet.network import LocalNetwork
from tallystick.network.wire.genesis import genesis_from_json
from tallystick.node.config import load_config
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.recovery import guard_fault
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import open_store

ACCOUNTS = 400


def test_every_member_has_the_same_certified_accounts(tmp_path: Path) -> None:
    network = LocalNetwork.init(tmp_path / "network")
    grow(network, ACCOUNTS)
    genesis = genesis_from_json((network.folder / "genesis.json").read_bytes())
    roots = set()
    for name in network.members:
        config = load_config(network.folder_of(name) / "node.toml")
        store = open_store(config.data, open_keys(config.storage.sources, config.source.parent))
        try:
            ledger = Ledger(genesis, store)
            assert verify(store, genesis, Depth.MERKLE).findings == ()
            guard = GuardFile(network.folder_of(name) / "keys" / "guard")
            promises = store.get(schema.GUARD), store.get(schema.ENGINE)
            assert guard_fault(0, guard.read(), *promises) is None, "the member may not vote"
            guard.close()
        finally:
            store.close()
        roots.add(ledger.state.root)
        for member in genesis.members:
            for account in accounts_of(ledger.chain, member.participant, ACCOUNTS // 4):
                found = ledger.account(account)
                assert found is not None
                assert found.balances == (("USD", FUNDS_MINOR),)
    assert len(roots) == 1
