"""Determines whom models and rules count on each side of a payment (`payment_record.Party`).

The result depends only on the ledger up to the payment, and on what the gateway and the directory
recorded before it. The live service, a restarted one and a backtest therefore agree.
`late_messages` handles a message that the gateway records afterwards.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Any, Final

from msgspec.structs import replace
from sqlalchemy import Select, Table, bindparam, select

from tallystick.network.party_details import ORGANIZATION, PERSON
from tallystick.network.proofs.governance_records import SETTLEMENT_ACCOUNT
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.shard_access import is_foreign_bank
from tallystick.services.database.store.customer_payments import (
    CustomerPayment,
    load_customer_payments,
)
from tallystick.services.database.tables.fraud import COUNTERPARTY_PREFIX
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment, Party
from tallystick.services.personal_data.holdings import (
    CARRY_OVER_MS,
    HoldingGraph,
    has_holdings_table,
)
from tallystick.services.sql.batches import batched

LATEST: Final = 2**63
"""A position after every ordered payment."""
_KINDS: Final[dict[str | None, CustomerKind]] = {
    PERSON: CustomerKind.PERSON,
    ORGANIZATION: CustomerKind.BUSINESS,
}


class CustomerLookup:
    """What one snapshot says about the customers of some payments. It outlives the snapshot."""

    def __init__(
        self, snapshot: ReadSnapshot, ids: Iterable[bytes], accounts: Collection[bytes]
    ) -> None:
        """Read what is needed for the payments with these ids, between these accounts."""
        self._rows = load_customer_payments(snapshot.connection, ids, with_spellings=True)
        customer_accounts = {row.account for row in self._rows.values() if row.account}
        people = {row.person for row in self._rows.values() if row.person}
        spellings = {id_ for row in self._rows.values() for id_ in row.spelling_ids}
        keys = {*accounts, *customer_accounts, *people, *spellings}
        is_migrated = has_holdings_table(snapshot.connection)
        self._holdings = HoldingGraph(snapshot.connection, keys if is_migrated else ())
        self._links = _load_links(snapshot, {*accounts, *customer_accounts})
        query = _select_settlement_roles(snapshot.tables.controls.bank_roles)
        self._settlement_roles = defaultdict[int, list[tuple[int, bytes | None]]](list)
        for bank, position, holder in snapshot.connection.execute(query):
            self._settlement_roles[bank].append((position, holder))
        banks = [bank.id for bank in snapshot.banks] if self._rows else []
        self._foreign_banks = {bank for bank in banks if is_foreign_bank(snapshot, bank)}
        self._chain = chain_of(genesis_hash(snapshot.genesis))

    def add_parties(self, payment: ObservedPayment, id_: bytes, position: int) -> ObservedPayment:
        """Return the payment with its parties as of a ledger position."""
        payer = self._describe_account(payment.payer, payment.bank, position)
        payee = self._describe_account(payment.payee, payment.payee_bank, position)
        row = self._rows.get((id_, payment.payer))
        if row and (row.asset, row.amount_minor) == (payment.asset, payment.amount_minor):
            if row.has_erased_party:
                payment = replace(payment, has_erased_party=True)
            is_pooled_payee = self._is_pooled(payment.payee, payment.payee_bank, position)
            if row.sender is None:
                payer = self._describe_customer(row, payment.payer, position)
                if is_pooled_payee:
                    payee = _describe_counterparty(row, payment.payee)
            elif row.bank == payment.payee_bank:
                payer = _describe_counterparty(row, payment.payer)
                if is_pooled_payee:
                    payee = self._describe_customer(row, payment.payee, position)
        if self._holdings.by_account:
            moment = position, payment.time_ms
            payer = self._add_held_accounts(payer, payment.payer, payment.bank, *moment)
            payee = self._add_held_accounts(payee, payment.payee, payment.payee_bank, *moment)
        if payer is None and payee is None:
            return payment
        return replace(payment, payer_party=payer, payee_party=payee)

    def has_message(self, id_: bytes, payer: bytes) -> bool:
        """Return whether the gateway has recorded a payment."""
        return (id_, payer) in self._rows

    def exceeds_limit(self, id_: bytes, payer: bytes) -> bool:
        """Return whether the gateway wants a payment held because of a customer limit."""
        row = self._rows.get((id_, payer))
        return row is not None and row.limit_action == "hold"

    def _describe_account(self, account: bytes, bank: int, position: int) -> Party | None:
        if self._is_settlement_account(account, bank, position):
            return Party(account, account, is_customer=False)
        linked = self._list_linked_accounts(account, position)
        return Party(account, account, linked) if len(linked) > 1 else None

    def _describe_customer(self, row: CustomerPayment, pooled: bytes, position: int) -> Party:
        if row.person is None:
            return Party(pooled, pooled, is_customer=False)
        people = tuple(sorted([row.person, *row.spelling_ids]))
        linked = people if row.spellings else ()
        if row.account is not None:
            # The people have the payments from before the directory listed the account.
            linked = (*self._list_linked_accounts(row.account, position), *people)
        return Party(
            row.account or row.person,
            row.account,
            linked,
            kind=_KINDS.get(row.customer_type, CustomerKind.UNKNOWN),
            gateway_payment=row.key,
            limit_reason=row.limit_reason if row.limit_action == "hold" else None,
        )

    def _add_held_accounts(
        self, party: Party | None, account: bytes, bank: int, position: int, time_ms: int
    ) -> Party | None:
        """Return a party that is linked to all the accounts of its account's holders."""
        graph, period_ms = self._holdings, (time_ms - CARRY_OVER_MS, time_ms)
        own = party or Party(account, account)
        if own.account is None:
            # The holder's other accounts find only the history of the spelling that is listed.
            spellings = own.key, *own.linked
            listed = (key for key in spellings if graph.list_holders(bank, [key], *period_ms))
            party = own = replace(own, key=next(listed, own.key))
        own_keys = {own.key, *own.linked}
        held = {
            key
            for customer in graph.list_holders(bank, [own.key], *period_ms)
            for key in graph.list_accounts(customer, *period_ms)
            if not self._is_settlement_account(key, bank, position)
        }
        if not own.is_customer or held <= own_keys:
            return party

        def rank_key(key: bytes) -> tuple[int, bytes]:
            """Put a joint account first, so that its payments in flight count for each holder."""
            return -len(graph.list_holders(bank, [key], *period_ms)), key

        return replace(own, linked=tuple(sorted(own_keys | held, key=rank_key)))

    def _list_linked_accounts(self, account: bytes, position: int) -> tuple[bytes, ...]:
        links = self._links.get(account, ())
        accounts = tuple(linked for since, linked in links if since <= position)
        return accounts if account in accounts else (account,)

    def _is_settlement_account(self, account: bytes, bank: int, position: int) -> bool:
        changes = [role for role in self._settlement_roles.get(bank, ()) if role[0] <= position]
        return bool(changes) and max(changes)[1] == account

    def _is_pooled(self, account: bytes, bank: int, position: int) -> bool:
        """Return whether an account may serve many customers. Another shard's roles are unknown."""
        return (
            bank in self._foreign_banks
            or self._is_settlement_account(account, bank, position)
            or (bank >= 0 and account == account_id(self._chain, ParticipantId(bank), 0))
        )


