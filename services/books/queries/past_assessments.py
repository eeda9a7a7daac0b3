"""Reconstructs the scores, screening and monitoring results that the ledger had for past payments.

An attestation counts if it was ordered before its payment, had not expired, and came from the
account that held the service's role at that time.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from sqlalchemy import select

from tallystick.contracts.attestations import combined_assessment
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, ChangePolicy
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, Assessment
from tallystick.services.books.cursor import first_position_in
from tallystick.services.books.projection.controls import binding_orders_position
from tallystick.services.books.queries.periods import height_at
from tallystick.services.books.read_snapshot import ReadSnapshot


class PastAssessments:
    """The attestations about a list of payments."""

    def __init__(self, look: ReadSnapshot, payments: Sequence[Any]) -> None:
        """Load what was attested about rows of `payments`, which must be in ledger order."""
        self._said: defaultdict[int, list[Any]] = defaultdict(list)
        self._holders: defaultdict[tuple[int | None, str], list[tuple[int, bytes]]] = defaultdict(
            list
        )
        """Each assignment of a bank's or the network's role, with its position."""
        self._binding_from = binding_orders_position(look.connection, look.tables)
        if not payments:
            return
        table, wanted = look.tables.controls.attestations, {row.digest_end for row in payments}
        since_ms = payments[0].time_ms - look.genesis.parameters.max_validity_ms
        span = first_position_in(height_at(look, since_ms - 1)), payments[-1].position
        period = select(table).where(table.c.position.between(*span)).order_by(table.c.position)
        for row in look.connection.execute(period):
            if row.digest_end in wanted:
                self._said[row.digest_end].append(row)
        if self._said:
            self._load_roles(look)

    def of(self, payment: Any, bank: int) -> tuple[Assessment, Assessment]:
        """Return a payment's assessment for the rows of its payer's `bank`, and of the network."""
        said = {
            row.service: Assessment(row.score, row.screening_hit, row.monitoring_hold)
            for row in self._said.get(payment.digest_end, ())
            if row.position < payment.position and row.until_ms >= payment.time_ms
        }
        if not said:
            return NOT_ASSESSED, NOT_ASSESSED

        def holder(role: str, owner: int | None = None) -> bytes | None:
            history = self._holders.get((owner, role), [])
            at = bisect_left(history, (payment.position, b""))
            return history[at - 1][1] if at and history[at - 1][1] != NO_ACCOUNT else None

        def said_by(service: bytes | None) -> Assessment:
            return said.get(service, NOT_ASSESSED)

        own = said_by(holder(ATTESTER, bank))
        is_binding = self._binding_from is not None and self._binding_from < payment.position
        return (
            combined_assessment(own, holder, said_by, for_network=False),
            combined_assessment(own, holder, said_by, for_network=True, binding_orders=is_binding),
        )

    def _load_roles(self, look: ReadSnapshot) -> None:
        roles, changes = look.tables.controls.bank_roles, look.tables.changes
        for row in look.connection.execute(select(roles).order_by(roles.c.position)):
            self._holders[row.bank, row.role].append((row.position, row.holder or NO_ACCOUNT))
        governed = select(changes).where(changes.c.only_tiers == 0).order_by(changes.c.position)
        for position, _, body in look.connection.execute(governed):
            change = decode_canonical(body)
            for each in change.roles if isinstance(change, Change | ChangePolicy) else ():
                self._holders[None, each.role].append((position, each.holder))
