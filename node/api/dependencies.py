"""Everything that the API's handlers use. Filled by `node.composition`, or by a test with fakes behind the ports."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.contracts.aml.active_limits import active_rules
from tallystick.contracts.aml.headroom import Headroom, headroom
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.transactions import Transaction
from tallystick.node.api.cpu_throttle import Turns
from tallystick.node.api.metrics import Meters
from tallystick.node.api.ports import AccountView, Arrivals, AuditView, Leading, Node, Submitter
from tallystick.server.http.access_control import Gate
from tallystick.server.http.credential_store import Credentials
from tallystick.server.ratelimit.quotas import Quotas

Present: TypeAlias = Callable[[], tuple[MemberSet, tuple[MemberEntry, ...]]]


class Network:
    """The genesis document and what follows from it: hash, chain, rules, and the present members."""

    def __init__(self, genesis: Genesis) -> None:
        first = MemberSet.from_genesis(genesis)
        self.genesis = genesis
        self.hash = genesis_hash(genesis)
        self.chain = chain_of(self.hash)
        self._present: Present = lambda: (first, genesis.members)
        self.exponents = {asset.code: asset.exponent for asset in genesis.assets}
        self._digester = Digester(Domain(self.chain, self.hash))

    def follow(self, present: Present) -> None:
        """Set the function that returns the present epoch's members; until then they are those of genesis."""
        self._present = present

    @property
    def members(self) -> MemberSet:
        """The members of the present epoch."""
        return self._present()[0]

    @property
    def voters(self) -> tuple[MemberEntry, ...]:
        """The same members with their names, banks and TLS keys."""
        return self._present()[1]

    def digest(self, transaction: Transaction) -> TxDigest:
        """Return the transaction's digest, 32 bytes, which the payer signed."""
        return self._digester.digest(transaction)

    def headroom(
        self, account: AccountView, rules: bytes | None, height: int, time_ms: int
    ) -> tuple[Headroom, ...]:
        """Return what the account may still send of each asset in the block after `height`. `rules`: the ledger's record of that name."""
        active = active_rules(rules, height + 1)
        added = sorted({asset for asset, _ in active} - self.exponents.keys())
        return tuple(
            headroom(active, account.tier, account.window(asset), asset, time_ms)
            for asset in (*self.exponents, *added)
        )


@dataclass(frozen=True, slots=True)
class ApiParts:
    """Everything that the handlers use. An observer has no `submitter`, but an `audit`."""

    network: Network
    node: Node
    submitter: Submitter | None
    gate: Gate
    quotas: Quotas
    now_ms: Callable[[], int]
    registry: CollectorRegistry
    meters: Meters
    waits: Callable[[bytes, bytes], bool] = lambda account, payment_id: False
    """Returns whether a transaction with this (account, id) waits at this node to be ordered."""
    machine: Callable[[], Sequence[str]] = tuple
    """Returns what is wrong with this machine, one sentence each (a slow disk, a full one, a folder without rights).
    Clients should then use another node."""
    leading: Leading | None = None
    """None if this node cannot vote: it neither confirms reads nor leads."""
    ledger_rows: Callable[[], Iterator[list[tuple[bytes, bytes]]]] | None = None
    """Returns the durable rows of the certified ledger as they are when it is called, for a backup; another thread
    may call it."""
    arrivals: Arrivals | None = None
    """None if clients cannot wait for blocks here."""
    audit: Callable[[], AuditView] | None = None
    credentials: Credentials | None = None
    """Credentials whose files are read again while the node runs; None if there are none."""
    ready_lag_ms: int = 10_000
    """The node counts as caught up while its newest block is not older than this."""
    version: str = "0"


PARTS = web.AppKey("parts", ApiParts)
TURNS = web.AppKey("turns", Turns)
