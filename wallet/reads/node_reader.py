"""Reads outcomes, proven balances and status from nodes. One response with a valid proof is
sufficient.

When nodes disagree, a proof takes precedence over "not found", because a node can lag but cannot
forge a proof. A response that is older than a block the wallet has already seen is used only if no
node has a newer one.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, TypeAlias, TypeVar

from tallystick.common.clock import unix_ms
from tallystick.network.proofs.hex_repr import readable
from tallystick.network.proofs.state_records import ProvenRecord, key_of
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.outcomes import Interim, Outcome, Pending, ReceiptOutcome, Reference
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import (
    Archived,
    Denied,
    NotFound,
    Unreachable,
    WalletError,
    WrongNetwork,
)
from tallystick.wallet.transport.endpoints import READ, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import (
    AccountAnswer,
    StatusAnswer,
    TransactionAnswer,
    problem_of,
    read_json,
)
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")

MAY_COME = (
    "Check the account and the id. A payment can still be ordered until its deadline: check "
    "again later, and retry only with the same id."
)

CONFIRMED = "confirmed"
"""Request type for reads that the node first confirms with a quorum. Node latency is tracked
separately for each request type.
"""

CONFIRM_S = 7.0
"""Timeout in seconds for a confirmed read. The node itself stops waiting for the quorum after 5
s.
"""


class Holdings(dict[str, T]):
    """Amounts by asset code. Indexing returns zero for a known asset that the account never
    held.
    """

    def __init__(self, held: Mapping[str, T], zeros: Mapping[str, T] | None = None) -> None:
        super().__init__(held)
        self._zeros = dict(zeros or {})

    def __missing__(self, asset: str) -> T:
        return self._zeros[asset]


@dataclass(frozen=True, slots=True)
class Balance:
    """An account's proven balances and keys as of one certified block. The balances and keys do not
    reflect anything that happened after `time_ms`.

    Attributes:
        account: The account id.
        height: The height of the block that proves the balances.
        time_ms: That block's timestamp, in milliseconds since the Unix epoch.
        minor: The balances in minor units, by asset code.
        participant: The id of the account's bank.
        tier: The customer's due diligence tier.
        threshold: The number of `keys` that must sign a transaction.
        keys: The account's public keys.
    """

    account: AccountId
    height: int
    time_ms: int
    amounts: Mapping[str, Decimal]
    """The balances by asset code. `amounts["USD"]` is zero if the account never held that asset."""
    minor: Mapping[str, int]
    participant: int
    serial: int
    tier: int
    threshold: int
    keys: tuple[bytes, ...]
    headroom_minor: Mapping[str, int] = field(default_factory=dict)
    """How much more the rolling limit allows the account to send, by asset. The node reports this
    without proof.
    """
    pending: int = 0
    """The number of the account's payments that are held, authorized or awaiting a counterparty."""
    reserved: Mapping[str, Decimal] = field(default_factory=dict)
    """The funds that those payments reserve, by asset. They are not part of `amounts`.

    A node reports this without proof, and possibly as of a slightly later block. It omits payments
    that were held before protocol level 4.
    """

    __repr__ = readable

    @property
    def available(self) -> Mapping[str, Decimal]:
        """The funds that the account can spend now, by asset. Another name for `amounts`."""
        return self.amounts

    def __str__(self) -> str:
        held = ", ".join(f"{amount} {asset}" for asset, amount in self.amounts.items())
        if reserved := ", ".join(f"{amount} {asset}" for asset, amount in self.reserved.items()):
            held = f"{held or 'nothing'} (and {reserved} reserved)"
        return f"account {self.account.hex()} holds {held or 'nothing'}, as of block {self.height}"


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The status that one node reports, or the error from querying it."""

    name: str
    url: str
    status: StatusAnswer | None
    error: WalletError | None
    lag_ms: int | None
    """The local time minus the timestamp of the node's latest block."""


ReceiptArchive: TypeAlias = Callable[[AccountId, PaymentId, int], Awaitable[ReceiptOutcome | None]]
"""Returns the verified outcome under an account's id as of at least a height, or None if the id is
unused. The books service provides it for the blocks that the nodes have pruned.
"""


