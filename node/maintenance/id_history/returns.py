"""Determines how much of a payment the payee's bank has returned, from any of its accounts."""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import OperationalError
from tallystick.contracts.state import PARTICIPANT, participant_key
from tallystick.network.proofs.id_statements import RELAY_TIMEOUT_MS, SignedResponse, hash_legs
from tallystick.network.proofs.payment_events import signed_legs
from tallystick.network.proofs.receipts import INTERIM_STATUSES, OUTCOME, Status
from tallystick.network.proofs.return_statements import (
    RETURN_QUERY,
    RETURN_STATEMENT,
    ReturnQuery,
    ReturnStatement,
    find_agreed_statement,
)
from tallystick.network.proofs.uetr_ids import derive_claim_id, derive_return_ids
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import Instruction, Leg
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.id_history.entries import EntryKind, iter_entries
from tallystick.node.maintenance.id_history.peer_queries import PeerQueries
from tallystick.node.maintenance.id_history.store import IdStore
from tallystick.node.runtime.scheduler import end_step

RETURNS_MESSAGE: Final = "returns"
ACCOUNTS_PER_STEP: Final = 256
"""Number of accounts searched in one turn, a few milliseconds of work."""
SEARCHES_MAX: Final = 1_024
"""Number of searches whose progress is kept, so that a repeated query continues where it ended."""


@dataclass(slots=True)
class _Search:
    """The accounts below `next_serial` that may have used some ids in the blocks up to `height`."""

    height: int
    next_serial: int = 0
    accounts: set[bytes] = field(default_factory=set)


