"""Records which of the bank's customers made or received each payment of its ISO 20022 gateway.

The ledger shows only the account through which the gateway pays. The gateway writes a row before
the payment can reach the ledger, so monitoring and backtests find the same customer for it.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec
from sqlalchemy import (
    ColumnElement,
    Connection,
    bindparam,
    delete,
    func,
    insert,
    inspect,
    select,
    tuple_,
    update,
)
from sqlalchemy.dialects import postgresql, sqlite

from tallystick.services.database.store.fraud_histories import erase_histories
from tallystick.services.database.tables.customers import CUSTOMER_LIMITS, CUSTOMER_PAYMENTS
from tallystick.services.personal_data.identifiers import name_identifier
from tallystick.services.personal_data.name_index import read_identifiers
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.record_kinds import (
    DataSubject,
    Record,
    RecordKind,
    list_payment_uetrs,
    record_identifier,
)
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import batched

_KIND: Final = "customer-payment"
_ID_BYTES: Final = 32
_COLUMNS: Final = CUSTOMER_PAYMENTS.c


_BY_IDS: Final = select(CUSTOMER_PAYMENTS).where(_COLUMNS.id.in_(bindparam("ids", expanding=True)))
_BY_IDS_WITHOUT_SPELLINGS: Final = _BY_IDS.with_only_columns(
    *(column for column in _COLUMNS if column is not _COLUMNS.spellings)
)
_INSERT_BY_DIALECT: Final = {
    "sqlite": sqlite.insert(CUSTOMER_PAYMENTS).on_conflict_do_nothing(),
    "postgresql": postgresql.insert(CUSTOMER_PAYMENTS).on_conflict_do_nothing(),
}


class CustomerName(NamedTuple):
    """A customer as a message names them. Absent parts are empty."""

    name: str
    account: str
    """The IBAN or account number."""


class CustomerPayment(NamedTuple):
    """A payment of the gateway, and the bank's own customer in it."""

    id: bytes
    payer: bytes
    bank: int
    """The gateway's bank."""
    sender: int | None
    """The bank that sent an incoming payment. None for an outgoing one."""
    asset: str
    amount_minor: int
    time_ms: int
    """When the gateway accepted the payment."""
    person: PersonId | None = None
    """The customer. None for a transfer between banks or a return, and after an erasure."""
    account: bytes | None = None
    """The customer's own ledger account, if the payee directory listed one at the time."""
    customer_type: str | None = None
    """`person` or `organization`, if the directory stated it."""
    counterparty: PersonId | None = None
    sealed: bytes | None = None
    """The `CustomerName`, encrypted with the key of `person`. Empty after an erasure."""
    limit_action: str | None = None
    """`hold` or `reject` if the payment exceeds a customer limit."""
    limit_reason: str | None = None
    """The limit and the observed amount, for compliance officers."""
    is_counted: bool | None = None
    """Whether it counts towards the customer's limits although its message has been erased."""
    spellings: bytes | None = None
    """The ids that the customer's account had under other spellings at the time, concatenated."""

    @property
    def spelling_ids(self) -> list[bytes]:
        """The ids in `spellings`, such as that of an IBAN's national account number."""
        joined = self.spellings or b""
        return [joined[start : start + ID_BYTES] for start in range(0, len(joined), ID_BYTES)]

    @property
    def key(self) -> tuple[bytes, bytes]:
        """The payment's id and payer."""
        return self.id, self.payer

    @property
    def has_erased_party(self) -> bool:
        had_parties = self.sealed is not None or not self.id.startswith(b"pacs")
        return had_parties and self.counterparty is None


def add_customer_payments(connection: Connection, payments: Sequence[CustomerPayment]) -> None:
    """Store those of these payments that have no row yet."""
    if rows := [payment._asdict() for payment in payments]:
        connection.execute(_INSERT_BY_DIALECT[connection.dialect.name], rows)


def load_customer_payments(
    connection: Connection, ids: Iterable[bytes], *, with_spellings: bool = False
) -> dict[tuple[bytes, bytes], CustomerPayment]:
    """Return the payments that have these ids, by id and payer. `spellings` is read on request."""
    reads_spellings = with_spellings and _has_spellings_column(connection)
    query = _BY_IDS if reads_spellings else _BY_IDS_WITHOUT_SPELLINGS
    return {
        (row.id, row.payer): CustomerPayment(*row)
        for batch in batched(ids)
        for row in connection.execute(query, {"ids": batch})
    }


def _has_spellings_column(connection: Connection) -> bool:
    """A replay or a backtest can read a store of release 0.6.0 before its migration."""
    name = _COLUMNS.spellings.name
    if name not in connection.info:
        columns = inspect(connection).get_columns(CUSTOMER_PAYMENTS.name)
        if any(column["name"] == name for column in columns):
            connection.info[name] = True  # it is never dropped
    return name in connection.info


def count_customer_payments(connection: Connection, keys: Iterable[bytes]) -> int:
    """Return the sum of the numbers of payments of these people and ledger accounts."""
    return sum(
        connection.scalars(select(func.count()).where(column.in_(batch))).one()
        for batch in batched(keys)
        for column in (_COLUMNS.person, _COLUMNS.account)
    )


