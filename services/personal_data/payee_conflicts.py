"""Decides which payees may be added to a directory, and which entries they replace.

An IBAN or an account number belongs to one entry. So does the name of a payee who has neither,
unless the user states that the payee has several accounts.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from tallystick.services.personal_data.identifiers import name_identifier
from tallystick.services.personal_data.payee_entry import Payee

ExistingPayees = Mapping[str, Mapping[bytes, Payee]]
"""The current entries for each identifier, by their ids."""


@dataclass(frozen=True, slots=True)
class PayeeConflict:
    """A conflict that prevents a payee from being added."""

    place: int
    """The zero-based index of the payee in the request."""
    field: str
    sentence: str


@dataclass(slots=True)
class AdditionPlan:
    """The changes and conflicts that would result from adding a list of payees."""

    new: list[Payee] = field(default_factory=list)
    replaced_ids: set[bytes] = field(default_factory=set)
    """The ids of the entries that the new payees replace."""
    replaceable: list[PayeeConflict] = field(default_factory=list)
    """Conflicts with those entries, which the user must agree to replace."""
    unresolvable: list[PayeeConflict] = field(default_factory=list)
    """Conflicts that replacing cannot resolve, such as duplicates within the list."""


def plan_additions(
    payees: Sequence[Payee], existing: ExistingPayees, *, additional: bool
) -> AdditionPlan:
    """Plan to add payees. A name may have several accounts if `additional` is set, or if the list
    contains each of them.
    """
    plan = AdditionPlan()
    first_by_key = dict[object, Payee]()
    listed_accounts = {(name_identifier(payee.name), payee.account) for payee in payees}
    seen: set[Payee] = set()
    for index, payee in enumerate(payees):
        name = name_identifier(payee.name)
        same_name = existing.get(name, {})
        if payee in seen or any(_entry_covers_payee(entry, payee) for entry in same_name.values()):
            continue
        seen.add(payee)
        plan.new.append(payee)
        for identifier in payee.unique_identifiers or (name,):
            kind = identifier.partition(":")[0]
            entries = existing.get(identifier, {})
            key = (identifier, payee.account) if identifier == name else identifier
            first_payee = first_by_key.setdefault(key, payee)
            if first_payee is not payee:
                plan.unresolvable.append(
                    PayeeConflict(index, kind, _describe_duplicate(first_payee))
                )
                continue
            # An entry that only gains details is replaced without a conflict.
            completed_ids = {
                id_ for id_, entry in entries.items() if _payee_extends_entry(entry, payee)
            }
            conflicting = {
                id_: entry
                for id_, entry in entries.items()
                if not completed_ids
                and (
                    identifier != name
                    or (entry.account == payee.account and not entry.unique_identifiers)
                    or not (additional or (name, entry.account) in listed_accounts)
                )
            }
            plan.replaced_ids |= completed_ids | conflicting.keys()
            if conflicting:
                conflicts = plan.replaceable if len(conflicting) == 1 else plan.unresolvable
                message = _describe_conflict(payee, list(conflicting.values()))
                conflicts.append(PayeeConflict(index, kind, message))
    return plan


def _strip_details(payee: Payee) -> Payee:
    return replace(payee, customer_type="", birth_date="", country="")


def _entry_covers_payee(entry: Payee, payee: Payee) -> bool:
    """Return whether an entry of the same name already has all of a payee's data."""
    is_same = _strip_details(payee) == _strip_details(entry) or (
        not payee.unique_identifiers and payee.account == entry.account
    )
    return is_same and payee.details.items() <= entry.details.items()


def _payee_extends_entry(entry: Payee, payee: Payee) -> bool:
    """Return whether a payee is an entry with further details."""
    is_same = _strip_details(payee) == _strip_details(entry)
    return is_same and entry.details.items() <= payee.details.items()


def _describe_duplicate(first: Payee) -> str:
    remedy = (
        "keep it in one row, and leave it empty for the payee's other accounts"
        if first.unique_identifiers
        else "keep one of the rows"
    )
    return f"appears twice, also for {first.name} at {first.account.hex()}; {remedy}"


def _describe_conflict(payee: Payee, others: Sequence[Payee]) -> str:
    if len(others) > 1:
        return (
            f"is already used by {len(others)} payees; add an IBAN, add this as an additional "
            "account, or remove those entries"
        )
    other = others[0]
    may_be_additional = not payee.unique_identifiers and payee.account != other.account
    alternative = "add this as an additional account, " if may_be_additional else ""
    return (
        f"is already in the directory, for {other.name} at {other.account.hex()}; replace that "
        f"entry, {alternative}or remove it first"
    )
