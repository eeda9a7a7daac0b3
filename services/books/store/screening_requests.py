"""Passes the parties that ISO 20022 payments name from the gateway to the fraud service.

The names cannot travel with the payment, because they must never reach a node.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from sqlalchemy import Connection, Select, delete, func, insert, select, update

from tallystick.services.books.store.screening_hits import ScreenedParty
from tallystick.services.books.store.screening_tables import REQUESTS
from tallystick.services.personal_data.person_keys import ID_BYTES, batched
from tallystick.services.personal_data.tables import link, unlink
from tallystick.services.personal_data.vault import PersonId, Vault

KIND: Final = "screening request"
DELETED_MAX: Final = 5_000
"""Maximum number of expired requests that one transaction deletes."""
_PARTIES: Final = msgspec.msgpack.Decoder(tuple[ScreenedParty, ...])


class ScreeningRequest(NamedTuple):
    """The parties of one payment. See `screening_tables.REQUESTS`."""

    key: bytes
    bank: int
    account: bytes
    position: int | None
    until_ms: int
    people: tuple[PersonId, ...]
    """The data subjects of the payment's message."""
    parties: tuple[ScreenedParty, ...]


def outgoing_key(payer: bytes, payment_id: bytes) -> bytes:
    """Return the key of the request for a payment that is about to be submitted."""
    return payer + payment_id


def incoming_key(position: int) -> bytes:
    """Return the key of the request for a payment that the bank has received."""
    return position.to_bytes(8)


def add_requests(connection: Connection, vault: Vault, new: Sequence[ScreeningRequest]) -> None:
    """Store requests, replacing any with the same keys. Those of erased people are dropped."""
    living = vault.living(person for each in new for person in each.people)
    new = list({each.key: each for each in new if living.issuperset(each.people)}.values())
    if not new:
        return
    delete_requests(connection, [each.key for each in new])
    sealed = vault.seal_many(
        (each.people, msgspec.msgpack.encode(each.parties), _purpose(each.key)) for each in new
    )
    rows = [
        {name: getattr(each, name) for name in ("key", "bank", "account", "position", "until_ms")}
        | {"people": b"".join(each.people), "sealed": data, "is_screened": False}
        for each, data in zip(new, sealed, strict=True)
    ]
    connection.execute(insert(REQUESTS), rows)
    link(connection, KIND, ((person, each.key) for each in new for person in each.people))


def requests_with_keys(
    connection: Connection, vault: Vault, keys: Iterable[bytes]
) -> list[ScreeningRequest]:
    """Return the stored requests that have these keys."""
    statements = (select(REQUESTS).where(REQUESTS.c.key.in_(some)) for some in batched(keys))
    return [each for statement in statements for each in _read(connection, vault, statement)]


def unscreened_requests(
    connection: Connection,
    vault: Vault,
    banks: Collection[int],
    incoming_banks: Collection[int],
    limit: int,
) -> list[ScreeningRequest]:
    """Return requests of `banks` that await screening, outgoing payments first. Incoming payments
    are included only for `incoming_banks`.
    """
    statement = select(REQUESTS).filter_by(is_screened=False).where(REQUESTS.c.bank.in_(banks))
    statement = statement.where(REQUESTS.c.position.is_(None) | REQUESTS.c.bank.in_(incoming_banks))
    return _read(connection, vault, statement.order_by(REQUESTS.c.until_ms.desc()).limit(limit))


def count_unscreened(connection: Connection, keys: Iterable[bytes]) -> int:
    """Return how many of these requests still await screening."""
    count = select(func.count()).select_from(REQUESTS).filter_by(is_screened=False)
    return sum(connection.scalar(count.where(REQUESTS.c.key.in_(it))) or 0 for it in batched(keys))


def mark_screened(connection: Connection, keys: Iterable[bytes]) -> None:
    """Record that these requests have been screened."""
    for some in batched(keys):
        connection.execute(update(REQUESTS).where(REQUESTS.c.key.in_(some)), {"is_screened": True})


def delete_expired(connection: Connection, now_ms: int) -> None:
    """Delete screened requests whose payments can no longer be ordered."""
    screened = select(REQUESTS.c.key).filter_by(is_screened=True)
    expired = screened.where(REQUESTS.c.until_ms < now_ms).limit(DELETED_MAX)
    delete_requests(connection, connection.scalars(expired).all())


def delete_requests(connection: Connection, keys: Sequence[bytes]) -> None:
    """Delete requests and their links to data subjects."""
    for some in batched(keys):
        connection.execute(delete(REQUESTS).where(REQUESTS.c.key.in_(some)))
    unlink(connection, KIND, keys)


def _read(connection: Connection, vault: Vault, statement: Select[Any]) -> list[ScreeningRequest]:
    """Decrypt requests. A request has no parties if one of its data subjects was erased."""
    rows = connection.execute(statement).all()
    people = [
        tuple(
            PersonId(row.people[at : at + ID_BYTES]) for at in range(0, len(row.people), ID_BYTES)
        )
        for row in rows
    ]
    contents = vault.open_many(
        (own, row.sealed, _purpose(row.key)) for row, own in zip(rows, people, strict=True)
    )
    parties = [() if content is None else _PARTIES.decode(content) for content in contents]
    return [
        ScreeningRequest(row.key, row.bank, row.account, row.position, row.until_ms, own, named)
        for row, own, named in zip(rows, people, parties, strict=True)
    ]


def _purpose(key: bytes) -> str:
    return f"{KIND} {key.hex()}"
