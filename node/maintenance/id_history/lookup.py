"""Answers which ids an account has used, from the ledger and from the id history."""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Final

import structlog

from tallystick.common.errors import OperationalError
from tallystick.common.time_units import DAY_MS
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.state import decode_record
from tallystick.network.proofs.id_statements import (
    ID_QUERY,
    ID_STATEMENT,
    RELAY_TIMEOUT_MS,
    RETENTION_DAYS,
    IdQuery,
    IdStatement,
    IdTally,
    IdUse,
    SignedResponse,
)
from tallystick.network.proofs.pending_records import PENDING_RECORD, pending_key
from tallystick.network.wire.errors import Refused
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.id_history.peer_queries import PeerQueries
from tallystick.node.maintenance.id_history.store import IdStore, Span
from tallystick.node.runtime.scheduler import end_step

LOOKUP_MESSAGE: Final = "used-ids"
IDS_PER_STEP: Final = 64
"""Number of ids looked up in one turn, about a millisecond of work."""

_log = structlog.get_logger("ids")


class IdLookup:
    """Looks up ids for clients and for other validators. Use it on the event loop thread."""

    def __init__(self, ledger: Ledger, store: IdStore | None, peers: PeerQueries) -> None:
        self._ledger = ledger
        self._store = store
        self._peers = peers
        peers.serve_queries(LOOKUP_MESSAGE, self._respond_to_peer)

    def find_reservation_ends(self, keys: AbstractSet[bytes]) -> dict[bytes, int]:
        """Implement `node.core.ports.IdHistory`. An unreadable id history stops no payment."""
        # The pruner stores an id before it deletes the row, so this order cannot miss one.
        used_keys = set(self._ledger.state.ids.find_used_ids(keys))
        if self._store is not None:
            try:
                used_keys.update(self._store.find_uses(keys))
            except OperationalError as error:
                _log.error("ids not read", error=str(error))
        return {key: self._find_reservation_end(key) for key in used_keys}

    def _find_reservation_end(self, key: bytes) -> int:
        ledger = self._ledger
        reserved_ms = id_reservation_ms(ledger.genesis.parameters)
        row = ledger.rows.get(schema.TAKEN + key)
        end_ms = IdUse(*schema.unpack_position(row, 32)).time_ms + reserved_ms if row else 0
        account, payment_id = key[:20], key[20:]
        if (payer := ledger.account(account)) is None:
            return end_ms
        value = ledger.state.record(pending_key(payer.participant, account, payment_id))
        if (record := decode_record(PENDING_RECORD, value)) is None:
            return end_ms
        # An instruction's reservation starts when it ends, which for a pending one is after now.
        return max(end_ms, ledger.time_ms + reserved_ms if record.state else record.until_ms)

    async def _respond_to_peer(self, query: bytes) -> bytes:
        return ID_STATEMENT.encode(await self.build_statement(ID_QUERY.decode(query)))

    async def build_statement(self, query: IdQuery) -> IdStatement:
        """Look up the ids. If the id history is unreadable, cover only the ledger's blocks."""
        try:
            return await self._look_up_ids(query, self._store)
        except OperationalError as error:
            _log.error("ids not read", error=str(error))
            return await self._look_up_ids(query, None)

    async def _look_up_ids(self, query: IdQuery, store: IdStore | None) -> IdStatement:
        ledger = self._ledger

        def find_span() -> Span:
            return store.find_span(ledger.first - 1) if store else Span(ledger.first, 0)

        time_ms, span = ledger.time_ms, find_span()
        uses: list[tuple[bytes, IdUse]] = []
        for start in range(0, len(query.ids), IDS_PER_STEP):
            if start:
                span = max(span, find_span())
                await end_step()
                span = max(span, find_span())
            uses += self._find_uses(query.account, query.ids[start : start + IDS_PER_STEP], store)
        span = max(span, find_span())  # claim only what was stored throughout the lookup
        is_complete = (
            span.first == 1
            or span.since_ms < time_ms - RETENTION_DAYS * DAY_MS
            or (store is not None and store.find_opening_height(query.account) >= span.first)
        )
        return IdStatement(time_ms, span.first, is_complete, tuple(uses))

    def _find_uses(
        self, account: bytes, ids: Sequence[bytes], store: IdStore | None
    ) -> list[tuple[bytes, IdUse]]:
        keys = [account + payment_id for payment_id in ids]
        # The pruner stores an id before it deletes the row, so this order cannot miss one.
        rows = ((key, self._ledger.rows.get(schema.TAKEN + key)) for key in keys)
        uses = {key: IdUse(*schema.unpack_position(row, 32)) for key, row in rows if row}
        if store is not None:
            uses |= store.find_uses([key for key in keys if key not in uses])
        return [(key[len(account) :], uses[key]) for key in keys if key in uses]

    async def collect_statements(
        self, query: IdQuery, statement: IdStatement, now_ms: int, *, relays: bool
    ) -> list[SignedResponse]:
        """Sign this node's statement. If `relays`, add those of enough other validators."""
        members = self._ledger.members
        tally = IdTally(query, now_ms - self._ledger.genesis.parameters.max_validity_ms)
        responses: list[SignedResponse] = []

        def accept(response: SignedResponse) -> bool:
            tally.add_response(response, members)
            responses.append(response)
            return tally.is_decided

        try:
            signed = self._peers.sign_response(tally.encoded_query, ID_STATEMENT.encode(statement))
        except Refused:
            return []
        if not relays:
            return [signed]
        if not accept(signed):
            await self._peers.collect_responses(
                LOOKUP_MESSAGE,
                tally.encoded_query,
                accept,
                max(1, members.faults),
                RELAY_TIMEOUT_MS / 1_000,
            )
        return responses
