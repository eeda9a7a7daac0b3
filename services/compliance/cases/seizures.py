"""Plans the seizure of a confirmed hit's amount, and tracks its two signatures.

The cosigner endorses one exact transaction, so its fields are stored in the case's history before
either reviewer signs. The ledger shows which signatures exist. Any officer can therefore continue.
"""

import asyncio
from base64 import b64decode
from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple

from msgspec import Struct, json, msgpack
from sqlalchemy import Connection, select

from tallystick.contracts.aml.profile import STOPS_DEBITS
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.errors import bad_field_error
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Seize
from tallystick.services.compliance.cases.actions import require_text
from tallystick.services.compliance.cases.blocked_amount_queries import (
    BlockedAmount,
    find_stop_step,
    list_blocked_amounts,
)
from tallystick.services.compliance.cases.queries import require_case
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent, append_event
from tallystick.services.compliance.holds import load_payments_at
from tallystick.services.compliance.restrictions import find_customer, list_active_restrictions
from tallystick.services.database.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.database.queries.name_lookup import load_parties_by_account
from tallystick.services.database.queries.payment_lookup import find_positions_by_id
from tallystick.services.database.queries.rejection_advice import format_money
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.cases import CASE_EVENTS
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.authors import pseudonymize_subject


class _StoredPlan(Struct, frozen=True, tag=2, tag_field="format"):
    """A seizure's fields as JSON in its event's value. Bytes are written in hex."""

    reference: str
    asset: str
    amount_minor: int
    sender: str
    cosigner: str
    creditor: str
    valid_until_ms: int


class SeizureAccounts(NamedTuple):
    """The accounts that an officer chooses for a seizure."""

    sender: bytes
    cosigner: bytes
    creditor: bytes


@dataclass(frozen=True, slots=True)
class PlannedSeizure:
    """An unsigned seizure, and its progress on the ledger."""

    transaction: Seize
    digest: TxDigest
    is_endorsed: bool
    failure: str
    """Why this plan can no longer settle, or "" if it can."""


async def plan_seizure(
    books: Books,
    officer: Officer,
    number: int,
    blocked: BlockedAmount,
    accounts: SeizureAccounts,
    reason: str,
    now_ms: int,
) -> None:
    """Add a seizure to a case's history. Raises `Refused(BAD_FIELD)` if it could not settle."""
    reason = require_text(reason, "a reason for the seizure")
    await books.run_query(_check_accounts, officer, blocked, accounts)
    key = CaseKey(officer.bank, number)
    restriction = blocked.restriction
    asset = blocked.asset
    until_ms = now_ms + books.genesis.parameters.max_validity_ms // 2
    plan = _StoredPlan(
        restriction.reference.hex(),
        asset.code,
        blocked.amount_minor,
        accounts.sender.hex(),
        accounts.cosigner.hex(),
        accounts.creditor.hex(),
        until_ms,
    )
    text = (
        f"{format_money(blocked.amount_minor, asset.exponent)} {asset.code} from account "
        f"{blocked.account.hex()} into account {accounts.creditor.hex()}.\n{reason}"
    )
    author = await asyncio.to_thread(pseudonymize_subject, books.keys, officer.name)
    encoded_plan = json.encode(plan).decode()

    def write_event(connection: Connection) -> None:
        lock_access_log_head(connection, key.bank)
        require_case(connection, key)
        if find_stop_step(books.open_snapshot(connection), blocked) != "seize":
            raise bad_field_error("The amount cannot be seized now. Its case says why.")
        event = NewEvent(EventKind.SEIZURE, now_ms, author, encoded_plan, text=text)
        append_event(connection, books.keys, key, event)

    await books.database.write_durably(write_event)


def get_planned_seizure(
    snapshot: ReadSnapshot, officer: Officer, number: int, blocked: BlockedAmount, now_ms: int
) -> PlannedSeizure | None:
    """Return a case's latest plan to seize a blocked amount, if it has one."""
    seize = _load_latest_plan(snapshot, CaseKey(officer.bank, number), blocked)
    if seize is None:
        return None
    digest = Digester(Domain(seize.chain, genesis_hash(snapshot.genesis))).digest(seize)
    endorsements = _find_sent_transactions(snapshot, officer, seize.cosigner, digest)
    failure = ""
    if seize.amount_minor != blocked.amount_minor:
        failure = "The blocked amount has changed since the seizure was prepared."
    elif seize.valid_until_ms <= now_ms:
        failure = "The prepared seizure has expired."
    attempts = _find_sent_transactions(snapshot, officer, seize.account, seize.id)
    for payment in (*endorsements, *attempts):
        if payment.reason is not None and payment.reason is not RejectReason.ID_TAKEN:
            failure = f"The ledger rejected a signature. {payment.reason.sentence}"
    is_endorsed = any(endorsement.status is Status.SETTLED for endorsement in endorsements)
    return PlannedSeizure(seize, digest, is_endorsed, failure)


