"""Reconstructs the scores, screening and monitoring results that the ledger had for past payments.

An attestation counts if it was ordered before its payment, had not expired, and came from the
account that held the service's role at that time.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

from sqlalchemy import select

from tallystick.contracts.attestations import combine_assessments
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, Assessment
from tallystick.services.database.cursor import first_block_position
from tallystick.services.database.queries.active_limits import load_rule_changes
from tallystick.services.database.queries.periods import find_height_at
from tallystick.services.database.queries.protocol_upgrades import find_binding_orders_position
from tallystick.services.database.read_snapshot import ReadSnapshot

FILTERED_PAYMENTS_MAX: Final = 500
"""Up to this many payments, their attestations are looked up by index, so they may be years apart.
For more, all attestations of their period are read.
"""


class PastAssessments:
    """The attestations about a list of payments."""

    def __init__(self, snapshot: ReadSnapshot, payments: Sequence[Any]) -> None:
        """Load what was attested about rows of `payments`, which must be in ledger order."""
        self._attestations: defaultdict[int, list[Any]] = defaultdict(list)
        self._holders: dict[tuple[int | None, str], list[tuple[int, bytes]]] = defaultdict(list)
        """Each assignment of a bank's or the network's role, with its position."""
        self._binding_from = find_binding_orders_position(snapshot.connection, snapshot.tables)
        if not payments:
            return
        table = snapshot.tables.controls.attestations
        digest_ends = {row.digest_end for row in payments}
        since_ms = payments[0].time_ms - snapshot.genesis.parameters.max_validity_ms
        first_position = first_block_position(find_height_at(snapshot, since_ms - 1))
        if len(digest_ends) <= FILTERED_PAYMENTS_MAX:
            query = select(table).where(table.c.digest_end.in_(digest_ends))
        else:
            in_period = table.c.position.between(first_position, payments[-1].position)
            query = select(table).where(in_period)
        rows = (
            row
            for row in snapshot.connection.execute(query)
            if row.digest_end in digest_ends and row.position >= first_position
        )
        for row in sorted(rows, key=lambda row: row.position):
            self._attestations[row.digest_end].append(row)
        if self._attestations:
            self._load_roles(snapshot)

    def get_assessment(self, payment: Any, bank: int) -> tuple[Assessment, Assessment]:
        """Return a payment's assessment for the rows of its payer's `bank`, and of the network."""
        assessments_by_service = {
            row.service: Assessment(row.score, row.screening_hit, row.monitoring_hold)
            for row in self._attestations.get(payment.digest_end, ())
            if row.position < payment.position and row.until_ms >= payment.time_ms
        }
        if not assessments_by_service:
            return NOT_ASSESSED, NOT_ASSESSED

        def find_role_holder(role: str, owner: int | None = None) -> bytes | None:
            history = self._holders.get((owner, role), [])
            index = bisect_left(history, (payment.position, b""))
            if index == 0:
                return None
            _, holder = history[index - 1]
            return None if holder == NO_ACCOUNT else holder

        def get_service_assessment(service: bytes | None) -> Assessment:
            return assessments_by_service.get(service, NOT_ASSESSED)

        bank_assessment = get_service_assessment(find_role_holder(ATTESTER, bank))
        is_binding = self._binding_from is not None and self._binding_from < payment.position
        return (
            combine_assessments(
                bank_assessment, find_role_holder, get_service_assessment, for_network=False
            ),
            combine_assessments(
                bank_assessment,
                find_role_holder,
                get_service_assessment,
                for_network=True,
                binding_orders=is_binding,
            ),
        )

    def _load_roles(self, snapshot: ReadSnapshot) -> None:
        roles = snapshot.tables.controls.bank_roles
        for row in snapshot.connection.execute(select(roles).order_by(roles.c.position)):
            self._holders[row.bank, row.role].append((row.position, row.holder or NO_ACCOUNT))
        for position, change, _ in load_rule_changes(snapshot):
            for role in change.roles:
                self._holders[None, role.role].append((position, role.holder))