def _describe_counterparty(row: CustomerPayment, account: bytes) -> Party:
    if row.counterparty is None:
        return Party(account, account, is_customer=False)
    key = COUNTERPARTY_PREFIX + row.counterparty
    return Party(key, account, is_customer=False, kind=CustomerKind.UNKNOWN)


def _load_links(
    snapshot: ReadSnapshot, accounts: Collection[bytes]
) -> dict[bytes, list[tuple[int, bytes]]]:
    """Return, for each linked account, the position and account of all its customer's links."""
    query = _select_links(snapshot.tables.controls.customers)
    links = defaultdict(list)
    for batch in batched(accounts):
        for account, position, linked in snapshot.connection.execute(query, {"ids": batch}):
            links[account].append((position, linked))
    return links


@lru_cache(maxsize=2)
def _select_links(customers: Table) -> Select[*tuple[Any, ...]]:
    own, other = customers.c, customers.alias("other").c
    query = select(own.account, other.position, other.account)
    query = query.where(own.account.in_(bindparam("ids", expanding=True)))
    query = query.where(other.bank == own.bank, other.customer == own.customer)
    return query.order_by(other.position, other.account)


@lru_cache(maxsize=2)
def _select_settlement_roles(roles: Table) -> Select[*tuple[Any, ...]]:
    return select(roles.c.bank, roles.c.position, roles.c.holder).filter_by(role=SETTLEMENT_ACCOUNT)
