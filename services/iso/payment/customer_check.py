"""Records the customer of each outgoing payment, and applies that customer's limits.

A payment counts from this check until it has a final rejection, so payments in flight cannot evade
a limit together. Each result is stored, and stays the same when the payment is processed again.

The gateway rejects a payment itself. For a hold it only stores the result, which the fraud service
attests like the match of a monitoring rule. The ledger then holds the payment for a reviewer.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import structlog
from sqlalchemy import Connection, select

from tallystick.common.time_units import DAY_MS
from tallystick.contracts.aml.measures.assessments import MONITORING, SCREENING
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Agent
from tallystick.network.iso20022.xml_element import Amount
from tallystick.services.compliance.restrictions import find_customer
from tallystick.services.database.queries.limit_rows import list_active_limit_sets
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.customer_payments import (
    CustomerPayment,
    add_customer_payments,
    load_customer_payments,
)
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.database.visibility import Viewer
from tallystick.services.iso.messages.customer_limits import Limit, LimitTable
from tallystick.services.iso.messages.payment_status import (
    Verdict,
    gateway_rejection_status,
)
from tallystick.services.iso.store.customers import add_other_spellings, identify_customers
from tallystick.services.iso.store.limit_usage import sum_hub_payments, sum_ledger_payments
from tallystick.services.personal_data.identifiers import NUMBER_MARK, ledger_account_identifier
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

OVER_LIMIT: Final = gateway_rejection_status(
    "AM14", "The payment exceeds a limit that the bank has set for the debtor."
)
"""It states neither the limit nor the customer's total."""
_HOLD_ACTION: Final = 2
"""The weakest `LimitRow.action` that stops a payment."""

log = structlog.get_logger("iso")


class OutgoingPayment(NamedTuple):
    """A payment that is about to be signed."""

    id: bytes
    message: Message
    amount: Amount
    exponent: int
    """The asset's decimal places on the ledger."""
    may_hold: bool


class _Candidate(NamedTuple):
    """A new payment, with what its check needs from the ledger's tables."""

    payment: CustomerPayment
    limit: Limit | None
    exponent: int
    accounts: tuple[bytes, ...]
    """The customer's ledger accounts."""
    ledger_minor: int
    """What those accounts have paid in the last 24 hours."""
    people: tuple[bytes | None, ...]
    """The customer's ids. An account has one for each way in which it is written."""


