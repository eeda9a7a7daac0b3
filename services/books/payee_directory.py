"""Reads and updates a bank's payee directory, checked against the ledger.

Only existing accounts can be added, and each is shown with its bank. The caller's token determines
the directory: bank staff use their own bank's, and customers and supervisors have none. Storage is
in the `personal_data` package. The API and web handlers check the scopes that a change requires.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from sqlalchemy import Connection, column, select, table

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries.name_lookup import parties_by_account
from tallystick.services.books.queries.payee_names import named
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.view_models import Party
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data import payee_directory as payees
from tallystick.services.personal_data.authors import conceal_principal
from tallystick.services.personal_data.payee_directory import AddPayeesResult, Entry, PayeeConflict
from tallystick.services.personal_data.payee_entry import Payee, parse_payee_query, payee_of
from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.vault import Vault

MATCHES_MAX: Final = 5
"""Maximum number of candidates returned when a text matches several payees."""

_GATEWAY: Final = table("iso_gateway", column("bank"))
"""The bank whose ISO 20022 gateway uses this store. The gateway owns the table."""


@dataclass(frozen=True, slots=True)
class DirectoryPayee:
    """A directory entry, with the ledger account and bank that it points to."""

    entry: Entry
    party: Party


@dataclass(frozen=True, slots=True)
class PayeeMatches:
    """The payees that match a search text."""

    payees: tuple[DirectoryPayee, ...]
    """One payee per matching account, at most `MATCHES_MAX`."""
    fault: str
    """Describes the problem if the text itself is malformed. Empty otherwise."""


def bank_of(viewer: Viewer) -> int:
    """Return the bank whose directory the viewer uses. Raises `Refused(FORBIDDEN)` if there is
    none.
    """
    if viewer.everything or viewer.bank is None:
        raise Refused(
            RejectReason.FORBIDDEN, "The payee directory is available only to the bank's own staff."
        )
    return viewer.bank


def has_gateway(look: ReadSnapshot, viewer: Viewer) -> bool:
    """Return whether the caller's bank has an ISO 20022 gateway that looks up payee accounts in the
    bank's directory.
    """
    return _has_gateway(look.connection, bank_of(viewer))


def _has_gateway(connection: Connection, bank: int) -> bool:
    return connection.execute(select(_GATEWAY).where(_GATEWAY.c.bank == bank)).first() is not None


def _check_gateway_scope(connection: Connection, bank: int, gateway_scope: bool) -> None:
    """Reject a change to the payee directory if the bank's ISO 20022 gateway relies on the
    directory and the caller's token lacks the `gateway` scope.

    The gateway pays without a review of the payee, so a change can redirect the bank's money.
    """
    if not gateway_scope and _has_gateway(connection, bank):
        raise Refused(
            RejectReason.FORBIDDEN,
            "Your bank's ISO 20022 gateway pays the accounts in this directory. Changing it requires"
            " the scope gateway, in addition to submit and read:own.",
        )


def vault_of(books: Books | ReadSnapshot) -> Vault:
    return present(books.vault, "the payee directory requires a vault, but none is configured")


def listed(
    look: ReadSnapshot, viewer: Viewer, before: bytes | None, limit: int, *, ended: bool
) -> list[DirectoryPayee]:
    """Return one page of the payee directory of the viewer's bank."""
    bank, vault = bank_of(viewer), vault_of(look)
    found = payees.listed(look.connection, vault, bank, before=before, limit=limit, ended=ended)
    return _known(look, found)


def match_payees(look: ReadSnapshot, viewer: Viewer, texts: Sequence[str]) -> list[PayeeMatches]:
    """Return the matching payees for each text. The user must choose if a text matches several."""
    readings = [parse_payee_query(text) for text in texts]
    marks = {mark for reading in readings for mark in reading.marks}
    by_mark = payees.find(look.connection, vault_of(look), bank_of(viewer), marks)
    entries = {each.id: each for some in by_mark.values() for each in some}
    known = {each.entry.id: each for each in _known(look, list(entries.values()))}
    return [
        PayeeMatches(
            _candidates(
                [known[each.id] for mark in reading.marks for each in by_mark.get(mark, ())]
            ),
            reading.fault,
        )
        for reading in readings
    ]


def _candidates(found: Sequence[DirectoryPayee]) -> tuple[DirectoryPayee, ...]:
    """Return one payee per account, limited to `MATCHES_MAX`."""
    return tuple({each.party.account: each for each in reversed(found)}.values())[:MATCHES_MAX]


