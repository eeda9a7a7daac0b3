"""Reads outcomes by id, proven balances, and what nodes say about themselves. One node with valid evidence is enough.

Decided here: what counts when nodes disagree. Evidence beats "not found", since a node may lag but cannot forge. A node that is
behind what this wallet has seen is passed over while another one is not.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, TypeVar

from tallystick.network.proofs.hex_repr import readable
from tallystick.network.proofs.state_records import ProvenRecord, key_of
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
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
    "Check the account and the id. Until its deadline a payment may still be ordered: ask again, or pay again under the"
    " same id only."
)

CONFIRMED = "confirmed"
"""A read for which the node first asks a quorum. Nodes are compared by how long they take for the same kind of work."""

CONFIRM_S = 7.0
"""How long to wait for such a read. The node itself gives up on the quorum after 5 s."""


class Holdings(dict[str, T]):
    """Amounts by asset code. Indexing returns zero for a known asset that the account never held."""

    def __init__(self, held: Mapping[str, T], zeros: Mapping[str, T] | None = None) -> None:
        super().__init__(held)
        self._zeros = dict(zeros or {})

    def __missing__(self, asset: str) -> T:
        return self._zeros[asset]


@dataclass(frozen=True, slots=True)
class Balance:
    """An account as of one certified block; proven, but only as new as `time_ms`."""

    account: AccountId
    height: int
    time_ms: int
    amounts: Mapping[str, Decimal]
    """By asset code. `amounts["USD"]` is zero if the account never held that asset."""
    minor: Mapping[str, int]
    participant: int
    serial: int
    tier: int
    threshold: int
    keys: tuple[bytes, ...]
    headroom_minor: Mapping[str, int] = field(default_factory=dict)
    """By asset: how much more the rolling limit lets out. A node's word, not proven."""

    __repr__ = readable

    def __str__(self) -> str:
        held = ", ".join(f"{amount} {asset}" for asset, amount in self.amounts.items())
        return f"account {self.account.hex()} holds {held or 'nothing'}, as of block {self.height}"


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """What one node says about itself, or the error that came instead."""

    name: str
    url: str
    status: StatusAnswer | None
    error: WalletError | None
    lag_ms: int | None
    """This machine's time minus that of the node's last block."""


class Reader:
    """Asks one node after another until one gives valid evidence. One per wallet."""

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        terms: Terms,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._terms = terms
        self._now_ms = now_ms

    @property
    def members(self) -> MemberSet:
        """The members of the latest epoch that any answer has shown."""
        return self._checker.members

    async def resolve(self, account: AccountId, id_: PaymentId, digest: bytes | None) -> Outcome:
        """The verified outcome under (account, id), or `Pending`. `NotFound` if no node knows the transaction, `Archived` if it may be in
        a block that the nodes have pruned."""
        path = f"{account.hex()}/{id_.hex()}"
        query = "" if digest is None else f"?digest={digest.hex()}"
        waits: list[Interim] = []

        def receipt(endpoint: Endpoint, answer: HttpAnswer) -> Outcome:
            document = read_json(answer, dict[str, Any])
            found = self._checker.receipt_of_id(endpoint.name, document, account, id_, digest)
            if isinstance(found, Interim):
                waits.append(found)
                raise NotFound(found.sentence)  # another node may have the final outcome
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
        """The verified outcome of just these signed bytes, also where another transaction has their id. `NotFound` if no node shows it."""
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
        """The proven balances of an account. `confirmed`: the node first asks a quorum whether it is up to date.

        `terms`: the network's terms including the assets that were added since genesis.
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
            )

        if not confirmed:
            return await self._newest(f"/v1/accounts/{account.hex()}", read, lambda it: it.height)
        return await self.first(f"/v1/accounts/{account.hex()}?read=quorum", read, CONFIRM_S)

    async def record(self, name: str) -> ProvenRecord:
        """One proven record of the state, or the proof that there is none; `name` as `records.key_of` takes it."""
        key = key_of(name)

        def read(endpoint: Endpoint, answer: HttpAnswer) -> ProvenRecord:
            if answer.status != 200:
                raise problem_of(answer)
            return self._checker.record(endpoint.name, answer.body, key)

        return await self._newest(
            f"/v1/records?name={name}", read, lambda it: it.block.header.height
        )

    async def _newest(
        self, path: str, read: Callable[[Endpoint, HttpAnswer], T], height_of: Callable[[T], int]
    ) -> T:
        """Return the first answer that is as new as all that this wallet has seen; if no node gives one, the newest of the others."""
        seen, older = self._checker.height, list[T]()

        def new_enough(endpoint: Endpoint, answer: HttpAnswer) -> T:
            found = read(endpoint, answer)
            if height_of(found) < seen:
                older.append(found)
                raise NotFound(f"{endpoint.name} is not at block {seen} yet")
            return found

        try:
            return await self.first(path, new_enough)
        except WalletError:
            if not older:
                raise
        return max(older, key=height_of)

    async def greet(self) -> None:
        """Ask nodes until one answers for this network. `Unreachable`, `Denied` or `WrongNetwork`."""
        ours = self._terms.genesis_hash.hex()

        def read(endpoint: Endpoint, answer: HttpAnswer) -> None:
            theirs = read_json(answer, StatusAnswer).genesis_hash
            if theirs != ours:
                raise WrongNetwork(
                    f"{endpoint.name} belongs to the network of genesis {theirs[:16]}…, not {ours[:16]}…"
                )

        await self.first("/v1/status", read)

    async def height(self, timeout_s: float) -> int:
        """A height that f+1 nodes have reached, so an honest one has; 0 if they do not answer in time."""
        needed = self._checker.members.faults + 1
        reached: dict[bytes, int] = {}  # by key: two ways through a balancer may lead to one node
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
        """Query nodes until `needed` have responded. The next node replaces a failed or slow one."""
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
        """The key of the node that answered, and its height; None if it did not."""
        async with self._endpoints.anew(endpoint) as way:
            status = (await self._status(way)).status
            key = next(iter(way.keys), endpoint.entry.pin)
        return key, None if status is None else status.height

    async def status(self) -> list[NodeStatus]:
        """What each node says about itself, in the order of the network file, observers last. All are asked at the same time."""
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
        """The first answer to a GET that `read` accepts. If there is none: raises the error that nodes gave, else `Unreachable`."""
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
                self._endpoints.well(endpoint)  # an honest "no", as far as one node can tell
                # A node that does not know it cannot rule out that it was ordered.
                problem = problem if isinstance(problem, Archived) else error
            except WalletError as error:
                self._endpoints.failed(endpoint, error.message)
                problem = problem or error
            else:
                self._endpoints.well(endpoint)
                self._endpoints.took(endpoint, work, began_s)
                return found
        raise problem or Unreachable(f"No node answered: {silence}")
