"""Creates a network whose ledger already has many accounts. A million take half a minute, instead
of an hour with transactions.

All accounts are written into the state of block 1, which the validators certify with their own
keys, each after its double-sign guard has approved. The four ledgers thus look like that of a node
that joined from a snapshot: they have no transactions below block 2, and every row is verified at
startup.

The accounts are divided evenly among the banks and have equal funds. They share `KEYS` keys, so
that key handling costs the same at every ledger size.
"""

from collections.abc import Iterator
from functools import cache
from hashlib import sha256
from itertools import chain
from typing import Final

import msgspec
from msgspec.structs import replace

from localnet.backdated_network import copy_ledger, write_guard_file
from localnet.bulk_client import limits
from localnet.network import LocalNetwork
from tallystick.consensus.pbft.state import RECORD, EngineRecord
from tallystick.contracts.state import (
    ASSET,
    PARTICIPANT,
    Account,
    asset_key,
    decode_record,
    participant_key,
)
from tallystick.network.proofs.merkle import Tree
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.wire.blocks import NO_CHANGE, VERSION, Header, Result, link_of
from tallystick.network.wire.errors import present
from tallystick.network.wire.genesis import account_id, genesis_from_json
from tallystick.network.wire.ids import AccountId, Epoch, Height, ParticipantId, View
from tallystick.network.wire.vote_signing import Phase, vote_message
from tallystick.node.config import load_config
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import AccountRow, decode_row, leaves_of
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.state_loader import leaves_in
from tallystick.node.core.ports import Pairs
from tallystick.node.runtime.vote_signer import FileVoteSigner
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.node.storage.store_factory import NodeStore, open_store
from tallystick.wallet.keys.signers import LocalSigner

KEYS: Final = 50
ASSET_CODE: Final = "USD"
FUNDS_MINOR: Final = 1_000_000
ROWS_PER_WRITE: Final = 20_000
FIRST: Final = Height(1)

_encode = msgspec.msgpack.Encoder().encode


@cache
def signers() -> tuple[LocalSigner, ...]:
    """Return the shared signers. A bank's account number n uses `signers()[n % KEYS]`."""
    return tuple(
        LocalSigner(sha256(b"grown ledger %d" % number).digest()) for number in range(KEYS)
    )


def accounts_of(chain_id: int, bank: ParticipantId, count: int) -> list[AccountId]:
    """Return the ids of a bank's first `count` accounts after its root account."""
    return [account_id(chain_id, bank, serial) for serial in range(1, count + 1)]


def grow(network: LocalNetwork, accounts: int) -> None:
    """Give every validator the same ledger with `accounts` accounts, which must be a multiple of
    the number of banks. Call this before any validator first starts.
    """
    genesis = genesis_from_json((network.folder / "genesis.json").read_bytes())
    before = Ledger(genesis, MemoryStore())
    banks = sorted(member.participant for member in genesis.members)
    each = accounts // len(banks)
    first, *others = (network.folder_of(name) for name in network.members)
    config = load_config(first / "node.toml")
    store = open_store(config.data, open_keys(config.storage.sources, config.source.parent))
    try:
        changed = MemoryStore()
        changed.write([before.rows.drain(), _records(before, banks, each)])
        state = StateMap()
        tier = limits(network, ASSET_CODE)[0]
        state.load(
            chain(
                leaves_in(changed, lambda _, stored: decode_row(stored)),
                _accounts(before.chain, banks, each, tier, store),
            )
        )
        store.write([changed.snapshot(), _certified(network, before, state.root)])
    finally:
        store.close()
    for folder in others:
        copy_ledger(first, folder)


def _records(before: Ledger, banks: list[ParticipantId], each: int) -> Pairs:
    """Return the changes to the asset and participant records that opening and funding the accounts
    would cause.
    """
    asset = present(
        decode_record(ASSET, before.state.record(asset_key(ASSET_CODE))), "no such asset"
    )
    supply_minor = len(banks) * each * FUNDS_MINOR
    changed = {asset_key(ASSET_CODE): ASSET.encode(replace(asset, supply_minor=supply_minor))}
    for bank in banks:
        participant = present(
            decode_record(PARTICIPANT, before.state.record(participant_key(bank))), "no such bank"
        )
        changed[participant_key(bank)] = PARTICIPANT.encode(
            replace(participant, next_serial=each + 1)
        )
    return {schema.RECORD + key: value for key, value in changed.items()}


def _accounts(
    chain_id: int, banks: list[ParticipantId], each: int, tier: int, store: NodeStore
) -> Iterator[tuple[bytes, bytes]]:
    """Write the account rows to `store`, and yield their leaves for the state map."""
    rows: Pairs = {}
    decoded: list[tuple[bytes, AccountRow]] = []
    for bank in banks:
        for number, account in enumerate(accounts_of(chain_id, bank, each)):
            key, seed = signers()[number % KEYS].key, sha256(account).digest()[:16]
            funds = ((ASSET_CODE, FUNDS_MINOR),)
            content = Account(bank, number + 1, tier, 1, (key,), funds, seed=seed)
            row = AccountRow(FIRST, seed, content.encode())
            rows[schema.ACCOUNT + account] = _encode(row)
            decoded.append((account, row))
            if len(rows) >= ROWS_PER_WRITE:
                yield from leaves_of(decoded).items()
                store.write([rows])
                rows, decoded = {}, []
    yield from leaves_of(decoded).items()
    store.write([rows])


def _certified(network: LocalNetwork, before: Ledger, state_root: bytes) -> Pairs:
    """Return the database rows for block 1, certified by all validators, and for the ledger's
    current position.
    """
    genesis, parent, empty = before.genesis, before.link, Tree([]).root
    header = Header(
        VERSION,
        before.chain,
        genesis.lane,
        Epoch(0),
        FIRST,
        parent,
        before.history_root_after(parent),
        genesis.created_ms,
        genesis.members[0].id,
        empty,
    )
    result = Result(state_root, empty, NO_CHANGE)
    link = link_of(header, result)
    position = (Epoch(0), View(0), FIRST)
    message = vote_message(before.chain, genesis.lane, *position, Phase.COMMIT, link, parent)
    votes, record = [], b""
    for member in genesis.members:
        keys = network.folder_of(member.name) / "keys"
        record = write_guard_file(keys / "guard", FIRST, link)
        votes.append(
            CertVote(member.id, FileVoteSigner(member.id, keys / "vote.key").sign(message))
        )
    certificate = Certificate(Phase.COMMIT, *position, link, parent, tuple(votes))
    return {
        schema.at_height(schema.BLOCK, FIRST): _encode(
            BlockRecord(header, result, certificate, (), ())
        ),
        schema.at_height(schema.LINK, FIRST): link,
        schema.FINAL: FIRST.to_bytes(8, "big") + link,
        schema.WHOLE_FROM: (FIRST + 1).to_bytes(8, "big"),
        schema.GUARD: record,
        schema.ENGINE: RECORD.encode(EngineRecord(View(0), certificate, None)),
    }