def find_cases_to_sign(
    snapshot: ReadSnapshot, officer: Officer, accounts: set[bytes], now_ms: int
) -> set[int]:
    """Return the cases with a seizure whose next signature is due from one of these accounts."""
    events = CASE_EVENTS.c
    query = select(events.case_number, events.value).where(
        events.bank == officer.bank,
        events.kind == EventKind.SEIZURE.value,
        events.time_ms > now_ms - snapshot.genesis.parameters.max_validity_ms // 2,
    )
    unsent = set()
    for number, value in snapshot.connection.execute(query).all() if accounts else ():
        sender = bytes.fromhex(_decode_plan(value).sender)
        if not _find_sent_transactions(snapshot, officer, sender, sha256(value.encode()).digest()):
            unsent.add(number)
    return {
        number
        for blocked in (list_blocked_amounts(snapshot, officer.viewer) if unsent else ())
        for number in unsent
        if blocked.step == "seize"
        and (plan := get_planned_seizure(snapshot, officer, number, blocked, now_ms))
        and not plan.failure
        and (plan.transaction.account if plan.is_endorsed else plan.transaction.cosigner)
        in accounts
    }


def _load_latest_plan(snapshot: ReadSnapshot, key: CaseKey, blocked: BlockedAmount) -> Seize | None:
    """Rebuild the `Seize` transaction from the case's newest plan for a blocked amount."""
    events = CASE_EVENTS.c
    reference = blocked.restriction.reference
    query = select(events.value).where(key.events(), events.kind == EventKind.SEIZURE.value)
    for encoded_plan in snapshot.connection.scalars(query.order_by(events.number.desc())).all():
        plan = _decode_plan(encoded_plan)
        if reference.hex().startswith(plan.reference) and plan.asset in ("", blocked.asset.code):
            return Seize(
                chain=chain_of(genesis_hash(snapshot.genesis)),
                lane=snapshot.genesis.lane,
                account=AccountId(bytes.fromhex(plan.sender)),
                id=PaymentId(sha256(encoded_plan.encode()).digest()),
                valid_until_ms=plan.valid_until_ms,
                payload_root=ZERO,
                holder=AccountId(blocked.account),
                creditor=AccountId(bytes.fromhex(plan.creditor)),
                asset=blocked.asset.code,
                amount_minor=plan.amount_minor,
                by_authority=False,
                reference=reference,
                cosigner=AccountId(bytes.fromhex(plan.cosigner)),
            )
    return None


def _decode_plan(value: str) -> _StoredPlan:
    """Decode a plan. The first format is a tuple with half of the reference, and maybe no asset."""
    if value.startswith("{"):
        return json.decode(value, type=_StoredPlan)
    prefix, sender, cosigner, creditor, amount_minor, until_ms, *asset = msgpack.decode(
        b64decode(value)
    )
    accounts = sender.hex(), cosigner.hex(), creditor.hex()
    return _StoredPlan(prefix.hex(), "".join(asset), amount_minor, *accounts, until_ms)


def _find_sent_transactions(
    snapshot: ReadSnapshot, officer: Officer, sender: bytes, id_: bytes
) -> list[IndexedPayment]:
    positions = find_positions_by_id(snapshot, officer.viewer, PaymentQuery(id=id_))
    payments = load_payments_at(snapshot, officer.viewer, positions).values()
    return [payment for payment in payments if payment.payer.account == sender]


def _check_accounts(
    snapshot: ReadSnapshot, officer: Officer, blocked: BlockedAmount, accounts: SeizureAccounts
) -> None:
    parties = load_parties_by_account(snapshot, accounts)
    for account in accounts:
        if account not in parties or parties[account].participant != officer.bank:
            raise bad_field_error(f"Your bank has no account {account.hex()}.")
    if accounts.sender == accounts.cosigner:
        raise bad_field_error(
            "A seizure needs two reviewers. Choose another account as the cosigner."
        )
    query = ControlQuery(account=accounts.creditor, limit=LIMIT_MAX)
    restrictions = list_active_restrictions(snapshot, officer.viewer, query).lines
    if accounts.creditor == blocked.account:
        raise bad_field_error("The blocked account must differ from the customer's account.")
    if not any(restriction.flags & STOPS_DEBITS for restriction in restrictions):
        raise bad_field_error(
            "The blocked account's debits are not stopped. Stop them on its controls page."
        )
    if find_customer(snapshot, officer.viewer, accounts.creditor) is not None:
        raise bad_field_error(
            "That account is linked to a customer. Choose one of your bank's own accounts."
        )
