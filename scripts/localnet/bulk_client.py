"""A lightweight node client for load generators. It signs in advance, submits batches to the binary
endpoint, and parses only the fields that it counts.

Real apps use the wallet SDK, which verifies every receipt. This client verifies nothing, so that
its own cost does not distort the measurements.
"""

import json
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from secrets import token_bytes
from typing import Any, Self

import aiohttp
import msgspec

from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.receipts import BUNDLE, Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import (
    Genesis,
    account_id,
    chain_of,
    genesis_from_json,
    genesis_hash,
)
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Issue, OpenAccount, Payment, Transaction, Transfer
from tallystick.network.wire.transactions.codec import encode
from tallystick.server.bounds import TIMEOUT_MS_MAX
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approvals import sign_transaction
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.tls import Credentials, create_pinned_tls_context

FINAL, REFUSED = 3, 0
VALID_FOR_MS = 3_600_000
BATCH = 200


class TransactionStatus(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A node's status for one transaction. `state` is 0 (not accepted), 1 (received), 2 (accepted)
    or 3 (final), and `reason` is a numeric reason code.
    """

    state: int
    body_id: bytes
    reason: int
    height: int
    index: int


@dataclass(frozen=True, slots=True)
class Reply:
    rows: tuple[TransactionStatus, ...]
    bundles: tuple[bytes, ...]
    status: int = 200


class NodeClient:
    """Client for one node's binary batch endpoint."""

    def __init__(
        self, url: str, context: ssl.SSLContext, token: str, connections: int = 16
    ) -> None:
        self._base = url.rstrip("/")
        self._url = self._base + "/v1/transactions"
        self._context = context
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=connections),
            headers={"Authorization": f"Bearer {token}", "Content-Type": "application/msgpack"},
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
            trust_env=False,
        )

    @classmethod
    def for_node(
        cls, network: LocalNetwork, name: str, principal: str, connections: int = 16
    ) -> "NodeClient":
        entry = network.entry(name)
        pin = bytes.fromhex(str(entry["tls_key_hash"]).removeprefix("0x"))
        context = create_pinned_tls_context(pin, Credentials())
        return cls(str(entry["url"]), context, network.token(principal), connections)

    async def submit(
        self, raw_bodies: Sequence[bytes], wait: int = FINAL, timeout_ms: int = 10_000
    ) -> Reply:
        """Submit one batch. On HTTP 429 or 503 nothing was accepted, and the reply has that status
        and no rows.
        """
        body = msgspec.msgpack.encode((wait, timeout_ms, raw_bodies))
        async with self._session.post(self._url, data=body, ssl=self._context) as response:
            content = await response.read()
        if response.status in (429, 503):
            return Reply((), (), response.status)
        if response.status != 200:
            raise ScriptError(
                f"{self._url} returned HTTP {response.status}: "
                f"{content[:300].decode(errors='replace')}"
            )
        rows, bundles = msgspec.msgpack.decode(content)
        return Reply(tuple(TransactionStatus(*row) for row in rows), tuple(bundles))

    async def get(self, path: str) -> dict[str, Any]:
        """GET `path` and return its JSON object. Raise `ScriptError` unless the status is 200."""
        async with self._session.get(self._base + path, ssl=self._context) as response:
            content = await response.read()
        if response.status != 200:
            raise ScriptError(
                f"{path} returned HTTP {response.status}: {content[:300].decode(errors='replace')}"
            )
        return dict(json.loads(content))

    async def close(self) -> None:
        await self._session.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class TransactionFactory:
    """Builds and signs transactions for one network."""

    def __init__(self, genesis: Genesis) -> None:
        hash_ = genesis_hash(genesis)
        self.genesis = genesis
        self.chain = chain_of(hash_)
        self.lane = genesis.lane
        self.participants = {entry.name: entry.id for entry in genesis.participants}
        self._digester = Digester(Domain(self.chain, hash_))
        self._valid_for_ms = min(VALID_FOR_MS, genesis.parameters.max_validity_ms // 2)
        self.now_ms: int | None = None
        """The time from which deadlines are computed, or None to use the system clock."""

    @classmethod
    def of(cls, network: LocalNetwork) -> "TransactionFactory":
        return cls(genesis_from_json((network.folder / "genesis.json").read_bytes()))

    def root(self, participant: str) -> AccountId:
        return account_id(self.chain, self.participants[participant], 0)

    def sign(self, transaction: Transaction, signer: LocalSigner) -> bytes:
        return encode(sign_transaction(transaction, self._digester.digest(transaction), signer))

    def open_account(
        self, participant: str, signer: LocalSigner, key: bytes, tier: int, id_: bytes
    ) -> bytes:
        envelope = self.build_envelope(self.root(participant), id_)
        return self.sign(OpenAccount(*envelope, (key,), 1, tier, id_[:16]), signer)

    def issue(
        self,
        participant: str,
        signer: LocalSigner,
        creditor: AccountId,
        asset: str,
        amount_minor: int,
        id_: bytes,
    ) -> bytes:
        envelope = self.build_envelope(self.root(participant), id_)
        return self.sign(Issue(*envelope, creditor, asset, amount_minor), signer)

    def transfer(
        self,
        signer: LocalSigner,
        account: AccountId,
        creditor: AccountId,
        asset: str,
        amount_minor: int,
        id_: bytes,
        may_hold: bool = False,
    ) -> bytes:
        """Return a signed `Transfer`, or with `may_hold` a `Payment` that may be held."""
        fields = *self.build_envelope(account, id_), creditor, asset, amount_minor
        return self.sign(Payment(*fields, 0, ZERO) if may_hold else Transfer(*fields), signer)

    def build_envelope(
        self, account: AccountId, id_: bytes
    ) -> tuple[int, int, AccountId, PaymentId, int, bytes]:
        """Return the fields with which every transaction starts."""
        deadline_ms = (self.now_ms or unix_ms()) + self._valid_for_ms
        return self.chain, self.lane, account, PaymentId(id_), deadline_ms, ZERO


def find_highest_tier_limits(network: LocalNetwork, asset: str) -> tuple[int, int, int]:
    """Return (tier, per-payment limit, 24-hour limit) for the tier with the highest limits, in
    minor units of `asset`.
    """
    rules = json.loads((network.folder / "genesis.json").read_text())["rules"]
    limits_by_tier: dict[int, dict[int, int]] = {}
    for rule in rules:
        if rule["asset"] == asset:
            limits_by_tier.setdefault(int(rule["tier"]), {})[int(rule["rule"])] = int(
                rule["limit_minor"]
            )
    complete_tiers = {
        tier: by_rule for tier, by_rule in limits_by_tier.items() if {1, 4} <= set(by_rule)
    }
    if not complete_tiers:
        raise ScriptError(
            f"no tier of this network has both a per-payment and a 24-hour limit for {asset}"
        )
    tier = max(
        complete_tiers,
        key=lambda candidate: (complete_tiers[candidate][4], complete_tiers[candidate][1]),
    )
    return tier, complete_tiers[tier][1], complete_tiers[tier][4]


def load_root_signer(network: LocalNetwork, participant: str) -> LocalSigner:
    """Load the signer for a participant's root account from its keystore."""
    folder = network.folder / "wallets"
    password = (folder / f"{participant}.password").read_text().strip()
    return LocalSigner.from_keystore(Path(folder / f"{participant}.keystore.json"), password)


def load_root_wallet(network: LocalNetwork, participant: str) -> Wallet:
    """Return an unopened wallet for a participant's root account."""
    signer = load_root_signer(network, participant)
    return Wallet(network.folder, signer, token=network.token(participant))


async def open_funded_accounts(
    network: LocalNetwork, bank: str, node: str, keys: Sequence[bytes], funds_minor: int
) -> list[AccountId]:
    """Open an account of the highest tier for each key, and issue `funds_minor` US cents to it."""
    factory = TransactionFactory.of(network)
    tier, _, _ = find_highest_tier_limits(network, "USD")

    async def settle(participant: str, raw_bodies: Sequence[bytes]) -> list[Outcome]:
        async with NodeClient.for_node(network, node, participant) as client:
            outcomes = await submit_until_final(client, raw_bodies)
        if reason := max(outcome.reason for outcome in outcomes):
            raise ScriptError(f"could not open and fund the accounts of {bank}: reason {reason}")
        return outcomes

    root, issuer = load_root_signer(network, bank), load_root_signer(network, "central-bank")
    openings = [factory.open_account(bank, root, key, tier, token_bytes(32)) for key in keys]
    accounts = [AccountId(outcome.opened) for outcome in await settle(bank, openings)]
    issue = partial(factory.issue, "central-bank", issuer)
    issues = [issue(account, "USD", funds_minor, token_bytes(32)) for account in accounts]
    await settle("central-bank", issues)
    return accounts


def decode_outcomes(reply: Reply) -> dict[bytes, Outcome]:
    """Return the outcomes in all of a reply's bundles, by body id."""
    outcomes_by_id = {}
    for bundle in reply.bundles:
        for item in BUNDLE.decode(bundle).items:
            outcomes_by_id[item.outcome.body_id] = item.outcome
    return outcomes_by_id


async def submit_until_final(
    client: NodeClient, raw_bodies: Sequence[bytes], timeout_ms: int = TIMEOUT_MS_MAX
) -> list[Outcome]:
    """Submit transactions in batches and return their outcomes in order. Raise `ScriptError` if any
    is not accepted or does not become final.
    """
    results: list[Outcome] = []
    for start in range(0, len(raw_bodies), BATCH):
        reply = await client.submit(raw_bodies[start : start + BATCH], FINAL, timeout_ms)
        outcomes_by_id = decode_outcomes(reply)
        if reply.status != 200 or len(outcomes_by_id) != len(reply.rows):
            unfinished_rows = [row for row in reply.rows if row.state != FINAL]
            raise ScriptError(
                f"{len(unfinished_rows)} of {len(reply.rows)} transactions have no outcome (HTTP "
                f"{reply.status}): {unfinished_rows[:2]}"
            )
        results += [outcomes_by_id[row.body_id] for row in reply.rows]
    return results