@dataclass(frozen=True, slots=True)
class CustomerCheck:
    """Checks the payments of one bank's gateway."""

    books: Books
    vault: Vault
    bank: int
    own_agent: Agent | None
    limits: LimitTable
    now_ms: Callable[[], int]

    @property
    def _viewer(self) -> Viewer:
        return Viewer("gateway", participant=self.bank)

    def warn_of_unknown_assets(self, assets: Collection[str]) -> None:
        """Log each limit's currency that is not one of these, because it may be misspelled."""
        if unknown := sorted({limit.asset for limit in self.limits.limits.values()} - set(assets)):
            log.warning("customer_limit names assets that are not in the genesis", assets=unknown)

    async def find_rejections(
        self, payer: bytes, payments: Sequence[OutgoingPayment]
    ) -> tuple[dict[bytes, Verdict], dict[bytes, CustomerPayment]]:
        """Return the status of each payment that a limit rejects, and the rows that the caller must
        store with the signed payments, both by id.

        A bank with limits stores the rows here instead. A payment is also rejected if its limit
        holds it and the ledger might not.
        """
        if not payments:
            return {}, {}
        actions, candidates, holdable_ids = await self.books.run_query(self._read, payer, payments)
        unsaved = {}
        if not self.limits.limits:
            unsaved = {candidate.payment.id: candidate.payment for candidate in candidates}
        elif candidates:
            # The durable write of the signed payment follows, and checks for this one.
            actions |= await self.books.database.write(_apply_limits, candidates, holdable_ids)
        rejections = {
            id_: OVER_LIMIT
            for id_, action in actions.items()
            if action == "reject" or (action == "hold" and id_ not in holdable_ids)
        }
        return rejections, unsaved

    async def count_settled(
        self, payer: bytes, payments: Sequence[OutgoingPayment], settled_ms: dict[bytes, int]
    ) -> None:
        """Add payments to their customers' totals, whatever the limits, if a restore lost them."""
        _, candidates, _ = await self.books.run_query(self._read, payer, payments)
        if rows := [row._replace(time_ms=settled_ms[row.id]) for row, *_ in candidates]:
            await self.books.database.write_durably(add_customer_payments, rows)

    def _read(
        self, snapshot: ReadSnapshot, payer: bytes, payments: Sequence[OutgoingPayment]
    ) -> tuple[dict[bytes, str | None], list[_Candidate], set[bytes]]:
        """Return the stored results by id, the new payments, and the ids that can be held."""
        rows = load_customer_payments(snapshot.connection, (payment.id for payment in payments))
        actions = {row.id: row.limit_action for row in rows.values() if row.payer == payer}
        assets = {limit.asset for limit in self.limits.limits.values() if limit.action == "hold"}
        assets |= {row.asset for row in rows.values() if row.limit_action == "hold"}
        assets = {asset for asset in assets if self._does_ledger_hold(snapshot, payer, asset)}
        holdable_ids = {
            payment.id
            for payment in payments
            if payment.may_hold and payment.amount.currency in assets
        }
        new_payments = [payment for payment in payments if payment.id not in actions]
        return actions, self._build_candidates(snapshot, payer, new_payments), holdable_ids

    def _build_candidates(
        self, snapshot: ReadSnapshot, payer: bytes, payments: Sequence[OutgoingPayment]
    ) -> list[_Candidate]:
        now_ms = self.now_ms()
        drafts = [
            (
                CustomerPayment(id_, payer, self.bank, None, amount.currency, amount.minor, now_ms),
                message,
            )
            for id_, message, amount, *_ in payments
        ]
        identified = identify_customers(snapshot, self.vault, self.own_agent, drafts)
        owners: dict[str, bytes] = {}
        if identified and self.limits.limits:
            owners = add_other_spellings(snapshot, self.vault, self.bank, identified)
        linked: dict[bytes | None, tuple[bytes, ...]] = {None: ()}
        ledger_totals: dict[tuple[tuple[bytes, ...], str], int] = {}
        candidates = []
        for payment, (row, identifiers) in zip(payments, identified, strict=True):
            if row.account is not None and row.account not in linked and self.limits.limits:
                customer = find_customer(snapshot, self._viewer, row.account)
                linked[row.account] = customer.accounts if customer else (row.account,)
            accounts = linked.get(row.account, ())
            marks = (*identifiers, *map(ledger_account_identifier, accounts))
            limit = None if row.person is None else self.limits.find(row.asset, marks)
            key = accounts, row.asset
            if accounts and limit and limit.per_day is not None and key not in ledger_totals:
                ledger_totals[key] = sum_ledger_payments(snapshot, *key, now_ms - DAY_MS)
            ledger_minor = ledger_totals.get(key, 0)
            people: tuple[bytes | None, ...] = (row.person, *filter(None, map(owners.get, marks)))
            if limit and row.person and any(mark.startswith(NUMBER_MARK) for mark in marks):
                people += self.vault.get_ids_and_identifiers(row.person)[0]
            candidates.append(
                _Candidate(row, limit, payment.exponent, accounts, ledger_minor, people)
            )
        return candidates

    def _does_ledger_hold(self, snapshot: ReadSnapshot, payer: bytes, asset: str) -> bool:
        """Return whether the bank's ledger rules stop a payment both if the fraud service asks for
        a hold and if it does not answer.
        """
        sets = list_active_limit_sets(
            snapshot, self._viewer, ControlQuery(payer, asset=asset)
        ).lines
        rows = [row for rules in sets if rules.participant == self.bank for row in rules.rows]
        attested = MONITORING.number, SCREENING.number
        return any(
            row.measure == MONITORING.number and row.action >= _HOLD_ACTION for row in rows
        ) and any(row.measure in attested and row.if_missing >= _HOLD_ACTION for row in rows)


def _apply_limits(
    connection: Connection, candidates: Sequence[_Candidate], holdable_ids: Collection[bytes]
) -> dict[bytes, str | None]:
    """Check and store the payments in order, and return the action for each, by id."""
    if is_limited := any(item.limit for item in candidates):
        # A concurrent batch waits until this one is stored. It may have stored the same payments.
        connection.execute(select(GATEWAY.c.number).with_for_update())
    ids = [item.payment.id for item in candidates if is_limited]
    stored = load_customer_payments(connection, ids)
    rows = [stored[item.payment.key] for item in candidates if item.payment.key in stored]
    candidates = [item for item in candidates if item.payment.key not in stored]
    counted = [item for item in candidates if item.limit and item.limit.per_day is not None]
    totals = _sum_open_and_settled(connection, counted) if counted else Counter()
    for payment, limit, exponent, accounts, ledger_minor, people in candidates:
        reason = action = None
        if limit is not None:
            earlier_minor = ledger_minor + sum(
                total
                for (person, account, asset), total in totals.items()
                if asset == payment.asset and (person in people or account in accounts)
            )
            if reason := limit.explain_excess(payment.amount_minor, earlier_minor, exponent):
                action = limit.action if payment.id in holdable_ids else "reject"
                if action != limit.action:
                    log.warning("a customer limit rejects a payment that the ledger cannot hold")
            if action != "reject":
                totals[payment.person, payment.account, payment.asset] += payment.amount_minor
        rows.append(payment._replace(limit_action=action, limit_reason=reason))
    add_customer_payments(connection, rows)
    return {row.id: row.limit_action for row in rows}


def _sum_open_and_settled(
    connection: Connection, candidates: Sequence[_Candidate]
) -> Counter[tuple[bytes | None, bytes | None, str]]:
    """Return these customers' totals in the last 24 hours, by person, ledger account and asset."""
    totals = Counter[tuple[bytes | None, bytes | None, str]]()
    for batch in batched(candidates):
        people = {person for candidate in batch for person in candidate.people}
        accounts = {account for candidate in batch for account in candidate.accounts}
        since_ms = candidates[0].payment.time_ms - DAY_MS
        for key, total in sum_hub_payments(connection, people, accounts, since_ms).items():
            totals[key] = total
    return totals