def load_hub_customers(
    connection: Connection, bank: int | None, ids: Iterable[bytes]
) -> dict[tuple[bytes, bytes], PersonId]:
    """Return a bank's own customer in the payments that have these ids, by id and payer."""
    rows = {} if bank is None else load_customer_payments(connection, ids)
    return {key: row.person for key, row in rows.items() if row.person and row.bank == bank}


def delete_incoming_payments(connection: Connection, keys: Sequence[tuple[bytes, int]]) -> None:
    """Delete the rows of announced payments that never settled, given their ids and senders."""
    if keys:
        has_id = _COLUMNS.id.in_([payment_id for payment_id, _ in keys])
        has_key = tuple_(_COLUMNS.id, _COLUMNS.sender).in_(keys)
        connection.execute(delete(CUSTOMER_PAYMENTS).where(has_id, has_key))


def encrypt_customer_names(
    vault: Vault, names: Iterable[tuple[PersonId, bytes, CustomerName]]
) -> list[bytes]:
    """Return the `sealed` field for each person, payment id and name."""
    return vault.encrypt_many(
        ([person], msgspec.msgpack.encode(name), _associated_data(payment_id))
        for person, payment_id, name in names
    )


def decrypt_customer_name(vault: Vault, payment: CustomerPayment) -> CustomerName | None:
    """Return a payment's customer, or None if it has none or they have been erased."""
    return decrypt_customer_names(vault, [payment])[0]


def decrypt_customer_names(
    vault: Vault, payments: Sequence[CustomerPayment]
) -> list[CustomerName | None]:
    """Do `decrypt_customer_name` for many payments, reading all of their keys together."""
    records = {
        index: ([payment.person], payment.sealed, _associated_data(payment.id))
        for index, payment in enumerate(payments)
        if payment.person is not None and payment.sealed is not None
    }
    names = {
        index: msgspec.msgpack.decode(content, type=CustomerName)
        for index, content in zip(records, vault.decrypt_many(records.values()), strict=True)
        if content is not None
    }
    return [names.get(index) for index in range(len(payments))]


def _associated_data(payment_id: bytes) -> str:
    return f"customer payment {payment_id.hex()}"


def mark_counted(connection: Connection, ids: Sequence[bytes], counts: ColumnElement[bool]) -> None:
    """Keep those of these payments that satisfy `counts` in their debtors' totals."""
    statement = update(CUSTOMER_PAYMENTS).where(counts).values(is_counted=True)
    for batch in batched(ids):
        connection.execute(statement.where(_COLUMNS.id.in_(batch)))


def replace_limits(connection: Connection, rows: Sequence[dict[str, object]]) -> None:
    connection.execute(delete(CUSTOMER_LIMITS))
    if rows:
        connection.execute(insert(CUSTOMER_LIMITS), rows)


def _iter_subject_records(
    connection: Connection, vault: Vault, subject: DataSubject
) -> Iterator[Record]:
    """Yield a customer's payments. The results of limits are omitted, like all AML findings."""
    marks = read_identifiers(vault, subject.ids)
    query = select(CUSTOMER_PAYMENTS).where(_COLUMNS.person.in_(subject.ids))
    for row in connection.execute(query.order_by(_COLUMNS.time_ms, _COLUMNS.id)).all():
        payment = CustomerPayment(*row)
        if (customer := decrypt_customer_name(vault, payment)) is not None:
            fields = {
                "payment": payment.id.hex(),
                "direction": "outgoing" if payment.sender is None else "incoming",
                "asset": payment.asset,
                "amount_minor": str(payment.amount_minor),
            }
            name = customer.name and name_identifier(customer.name)
            yield Record(
                payment.time_ms,
                fields | customer._asdict(),
                link=record_identifier(_KIND, payment.id + payment.payer),
                parties=tuple((mark, name) for mark in marks[row.person]),
                payments=list_payment_uetrs(payment.id),
            )


def _erase_subject(connection: Connection, subject: DataSubject) -> int:
    """Remove a person from their payments. The rest of a row stays, because monitoring would
    otherwise count the payment for the account through which the gateway pays.
    """
    erase_histories(connection, subject.ids)
    statement = update(CUSTOMER_PAYMENTS)
    personal_fields = CustomerPayment._field_defaults | {"sealed": b""}
    is_customer = _COLUMNS.person.in_(subject.ids)
    count = connection.execute(statement.where(is_customer).values(personal_fields)).rowcount
    for kind, key in subject.records:
        if kind == _KIND:
            one_row = statement.filter_by(id=key[:_ID_BYTES], payer=key[_ID_BYTES:])
            count += connection.execute(one_row.values(personal_fields)).rowcount
    for name, values in (("counterparty", subject.ids), ("account", subject.accounts)):
        connection.execute(statement.where(_COLUMNS[name].in_(values)).values({name: None}))
    connection.execute(delete(CUSTOMER_LIMITS).where(CUSTOMER_LIMITS.c.person.in_(subject.ids)))
    return count


CUSTOMER_PAYMENT_RECORDS: Final = RecordKind(
    "customer payments", _iter_subject_records, _erase_subject, is_per_payment=True
)
