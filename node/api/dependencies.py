"""The dependencies of the API handlers, supplied by `node.composition` or by test fakes."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.contracts.aml.active_limits import active_rules
from tallystick.contracts.aml.headroom import Headroom, compute_headroom
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.transport.address_descriptor import DESCRIPTORS
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.validator_survey import ValidatorSurvey
from tallystick.node.api.metrics import NodeRequestMetrics
from tallystick.node.api.ports import (
    AccountView,
    AuditView,
    BlockWaiter,
    IdHistory,
    Node,
    ReturnHistory,
    StatementSigner,
    Submitter,
    ValidatorOperations,
)
from tallystick.node.api.scored_submitter import ScoredSubmitter
from tallystick.node.core.sync.recent_writes import RecentWrites
from tallystick.node.runtime.scheduler import Scheduler
from tallystick.server.http.access_control import AccessControl
from tallystick.server.http.credential_store import CredentialStore
from tallystick.server.ratelimit.quotas import Quotas

ValidatorSetProvider: TypeAlias = Callable[[], tuple[MemberSet, tuple[MemberEntry, ...]]]


class Network:
    """The genesis document, the values derived from it, and the current validator set."""

    def __init__(self, genesis: Genesis) -> None:
        genesis_validators = MemberSet.from_genesis(genesis)
        self.genesis = genesis
        self.hash = genesis_hash(genesis)
        self.chain = chain_of(self.hash)
        self._get_validators: ValidatorSetProvider = lambda: (genesis_validators, genesis.members)
        self.exponents = {asset.code: asset.exponent for asset in genesis.assets}
        self._digester = Digester(Domain(self.chain, self.hash))

    def set_validator_provider(self, provider: ValidatorSetProvider) -> None:
        """Set the function that returns the current validator set. Until it is set, the genesis
        validators are used.
        """
        self._get_validators = provider

    @property
    def members(self) -> MemberSet:
        """The validator set of the current epoch."""
        return self._get_validators()[0]

    @property
    def voters(self) -> tuple[MemberEntry, ...]:
        """The current validators with their names, banks and TLS keys."""
        return self._get_validators()[1]

    def digest(self, transaction: Transaction) -> TxDigest:
        """Return the 32-byte transaction digest that the payer signs."""
        return self._digester.digest(transaction)

    def compute_remaining_limits(
        self,
        account: AccountView,
        rules: bytes | None,
        height: int,
        time_ms: int,
        deferred_minor: Callable[[str], int] = lambda asset: 0,
    ) -> tuple[Headroom, ...]:
        """Return how much the account may still send of each asset under its AML limits.

        The limits are those in force in the block after `height`. `rules` is the ledger's encoded
        `rules` record. `deferred_minor` returns the account's reserved payments in an asset.
        """
        rules_in_force = active_rules(rules, height + 1)
        added_assets = sorted({asset for asset, _ in rules_in_force} - self.exponents.keys())
        return tuple(
            compute_headroom(
                rules_in_force,
                account.tier,
                account.window(asset),
                asset,
                time_ms,
                deferred_minor(asset),
            )
            for asset in (*self.exponents, *added_assets)
        )


@dataclass(frozen=True, slots=True)
class ApiDependencies:
    """The objects and settings that the API handlers depend on.

    An observer (a non-voting node) has `audit` but no `submitter`.
    """

    network: Network
    node: Node
    submitter: Submitter | None
    gate: AccessControl
    quotas: Quotas
    now_ms: Callable[[], int]
    registry: CollectorRegistry
    meters: NodeRequestMetrics
    waits: Callable[[bytes, bytes], bool] = lambda account, payment_id: False
    """Returns whether a transaction with this account and id is pending at this node."""
    machine: Callable[[], Sequence[str]] = tuple
    """Returns one message per host problem, such as a slow or full disk or wrong folder
    permissions. Clients should then use another node.
    """
    leading: ValidatorOperations | None = None
    """None on a non-voting node, which cannot confirm reads or lead."""
    ledger_rows: Callable[[], Iterator[list[tuple[bytes, bytes]]]] | None = None
    """Returns a snapshot of the certified ledger's durable rows for a backup. May be called from
    another thread.
    """
    state_rows: Callable[[], Iterator[list[tuple[bytes, bytes]]]] | None = None
    """Like `ledger_rows`, for `base_state.STATE_TABLES`."""
    recent_writes: RecentWrites | None = None
    """The writes of the latest blocks, on a confidential validator."""
    arrivals: BlockWaiter | None = None
    """None if this node does not support long polling for blocks."""
    audit: Callable[[], AuditView] | None = None
    credentials: CredentialStore | None = None
    """Credentials to reload while the node runs, if any."""
    ready_lag_ms: int = 10_000
    """Maximum age of the latest block for the node to count as caught up."""
    version: str = "0"
    assessor: ScoredSubmitter | None = None
    """A validator's `submitter`, which also holds the queues of the fraud services."""
    node_id: int = 0
    read_signer: StatementSigner | None = None
    """None on an observer, which has no vote key."""
    id_lookup: IdHistory | None = None
    """Looks up the ids of pruned blocks too. None on an observer."""
    return_lookup: ReturnHistory | None = None
    confidential: bool = False
    """Whether callers without `read:all` get signed records instead of state proofs."""
    survey_validators: Callable[[], Awaitable[ValidatorSurvey]] | None = None
    """Collects the reports of the connected peers. None on an observer."""
    encode_descriptors: Callable[[], bytes] = lambda: DESCRIPTORS.encode(())
    """Returns the address descriptors of this node and its peers."""
    scheduler: Scheduler = field(default_factory=Scheduler)


DEPENDENCIES = web.AppKey("parts", ApiDependencies)
SCHEDULER = web.AppKey("scheduler", Scheduler)