class ReturnLookup:
    """Answers the queries of payees and of other validators. Use it on the event loop thread."""

    def __init__(
        self, ledger: Ledger, reader: LedgerReader, store: IdStore | None, peers: PeerQueries
    ) -> None:
        self._ledger, self._reader, self._store, self._peers = ledger, reader, store, peers
        self._searches = BoundedCache[tuple[int, bytes], _Search](limit=SEARCHES_MAX)
        peers.serve_queries(RETURNS_MESSAGE, self.respond)

    async def collect_statements(self, query: bytes, relays: bool) -> list[SignedResponse]:
        """Return this node's signed statement. If `relays`, add enough other validators'."""
        faults = self._ledger.members.faults
        statements: dict[SignedResponse, ReturnStatement] = {}

        def accept(response: SignedResponse) -> bool:
            statements[response] = RETURN_STATEMENT.decode(response.payload)
            return find_agreed_statement(statements.values(), faults) is not None

        if not accept(self._peers.sign_response(query, await self.respond(query))) and relays:
            await self._peers.collect_responses(
                RETURNS_MESSAGE, query, accept, max(1, faults), RELAY_TIMEOUT_MS / 1_000
            )
        return list(statements)

    async def respond(self, encoded_query: bytes) -> bytes:
        """Return the encoded statement for a query."""
        query = RETURN_QUERY.decode(encoded_query)
        try:
            return RETURN_STATEMENT.encode(await self._build_statement(query))
        except (OperationalError, Refused):
            return RETURN_STATEMENT.encode(ReturnStatement(missing="ids"))

    async def _begin_step(self, height: int) -> None:
        """Wait for the next turn, and check that this node then has every id from `height`."""
        await end_step()
        first = self._ledger.first
        if (self._store.find_span(first - 1).first if self._store else first) > height:
            raise OperationalError("the id history is incomplete")

    async def _build_statement(self, query: ReturnQuery) -> ReturnStatement:
        if self._ledger.height < max(query.min_height, query.height):
            return ReturnStatement(missing="blocks")
        payee = self._ledger.account(query.leg.creditor)
        await self._begin_step(query.height)
        if payee is None or query.leg not in query.legs or not self._has_settled(query):
            return ReturnStatement(missing="payment")
        settled_minor = pending_minor = 0
        for return_id in derive_return_ids(query.id):
            claim_id = derive_claim_id(query.height, query.index, return_id)
            is_attempted = False
            for account in await self._search(payee.participant, return_id, claim_id, query.height):
                await self._begin_step(query.height)
                status, amount = self._read_use(query, account, return_id, query.leg.debtor)
                is_attempted |= status is not None
                if status is None:  # a claim counts until the return has used its id
                    _, amount = self._read_use(query, account, claim_id, account)
                elif status != Status.SETTLED and status not in INTERIM_STATUSES:
                    continue
                if amount is None:
                    return ReturnStatement(missing="amount")
                if status == Status.SETTLED:
                    settled_minor += amount
                else:
                    pending_minor += amount
            if not is_attempted:
                break
        return ReturnStatement(settled_minor, pending_minor)

    def _has_settled(self, query: ReturnQuery) -> bool:
        """Return whether the payment is as described, which entitles its payee to a response."""
        key = query.sender + query.id
        expected = key, query.index, Status.SETTLED
        with suppress(Refused):
            receipt = self._reader.receipt(query.height, query.index)
            outcome, payment = receipt.outcome, decode(receipt.transaction)
            return (
                (outcome.account + outcome.id, outcome.index, outcome.status) == expected
                and signed_legs(payment) == query.legs
                and (query.has_receipt or not isinstance(payment, Instruction))
            )
        if self._store is None or (use := self._store.find_use(key)) is None:
            return False
        return any(
            hash_legs(query.legs) == (entry.terms if entry.kind == EntryKind.USE else use.terms)
            for block in self._store.read_range(query.height, query.height).blocks
            for entry in iter_entries(block.entries)
            if (entry.key, entry.outcome_index, entry.status) == expected
            and (entry.kind == EntryKind.USE or (query.has_receipt and use.height == query.height))
        )

    def _read_use(
        self, query: ReturnQuery, account: bytes, id_: bytes, creditor: bytes
    ) -> tuple[int | None, int | None]:
        """Return an id's status (None if unused) and amount to `creditor` (None if unknown)."""

        def build_leg(amount_minor: int) -> Leg:
            return replace(query.leg, debtor=account, creditor=creditor, amount_minor=amount_minor)

        location = self._reader.locate(account, id_)
        if location is not None:
            receipt = self._reader.receipt(location.height, location.index)
            legs = signed_legs(decode(receipt.transaction))
            amounts = (leg.amount_minor for leg in legs if leg == build_leg(leg.amount_minor))
            return receipt.outcome.status, sum(amounts)
        if self._store is None or (use := self._store.find_use(account + id_)) is None:
            return None, 0
        candidates = query.leg.amount_minor, *query.amounts
        amounts_by_terms = {hash_legs([build_leg(amount)]): amount for amount in candidates}
        return use.status, amounts_by_terms.get(use.terms)

    async def _search(self, bank: int, return_id: bytes, claim_id: bytes, since: int) -> set[bytes]:
        """Return the bank's accounts that may have used one of the two ids."""
        ledger, ids, height = self._ledger, (return_id, claim_id), self._ledger.height
        count = PARTICIPANT.decode(self._reader.record(participant_key(bank)) or b"").next_serial
        search = self._searches.get((bank, claim_id))
        # Start again if that takes fewer steps than reading the blocks since the last query.
        if not search or search.height < max(ledger.first, height - count // ACCOUNTS_PER_STEP):
            search = self._searches.put((bank, claim_id), _Search(height))
        while search.next_serial < count or search.height < height:
            await self._begin_step(since)
            if serials := range(search.next_serial, count)[:ACCOUNTS_PER_STEP]:
                search.accounts |= self._search_accounts(ParticipantId(bank), serials, ids)
                search.next_serial = serials.stop
            elif search.height < height:
                if (block := ledger.block(search.height + 1)) is None:
                    raise OperationalError("a block was pruned during the search")
                rows = (row for row in block.outcomes if return_id in row or claim_id in row)
                search.accounts.update(OUTCOME.decode_trusted(row).account for row in rows)
                search.height += 1
        records = ((account, ledger.account(account)) for account in search.accounts)
        return {account for account, record in records if record and record.participant == bank}

    def _search_accounts(
        self, bank: ParticipantId, serials: range, ids: tuple[bytes, ...]
    ) -> set[bytes]:
        rows = self._ledger.rows
        accounts = (account_id(self._ledger.chain, bank, serial) for serial in serials)
        keys = {schema.TAKEN + account + id_: account for account in accounts for id_ in ids}
        # The pruner stores an id before it deletes the row, so this order cannot miss one.
        used = [key for key in keys.keys() - rows.find_missing_keys(keys.keys()) if rows.get(key)]
        if self._store is not None:
            used += [schema.TAKEN + key for key in self._store.find_uses(key[1:] for key in keys)]
        return {keys[key] for key in used}
