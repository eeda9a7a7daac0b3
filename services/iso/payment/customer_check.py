"""Records the customer of each outgoing payment, and applies that customer's limits.

A payment counts from this check until it has a final rejection, so payments in flight cannot evade
a limit together. Each result is stored, and stays the same when the payment is processed again.

A payment must keep the limits of its account, and also those of each holder over all their
accounts. Importing customer numbers therefore never raises a limit.

The gateway rejects a payment itself. For a hold it only stores the result, which the fraud service
attests like the match of a monitoring rule. The ledger then holds the payment for a reviewer.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cache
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
from tallystick.services.iso.store.customers import (
    IdentifiedPayment,
    identify_customers,
)
from tallystick.services.iso.store.holder_accounts import AccountGroup, load_holder_accounts
from tallystick.services.iso.store.limit_usage import sum_hub_payments, sum_ledger_payments
from tallystick.services.personal_data.identifiers import NUMBER_MARK, ledger_account_identifier
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

OVER_LIMIT: Final = gateway_rejection_status(
    "AM14", "The payment exceeds a limit that the bank has set for the debtor."
)
"""It states neither the limit nor the customer's total."""
_HOLD_ACTION: Final = 2
"""The weakest `LimitRow.action` that stops a payment."""

_Totals = Counter[tuple[bytes | None, bytes | None, str]]
"""What was paid in the last 24 hours, by person, ledger account and asset."""

log = structlog.get_logger("iso")


class OutgoingPayment(NamedTuple):
    """A payment that is about to be signed."""

    id: bytes
    message: Message
    amount: Amount
    exponent: int
    """The asset's decimal places on the ledger."""
    may_hold: bool


class _AppliedLimit(NamedTuple):
    """A limit, with the accounts that share it."""

    limit: Limit
    group: AccountGroup
    ledger_minor: int
    """What the group's ledger accounts have paid in the last 24 hours."""


class _Candidate(NamedTuple):
    """A new payment, with what its check needs from the ledger's tables."""

    payment: CustomerPayment
    exponent: int
    limits: Sequence[_AppliedLimit]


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
        limits: Sequence[Sequence[_AppliedLimit]] = [()] * len(identified)
        if identified and self.limits.limits:
            limits = self._find_limits(snapshot, identified, now_ms)
        return [
            _Candidate(row, payment.exponent, applied)
            for payment, (row, _), applied in zip(payments, identified, limits, strict=True)
        ]

    def _find_limits(
        self,
        snapshot: ReadSnapshot,
        payments: Sequence[IdentifiedPayment],
        now_ms: int,
    ) -> list[list[_AppliedLimit]]:
        """Return the limits of each payment's account, and then those of its holders."""

        @cache
        def list_linked_accounts(account: bytes) -> tuple[bytes, ...]:
            customer = find_customer(snapshot, self._viewer, account)
            return customer.accounts if customer else (account,)

        @cache
        def apply_limit(limit: Limit, group: AccountGroup) -> _AppliedLimit:
            if not group.accounts or limit.per_day is None:
                return _AppliedLimit(limit, group, 0)
            total = sum_ledger_payments(snapshot, group.accounts, limit.asset, now_ms - DAY_MS)
            return _AppliedLimit(limit, group, total)

        groups = []
        for row, identifiers in payments:
            accounts = list_linked_accounts(row.account) if row.account else ()
            marks = (*identifiers, *map(ledger_account_identifier, accounts))
            people: tuple[bytes, ...] = tuple(filter(None, (row.person, *row.spelling_ids)))
            if row.person and any(mark.startswith(NUMBER_MARK) for mark in marks):
                people += self.vault.get_ids_and_identifiers(row.person)[0]
            groups.append(AccountGroup(people, accounts, marks))
        keys = {key for group in groups for key in group.people + group.accounts}
        holders = load_holder_accounts(snapshot, self.vault, self.bank, now_ms, keys)
        results = []
        for (row, _), own in zip(payments, groups, strict=True):
            own_limit = self.limits.find(row.asset, own.identifiers) if row.person else None
            applied = [apply_limit(own_limit, own)] if own_limit else []
            applied += (
                apply_limit(limit, group)
                for key in own.people + own.accounts
                for group in holders.get(key, ())
                for limit in self.limits.find_all(row.asset, group.identifiers)
            )
            results.append(list(dict.fromkeys(applied)))
        return results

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
    if is_limited := any(item.limits for item in candidates):
        # A concurrent batch waits until this one is stored. It may have stored the same payments.
        connection.execute(select(GATEWAY.c.number).with_for_update())
    ids = [item.payment.id for item in candidates if is_limited]
    stored = load_customer_payments(connection, ids)
    rows = [stored[item.payment.key] for item in candidates if item.payment.key in stored]
    candidates = [item for item in candidates if item.payment.key not in stored]
    totals = _sum_open_and_settled(connection, candidates)
    for candidate in candidates:
        payment, excesses = candidate.payment, _explain_excesses(candidate, totals)
        action = "reject" if "reject" in excesses else next(iter(excesses), None)
        reason = excesses.get(action or "")
        if action == "hold" and payment.id not in holdable_ids:
            action = "reject"
            log.warning("a customer limit rejects a payment that the ledger cannot hold")
        if action != "reject":
            totals[payment.person, payment.account, payment.asset] += payment.amount_minor
        rows.append(payment._replace(limit_action=action, limit_reason=reason))
    add_customer_payments(connection, rows)
    return {row.id: row.limit_action for row in rows}


def _explain_excesses(candidate: _Candidate, totals: _Totals) -> dict[str, str]:
    """Return the first limit of each action that a payment exceeds."""
    payment, reasons = candidate.payment, dict[str, str]()
    for limit, group, ledger_minor in candidate.limits:
        earlier_minor = ledger_minor + sum(
            total
            for (person, account, asset), total in totals.items()
            if asset == payment.asset and (person in group.people or account in group.accounts)
        )
        if reason := limit.explain_excess(payment.amount_minor, earlier_minor, candidate.exponent):
            reasons.setdefault(limit.action, reason)
    return reasons


def _sum_open_and_settled(connection: Connection, candidates: Sequence[_Candidate]) -> _Totals:
    """Return the totals that these payments' daily limits need."""
    totals = _Totals()
    keys = {
        key
        for candidate in candidates
        for limit, group, _ in candidate.limits
        if limit.per_day is not None
        for key in group.people + group.accounts
    }
    for batch in batched(keys):
        people = {key for key in batch if len(key) == ID_BYTES}
        accounts = set(batch) - people
        since_ms = candidates[0].payment.time_ms - DAY_MS
        for key, total in sum_hub_payments(connection, people, accounts, since_ms).items():
            totals[key] = total
    return totals