def resolve_payee(look: ReadSnapshot, viewer: Viewer, text: str) -> Party:
    """Resolve an account id, or a name, IBAN or number in the bank's directory, to exactly one
    payee.

    Raises `Refused(BAD_FIELD)` if the text matches no payee or several.
    """
    has_directory = viewer.bank is not None and not viewer.everything
    try:
        account = parse_account(text)
    except Refused:
        if not has_directory:
            raise
        (found,) = match_payees(look, viewer, [text])
        if len(found.payees) == 1:
            return replace(found.payees[0].party, name=found.payees[0].entry.payee.name)
        if found.payees:
            several = (
                f"{text!r} matches several payees in your directory. Enter the account id or "
                "the IBAN instead."
            )
            raise Refused(RejectReason.BAD_FIELD, several) from None
        why = (
            found.fault or "is neither an account id (40 hex digits) nor a payee in your directory"
        )
        raise Refused(RejectReason.BAD_FIELD, f"{text!r} {why}.") from None
    party = parties_by_account(look, [account]).get(account, Party(account, None, ""))
    return named(look, viewer, {0: party})[0]


async def put(
    books: Books,
    viewer: Viewer,
    typed: Sequence[Mapping[str, str]],
    now_ms: int,
    *,
    replace: bool = False,
    check: bool = False,
    gateway_scope: bool = False,
) -> AddPayeesResult:
    """Validate payees and add them to the directory of the viewer's bank.

    Each item has the keys `name`, `account`, `iban`, `bic` and `number`. If any item is invalid,
    none is added.
    """
    bank, vault = bank_of(viewer), vault_of(books)
    read, wrong = _read(typed)
    exists, shared = await books.ask(
        _existing_and_root_accounts, {payee.account for _, payee in read}
    )
    for place, payee in read:
        if payee.account not in exists:
            wrong.append(
                PayeeConflict(
                    place,
                    "account",
                    "the account was not found on the ledger; if it was just opened, try "
                    "again shortly",
                )
            )
        elif payee.is_bank and payee.account not in shared:
            sentence = (
                "a payee with only a BIC must use a bank's root account; add the payee's IBAN or "
                "account number"
            )
            wrong.append(PayeeConflict(place, "bic", sentence))
    if wrong:
        return AddPayeesResult(
            wrong=tuple(sorted(wrong, key=lambda each: each.place))[: payees.CONFLICTS_MAX]
        )

    def work(connection: Connection) -> AddPayeesResult:
        _check_gateway_scope(connection, bank, gateway_scope)
        new = [payee for _, payee in read]
        author = conceal_principal(vault, viewer.name)
        return payees.add(
            connection, vault, bank, new, shared, author, now_ms, replace=replace, check=check
        )

    return await books.database.keep(work)


async def remove(
    books: Books, viewer: Viewer, id_: bytes, now_ms: int, *, gateway_scope: bool = False
) -> None:
    """Deactivate an entry in the payee directory of the viewer's bank."""
    bank = bank_of(viewer)

    def work(connection: Connection) -> None:
        _check_gateway_scope(connection, bank, gateway_scope)
        author = conceal_principal(vault_of(books), viewer.name)
        payees.remove(connection, bank, id_, author, now_ms)

    await books.database.keep(work)


def _read(
    typed: Sequence[Mapping[str, str]],
) -> tuple[list[tuple[int, Payee]], list[PayeeConflict]]:
    """Parse the submitted payees. Return the valid ones with their indexes, and the errors for the
    rest.
    """
    found: list[tuple[int, Payee]] = []
    wrong: list[PayeeConflict] = []
    for place, each in enumerate(typed):
        try:
            account = parse_account(each["account"])
        except Refused as refused:
            wrong.append(PayeeConflict(place, "account", refused.detail))
            continue
        others = {field: each.get(field, "") for field in ("iban", "bic", "number")}
        try:
            found.append((place, payee_of(each["name"], account, **others)))
        except Refused as refused:
            field, sentence = refused.facts["field"], refused.facts["sentence"]
            wrong.append(PayeeConflict(place, str(field), str(sentence)))
    return found, wrong


def _existing_and_root_accounts(
    look: ReadSnapshot, named: Collection[bytes]
) -> tuple[set[bytes], set[bytes]]:
    """Return the accounts that exist, and the subset that are banks' root accounts.

    A bank's root account receives payments on behalf of all its customers.
    """
    accounts = look.tables.accounts.c
    rows = [
        row
        for some in batched(named)
        for row in look.connection.execute(
            select(accounts.account, accounts.serial).where(
                accounts.account.in_(some), accounts.participant.is_not(None)
            )
        )
    ]
    return {row.account for row in rows}, {row.account for row in rows if row.serial == 0}


def _known(look: ReadSnapshot, entries: Sequence[Entry]) -> list[DirectoryPayee]:
    people = parties_by_account(look, {each.payee.account for each in entries})
    nobody = {each.payee.account: Party(each.payee.account, None, "") for each in entries}
    return [DirectoryPayee(each, (nobody | dict(people))[each.payee.account]) for each in entries]
