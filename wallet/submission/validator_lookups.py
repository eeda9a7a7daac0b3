"""Single rounds of asking f+1 validators about used ids. `used_ids` draws the conclusions."""

import asyncio
import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

import msgspec

from tallystick.network.proofs.id_statements import (
    NONCE_BYTES,
    RELAY_TIMEOUT_MS,
    SIGNED_RESPONSE,
    IdFinding,
    IdQuery,
    IdTally,
    SignedResponse,
)
from tallystick.network.proofs.return_statements import (
    RETURN_QUERY,
    RETURN_STATEMENT,
    ReturnQuery,
    ReturnStatement,
    find_agreed_statement,
)
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.wallet.core.outcomes import ReceiptOutcome
from tallystick.wallet.errors import (
    Archived,
    Denied,
    NotFound,
    Untrusted,
    WalletError,
)
from tallystick.wallet.submission.used_ids_bulk import UsedIdsResponse
from tallystick.wallet.transport.endpoints import READ, Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import HexText, read_json
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

HEDGE_AFTER_S: Final = 0.3
"""Seconds to wait for a node before also querying the next one."""


class ValidatorLookup:
    """One round of asking the validators whether a payment id was used. It queries f+1 nodes
    concurrently, and tries another node for each one that cannot answer.
    """

    def __init__(
        self, endpoints: Endpoints, checker: Checker, account: AccountId, id_: PaymentId
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._account = account
        self._id = id_
        self._quorum = ResponseQuorum(checker, endpoints)
        self._unused_keys: set[bytes] = set()
        """TLS keys of the nodes that have the full history and report no outcome."""
        self._denied_keys: set[bytes] = set()
        self._pruned_use_keys: set[bytes] = set()
        self._responded_keys: set[bytes] = set()
        self.pruned = False
        self.has_response = False
        self.used_message = ""
        """A node's report that the id was used in a pruned block."""
        self.last_failure = ""
        """Why the last failed request failed."""

    @property
    def has_unused_quorum(self) -> bool:
        """Whether f+1 validators report that the id never had an outcome."""
        return self._quorum.is_reached(self._unused_keys)

    @property
    def unused_count(self) -> int:
        """The number of listed validators that count towards `has_unused_quorum`."""
        return self._quorum.count_validators(self._unused_keys)

    @property
    def is_denied(self) -> bool:
        """Whether f+1 validators deny this token access."""
        return self._quorum.is_reached(self._denied_keys)

    @property
    def has_pruned_use_quorum(self) -> bool:
        """Whether f+1 validators report that the payment id was used in a block that they have
        since pruned.
        """
        return self._quorum.is_reached(self._pruned_use_keys)

    @property
    def has_quorum(self) -> bool:
        """Whether f+1 validators have responded."""
        return self._quorum.is_reached(self._responded_keys)

    @property
    def is_done(self) -> bool:
        """Whether no further node needs to be asked."""
        return self.has_unused_quorum

    async def run(self) -> ReceiptOutcome | None:
        """Return the first proven outcome, or None once f+1 validators report none or all nodes
        have been queried.
        """
        untried_nodes = self._endpoints.ordered()
        concurrency = self._quorum.needed
        pending: set[asyncio.Task[ReceiptOutcome | None]] = set()
        try:
            while not self.is_done and (pending or untried_nodes):
                unused_count = self.unused_count
                while untried_nodes and (not pending or len(pending) + unused_count < concurrency):
                    endpoint = untried_nodes.pop(0)
                    pending.add(asyncio.create_task(self._query_node(endpoint)))
                done, pending = await asyncio.wait(
                    pending,
                    timeout=HEDGE_AFTER_S if untried_nodes else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                if not done:
                    concurrency += 1  # the nodes are slow, so ask one more
                outcomes = [task.result() for task in done]
                for outcome in outcomes:
                    if outcome is not None:
                        return outcome
            return None
        finally:
            for task in pending:
                task.cancel()

    async def _query_node(self, endpoint: Endpoint) -> ReceiptOutcome | None:
        """Return the verified outcome from one node. If it has none, record its response and return
        None.
        """
        started_s = self._endpoints.asked(endpoint, READ)
        try:
            if self._endpoints.balanced and endpoint.keys & self._responded_keys:
                # This may reach a different node.
                async with self._endpoints.open_fresh_connection(endpoint) as pinned_endpoint:
                    response = await self._send_request(pinned_endpoint)
            else:
                response = await self._send_request(endpoint)
            outcome = await self._checker.run(self._handle_response, response)
        except Silent as no_response:
            self._endpoints.silent(endpoint, no_response)
            self.last_failure = str(no_response)
            return None
        except WalletError as error:
            self._endpoints.failed(endpoint, error.message)
            self.last_failure = error.message
            return None
        self.has_response = True
        self._responded_keys.add(response.key)
        self._endpoints.well(endpoint)
        self._endpoints.took(endpoint, READ, started_s)
        return outcome

    async def _send_request(self, endpoint: Endpoint) -> HttpAnswer:
        path = f"/v1/receipts/{self._account.hex()}/{self._id.hex()}"
        return await self._endpoints.call(endpoint, "GET", path)

    def _handle_response(self, response: HttpAnswer) -> ReceiptOutcome | None:
        """Return the verified outcome in a response, or record why the node has none."""
        try:
            document = read_json(response, dict[str, Any])
        except NotFound:
            self._unused_keys.add(response.key)
            return None
        except Denied:
            self._denied_keys.add(response.key)
            return None
        except Archived as error:
            self.pruned = True
            if _has_block_height(response):
                self._pruned_use_keys.add(response.key)
                self.used_message = (
                    f"{response.node} reports that this id was used: {error.message}"
                )
            return None
        return self._checker.receipt_of_id(response.node, document, self._account, self._id, None)


def needs_relay(endpoints: Endpoints, checker: Checker) -> bool:
    """Return whether `network.json` lists fewer than f+1 validators."""
    return ResponseQuorum(checker, endpoints).needed <= checker.members.faults


class _SignedLookup(ValidatorLookup):
    """A round in which validators sign their responses, so that one can relay the others'."""

    async def run(self) -> None:
        """Ask the validators, and ask again if a response reveals that more of them must agree."""
        await self._checker.epochs.refresh_validator_set()
        faults = -1
        while faults < self._checker.members.faults:
            faults = self._checker.members.faults
            self._quorum = ResponseQuorum(self._checker, self._endpoints)
            self._unused_keys.clear()
            await super().run()

    @property
    def _asks_for_relay(self) -> bool:
        """Unless 2f+1 validators are listed, f faulty ones can leave too few."""
        listed_count = self._quorum.count_validators(self._endpoints.primary_pins)
        return listed_count <= 2 * self._checker.members.faults

    async def _post_query(self, endpoint: Endpoint, path: str, body: bytes) -> HttpAnswer:
        limit_s = self._endpoints.patience.answer_s
        if self._asks_for_relay:
            path += "&relay=yes" if "?" in path else "?relay=yes"
            limit_s += RELAY_TIMEOUT_MS / 1_000
        return await self._endpoints.call(endpoint, "POST", path, body=body, timeout_s=limit_s)

    def _count_statements(
        self,
        response: HttpAnswer,
        statements: Sequence[str],
        query: bytes,
        count: Callable[[SignedResponse, MemberSet], None],
    ) -> None:
        try:
            for encoded in statements:
                signed = SIGNED_RESPONSE.decode(bytes.fromhex(encoded))
                if self._checker.verify_signed_response(signed, query):
                    count(signed, self._checker.members)
        except (Refused, ValueError) as error:
            message = f"{response.node} returned an invalid statement about ids: {error}"
            raise Untrusted(message) from None


class BulkLookup(_SignedLookup):
    """One round of asking the validators which of several ids were used.

    Their signed statements are in `tally`. A node that cannot sign returns none, so
    `has_unused_quorum` also counts the responses of the listed validators with the full history.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        checker: Checker,
        account: AccountId,
        ids: Sequence[bytes],
        now_ms: int,
    ) -> None:
        super().__init__(endpoints, checker, account, PaymentId(ids[0]))
        self._body = msgspec.json.encode({"ids": [payment_id.hex() for payment_id in ids]})
        query = IdQuery(account, tuple(ids), os.urandom(NONCE_BYTES))
        # The ledger itself rejects a duplicate of any later use.
        self.tally = IdTally(query, now_ms - checker.genesis.parameters.max_validity_ms)
        self.used_ids: set[str] = set()
        """The ids that any node reports as used, in hex."""
        self._remembered_ids: set[str] = set()
        """Those that a node with an id history reports, with or without a signature."""
        self.accepts_pruned = False

    @property
    def _needs_relay(self) -> bool:
        return self._quorum.needed <= self._checker.members.faults

    @property
    def lacks_relay(self) -> bool:
        """Whether fewer than f+1 validators are listed, and they relayed too few statements."""
        return self._needs_relay and not self.tally.is_complete

    @property
    def is_complete(self) -> bool:
        """Whether the ids that are not in `used_ids` were never used."""
        return self.tally.is_complete or (self.has_unused_quorum and not self.pruned)

    @property
    def is_done(self) -> bool:
        is_clear = not (self.pruned or self.used_ids)
        if self.has_unused_quorum and (is_clear or not self.tally.statements):
            return True
        # One node could sign with retired keys. Another's response reveals the current epoch.
        return self.tally.is_decided and (self._asks_for_relay or self.has_quorum)

    def build_finding(self, payment_id: bytes) -> IdFinding:
        """Return what the validators say about one of the ids."""
        if payment_id.hex() in self.used_ids:
            finding = self.tally.build_finding(payment_id)
            lacks_relay = self._needs_relay and not finding.is_unused
            is_unsigned = not finding.claims and payment_id.hex() in self._remembered_ids
            return replace(finding, has_unsigned_claim=is_unsigned, lacks_relay=lacks_relay)
        return IdFinding(is_unused=self.is_complete, lacks_relay=self.lacks_relay)

    async def _send_request(self, endpoint: Endpoint) -> HttpAnswer:
        path = f"/v1/accounts/{self._account.hex()}/ids?nonce={self.tally.query.nonce.hex()}"
        return await self._post_query(endpoint, path, self._body)

    def _handle_response(self, http_response: HttpAnswer) -> None:
        if 400 <= http_response.status < 500 and http_response.status != 429:
            return  # for example, the token may not use the route
        response = read_json(http_response, UsedIdsResponse)
        try:
            self._count_statements(
                http_response,
                response.statements,
                self.tally.encoded_query,
                self.tally.add_response,
            )
        finally:
            self.used_ids.update(payment_id.hex() for payment_id in self.tally.claimed_ids)
        self.used_ids.update(response.used)
        if response.from_height:
            self._remembered_ids.update(response.used)
        if response.complete or self.accepts_pruned:
            self._unused_keys.add(http_response.key)
            self.pruned |= not response.complete


class _ReturnsResponse(msgspec.Struct, frozen=True):
    statements: tuple[HexText, ...]


class ReturnsLookup(_SignedLookup):
    """One round of asking the validators how much of a payment the payee's bank has returned."""

    def __init__(self, endpoints: Endpoints, checker: Checker, query: ReturnQuery) -> None:
        super().__init__(endpoints, checker, AccountId(query.leg.creditor), PaymentId(query.id))
        self._query = RETURN_QUERY.encode(query)
        self._statements: dict[int, dict[int, ReturnStatement]] = {}

    @property
    def statements(self) -> list[ReturnStatement]:
        """One statement from each validator that has signed in the current epoch."""
        return list(self._statements.get(self._checker.members.epoch, {}).values())

    @property
    def agreed(self) -> ReturnStatement | None:
        # One node could sign with retired keys. Another's response reveals the current epoch.
        if not (self._asks_for_relay or self.has_quorum):
            return None
        return find_agreed_statement(self.statements, self._checker.members.faults)

    @property
    def is_done(self) -> bool:
        return self.agreed is not None

    async def _send_request(self, endpoint: Endpoint) -> HttpAnswer:
        body = msgspec.json.encode({"query": self._query.hex()})
        return await self._post_query(endpoint, f"/v1/accounts/{self._account.hex()}/returns", body)

    def _handle_response(self, response: HttpAnswer) -> None:
        statements = read_json(response, _ReturnsResponse).statements
        self._count_statements(response, statements, self._query, self._add_statement)

    def _add_statement(self, signed: SignedResponse, members: MemberSet) -> None:
        statement = RETURN_STATEMENT.decode(signed.payload)
        self._statements.setdefault(members.epoch, {})[signed.signature.signer] = statement


class _PrunedProblem(msgspec.Struct, frozen=True):
    height: int | None = None
    """The height of the transaction's block, if the node still knows it."""


def _has_block_height(response: HttpAnswer) -> bool:
    """Return whether a node's error response about pruned blocks gives the height at which the
    payment id was used.
    """
    try:
        return msgspec.json.decode(response.body, type=_PrunedProblem).height is not None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return False
