"""Stores approvals: unsigned transactions with the signatures and decisions collected for them.

A row's content is encrypted, because one stored signature may be enough to pay once the account's
24-hour limit allows it. `payments.approvals` has the rules.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Any, Final

from msgspec import Struct, msgpack
from sqlalchemy import Connection, Row, insert, update

from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.books.database.store.encryption import (
    approval_associated_data,
    decode_person_ids,
    encode_person_ids,
    lookup_account_owners,
)
from tallystick.services.books.database.store.tables import APPROVALS
from tallystick.services.personal_data.vault import Vault


class StepAction(StrEnum):
    """What happened to an approval."""

    PREPARED = "prepared"
    APPROVED = "approved"
    DECLINED = "declined"
    OUTDATED = "outdated"
    """An approver found that the account's keys or threshold had changed."""


class Step(Struct, frozen=True):
    """One entry in an approval's history. `author` is a pseudonym."""

    action: StepAction
    author: str
    time_ms: int
    key: bytes = b""
    signature: bytes = b""
    reason: str = ""


class StoredApproval(Struct, frozen=True):
    """An approval, with the account's keys and threshold at the time it was prepared."""

    digest: bytes
    bank: int
    raw: bytes
    """The encoded transaction, without signatures."""
    keys: tuple[bytes, ...]
    threshold: int
    steps: tuple[Step, ...]
    payee_credential: str = ""
    """For a payment request, the credential that accompanies the submission, for screening. It is
    unverified, so no page shows it.
    """

    @property
    def transaction(self) -> Transaction:
        return decode(self.raw)

    @property
    def signing_steps(self) -> tuple[Step, ...]:
        """The steps whose signatures count: the latest preparation, and the approvals after it."""
        start = max(
            index for index, step in enumerate(self.steps) if step.action is StepAction.PREPARED
        )
        return tuple(step for step in self.steps[start:] if step.signature)

    @property
    def is_complete(self) -> bool:
        return len(self.signing_steps) >= self.threshold

    @property
    def is_closed(self) -> bool:
        """Whether the approval was declined or found to be outdated."""
        return self.steps[-1].action in (StepAction.DECLINED, StepAction.OUTDATED)


_DECODER: Final = msgpack.Decoder(StoredApproval)


def save_approval(connection: Connection, vault: Vault, approval: StoredApproval) -> None:
    """Insert or replace an approval. The caller must hold the lock on the bank's access log."""
    transaction = approval.transaction
    owners = lookup_account_owners(vault, [transaction.account])
    associated_data = approval_associated_data(transaction.account, transaction.id)
    is_open = not (approval.is_complete or approval.is_closed)
    values = {
        "people": encode_person_ids(owners),
        "sealed": vault.encrypt(owners, msgpack.encode(approval), associated_data),
        "open_until_ms": transaction.valid_until_ms if is_open else 0,
    }
    statement = update(APPROVALS).where(APPROVALS.c.digest == approval.digest).values(values)
    if not connection.execute(statement).rowcount:
        identity = {"digest": approval.digest, "account": transaction.account, "id": transaction.id}
        connection.execute(insert(APPROVALS), {"bank": approval.bank, **identity, **values})


def decrypt_approvals(vault: Vault, rows: Iterable[Row[Any]]) -> list[StoredApproval]:
    """Decrypt rows of `APPROVALS`, skipping those whose account holder has been erased."""
    contents = vault.decrypt_many(
        (decode_person_ids(row.people), row.sealed, approval_associated_data(row.account, row.id))
        for row in rows
    )
    return [_DECODER.decode(content) for content in contents if content is not None]