class Reader:
    """Queries nodes in turn until one returns a valid response. Each wallet has one."""

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        terms: Terms,
        now_ms: Callable[[], int] = unix_ms,
        archive: ReceiptArchive | None = None,
    ) -> None:
        self._archive = archive
        self._endpoints = endpoints
        self._checker = checker
        self._terms = terms
        self._now_ms = now_ms

    @property
    def members(self) -> MemberSet:
        """The validator set of the latest epoch seen in any verified response."""
        return self._checker.members

    async def resolve(self, account: AccountId, id_: PaymentId, digest: bytes | None) -> Outcome:
        """Return the verified outcome for (account, id), or `Pending` if it has no receipt yet.

        If the nodes have pruned the transaction's block, its receipt comes from the archive.

        Raises:
            NotFound: No server knows the transaction.
            Archived: It may be in a pruned block, and the archive cannot tell.
        """
        try:
            outcome = await self._resolve_at_nodes(account, id_, digest)
        except (Archived, Denied) as error:
            # Without the block, a node cannot know that the caller was a party, and so refuses.
            if isinstance(error, Denied) and error.reason is not RejectReason.FOREIGN_ACCOUNT:
                raise
            try:
                archived = await self.archived_outcome(account, id_, digest)
            except NotFound:
                if isinstance(error, Archived):
                    raise
                archived = None
            if archived is None:
                raise error from None
            return archived
        if isinstance(outcome, Pending) and outcome.state == "waiting":
            with suppress(NotFound):
                if (archived := await self.archived_outcome(account, id_, digest)) is not None:
                    return archived
        return outcome

    async def archived_outcome(
        self, account: AccountId, id_: PaymentId, digest: bytes | None
    ) -> ReceiptOutcome | None:
        """Return a transaction's verified outcome from the archive, or None if it cannot tell.

        Raises:
            NotFound: The archive has caught up with the nodes, and the id is unused.
        """
        if self._archive is None:
            return None
        reached = await self.height(self._endpoints.patience.answer_s)
        try:
            outcome = await self._archive(account, id_, max(reached, self._checker.height))
        except WalletError:
            return None
        if outcome is None and reached:
            raise NotFound("No transaction with this id has been ordered.", hint=MAY_COME)
        return (
            outcome if outcome is not None and digest in (None, outcome.reference.digest) else None
        )

    async def _resolve_at_nodes(
        self, account: AccountId, id_: PaymentId, digest: bytes | None
    ) -> Outcome:
        path = f"{account.hex()}/{id_.hex()}"
        query = "" if digest is None else f"?digest={digest.hex()}"
        waits: list[Interim] = []

        def receipt(endpoint: Endpoint, answer: HttpAnswer) -> Outcome:
            document = read_json(answer, dict[str, Any])
            found = self._checker.receipt_of_id(endpoint.name, document, account, id_, digest)
            if isinstance(found, Interim):
                waits.append(found)
                raise NotFound(found.sentence)  # Another node may have the final outcome.
            return found

        def pending(endpoint: Endpoint, answer: HttpAnswer) -> Outcome:
            state = read_json(answer, TransactionAnswer)
            known = TxDigest(bytes.fromhex(state.digest or "") or (digest or b""))
            body = BodyId(bytes.fromhex(state.body_id or ""))
            return Pending(Reference(account, id_, known, body), state.state)

        try:
            return await self.first(f"/v1/receipts/{path}{query}", receipt)
        except WalletError as error:
            if waits:
                return waits[-1]
            if not isinstance(error, NotFound | Archived):
                raise
            unknown = error
        try:
            return await self.first(f"/v1/transactions/{path}", pending)
        except NotFound:
            if isinstance(unknown, Archived):
                raise unknown from None
            raise NotFound(unknown.message, hint=MAY_COME) from None

    async def outcome_of_bytes(self, reference: Reference) -> ReceiptOutcome:
        """Return the verified outcome of one specific signed transaction, identified by the hash of
        its bytes. Raise `NotFound` if no node has it.

        Unlike a lookup by id, this also finds a transaction that was rejected because another one
        had used its id.
        """
        account, id_ = reference.account, reference.id
        path = f"/v1/receipts/{account.hex()}/{id_.hex()}?body_id={reference.body_id.hex()}"

        def receipt(endpoint: Endpoint, answer: HttpAnswer) -> ReceiptOutcome:
            document = read_json(answer, dict[str, Any])
            return self._checker.receipt_of_id(
                endpoint.name, document, account, id_, reference.digest
            )

        return await self.first(path, receipt)

    async def balance(
        self, account: AccountId, confirmed: bool = False, terms: Terms | None = None
    ) -> Balance:
        """Return an account's proven balances.

        With `confirmed`, the node first checks with a quorum that it is up to date. `terms`
        overrides the network's terms, to include assets added since genesis.
        """
        terms = terms or self._terms

        def read(endpoint: Endpoint, answer: HttpAnswer) -> Balance:
            said = read_json(answer, AccountAnswer)
            checked = self._checker.account(endpoint.name, said, account)
            record, header = checked.record, checked.header
            minor = dict(record.balances)
            texts = {code: self._terms.text(value, code) for code, value in minor.items()}
            return Balance(
                account=account,
                height=header.height,
                time_ms=header.time_ms,
                amounts=Holdings(
                    {code: Decimal(text) for code, text in texts.items()},
                    {code: Decimal(terms.text(0, code)) for code in terms.exponents},
                ),
                minor=Holdings(minor, dict.fromkeys(terms.exponents, 0)),
                participant=record.participant,
                serial=record.serial,
                tier=record.tier,
                threshold=record.threshold,
                keys=record.keys,
                headroom_minor={each.asset: each.headroom_minor for each in said.headroom},
                pending=record.began - record.ended,
            )

        if not confirmed:
            return await self.newest(f"/v1/accounts/{account.hex()}", read, lambda it: it.height)
        return await self.first(f"/v1/accounts/{account.hex()}?read=quorum", read, CONFIRM_S)

    async def record(self, name: str) -> ProvenRecord:
        """Return a proven state record, or the proof that it does not exist. `name` is parsed by
        `key_of`.
        """
        key = key_of(name)

        def read(endpoint: Endpoint, answer: HttpAnswer) -> ProvenRecord:
            if answer.status != 200:
                raise problem_of(answer)
            return self._checker.record(endpoint.name, answer.body, key)

        return await self.newest(
            f"/v1/records?name={name}", read, lambda it: it.block.header.height
        )

    async def newest(
        self, path: str, read: Callable[[Endpoint, HttpAnswer], T], height_of: Callable[[T], int]
    ) -> T:
        """Return the first response that is at least as recent as every block the wallet has seen,
        or else the most recent one.
        """
        seen, older = self._checker.height, list[T]()

        def new_enough(endpoint: Endpoint, answer: HttpAnswer) -> T:
            found = read(endpoint, answer)
            if height_of(found) < seen:
                older.append(found)
                raise NotFound(f"{endpoint.name} has not reached block {seen} yet")
            return found

        try:
            return await self.first(path, new_enough)
        except WalletError:
            if not older:
                raise
        return max(older, key=height_of)

    async def greet(self) -> None:
        """Query nodes until one confirms the expected genesis hash. Raise `Unreachable`, `Denied`
        or `WrongNetwork` otherwise.
        """
        ours = self._terms.genesis_hash.hex()

        def read(endpoint: Endpoint, answer: HttpAnswer) -> None:
            theirs = read_json(answer, StatusAnswer).genesis_hash
            if theirs != ours:
                raise WrongNetwork(
                    f"{endpoint.name} belongs to another network: its genesis hash is "
                    f"{theirs[:16]}…, expected {ours[:16]}…"
                )

        await self.first("/v1/status", read)

    async def height(self, timeout_s: float) -> int:
        """Return a block height that at least one honest node has reached: the lowest height
        reported by f+1 nodes. Return 0 on timeout.
        """
        needed = self._checker.members.faults + 1
        # Keyed by TLS key, because two load balancer connections may reach the same node.
        reached: dict[bytes, int] = {}
        try:
            async with asyncio.timeout(timeout_s):
                await self._add_heights(reached, needed, timeout_s)
                while len(reached) < needed and self._endpoints.balanced:
                    await asyncio.sleep(self._endpoints.patience.pause_s)
                    await self._add_heights(reached, needed, timeout_s)
        except TimeoutError:
            return 0
        known = frozenset[bytes]().union(*(each.entry.pins for each in self._endpoints.all))
        return min(reached.values(), default=0) if len(reached) >= min(needed, len(known)) else 0

    async def _add_heights(self, reached: dict[bytes, int], needed: int, timeout_s: float) -> None:
        """Ask nodes for their block heights until enough have responded. If a node fails or is
        slow, ask the next one.

        The heights are added to `reached`, by TLS key, until it has `needed` entries.
        """
        left, at_once = self._endpoints.ordered(), needed
        running: set[asyncio.Task[tuple[bytes, int | None]]] = set()
        try:
            while len(reached) < needed and (running or left):
                while left and len(running) + len(reached) < at_once:
                    running.add(asyncio.create_task(self._height(left.pop(0))))
                done, running = await asyncio.wait(
                    running, timeout=timeout_s / 2, return_when=asyncio.FIRST_COMPLETED
                )
                at_once += 0 if done else len(running)
                heights = (task.result() for task in done)
                reached.update((key, height) for key, height in heights if height is not None)
        finally:
            for task in running:
                task.cancel()

    async def _height(self, endpoint: Endpoint) -> tuple[bytes, int | None]:
        """Return the responding node's TLS key hash and its height. The height is None if it did
        not respond.
        """
        async with self._endpoints.fresh_connection(endpoint) as way:
            status = (await self._status(way)).status
            key = next(iter(way.keys), endpoint.entry.pin)
        return key, None if status is None else status.height

    async def status(self) -> list[NodeStatus]:
        """Query all nodes concurrently and return their statuses in network file order, with
        observers last.
        """
        nodes = (*self._endpoints.nodes, *self._endpoints.watched)
        async with asyncio.TaskGroup() as group:
            asked = [group.create_task(self._status(each)) for each in nodes]
        return [task.result() for task in asked]

    async def _status(self, endpoint: Endpoint) -> NodeStatus:
        name, url = endpoint.name, endpoint.entry.url
        try:
            answer = await self._endpoints.call(endpoint, "GET", "/v1/status")
            status = read_json(answer, StatusAnswer)
        except Silent as silent:
            return NodeStatus(name, url, None, Unreachable(str(silent)), None)
        except WalletError as error:
            return NodeStatus(name, url, None, error, None)
        return NodeStatus(name, url, status, None, self._now_ms() - status.block_time_ms)

    async def first(
        self, path: str, read: Callable[[Endpoint, HttpAnswer], T], timeout_s: float | None = None
    ) -> T:
        """Send a GET request to each node in turn, and return the first response that the given
        callback parses and verifies successfully.

        If none is accepted, raise an error that a node returned, or else `Unreachable`.
        """
        problem: WalletError | None = None
        silence = ""
        work = READ if timeout_s is None else CONFIRMED
        for endpoint in self._endpoints.ordered(work):
            began_s = self._endpoints.asked(endpoint, work)
            try:
                answer = await self._endpoints.call(endpoint, "GET", path, timeout_s=timeout_s)
                found = read(endpoint, answer)
            except Silent as silent:
                self._endpoints.silent(endpoint, silent)
                silence = str(silent)
            except (NotFound, Denied, Archived) as error:
                # A negative response does not make the node unhealthy.
                self._endpoints.well(endpoint)
                # `Archived` takes precedence: a node that does not know the transaction cannot rule
                # out that it was ordered.
                problem = problem if isinstance(problem, Archived) else error
            except WalletError as error:
                self._endpoints.failed(endpoint, error.message)
                problem = problem or error
            else:
                self._endpoints.well(endpoint)
                self._endpoints.took(endpoint, work, began_s)
                return found
        raise problem or Unreachable(f"No node responded: {silence}")
