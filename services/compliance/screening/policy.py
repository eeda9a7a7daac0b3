"""The rules of a bank's screening log, which says what its reviewers have signed.

As in the log of models, each entry has the hash of the previous one, two people sign with their own
keys, and fraud.toml pins an entry. An entry that only tightens screening needs no signature.
`signed_log` stores the entries.
"""

from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from tallystick.network.wire.keys import verify_spend_signature
from tallystick.services.compliance.screening.lists import EMBARGO_LIST
from tallystick.wallet.core.screening_statements import compute_statement_digest

Mark: TypeAlias = tuple[str, str, str]
"""A list entry's id, one of its names or identifiers, and a hash of what else affects a match."""
NAMES_STATED_MAX: Final = 20


class _Change(Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """The names of the subclasses and their fields are stored and signed."""


class Settings(_Change, frozen=True):
    """The weakest settings that the fraud service may use."""

    four_eyes: bool = False
    screening_threshold: int = 100
    require_payer_name: bool = False
    require_payee_name: bool = False
    removal_allowance: int = 0


class Start(_Change, frozen=True):
    """Turns the control on, with the lists and decisions that the bank has at that time."""

    reviewers: dict[str, bytes]
    settings: Settings
    lists: dict[str, list[Mark]]
    releases: dict[str, bytes]
    nonce: bytes
    replaces: str = ""
    """The pin of a lost log. The new log then counts only after an `Acceptance`."""


class Acceptance(_Change, frozen=True):
    """Accepts a log in place of a lost one."""


class Appointment(_Change, frozen=True):
    """Names the reviewers, and voids every signature that is not in the log yet."""

    reviewers: dict[str, bytes]
    nonce: bytes


class Listing(_Change, frozen=True):
    name: str
    marks: list[Mark]


class Delisting(_Change, frozen=True):
    name: str
    marks: list[Mark] | None
    """None removes the whole list."""


class Release(_Change, frozen=True):
    """Clears a hit, returns a payment or waives a step."""

    sentence: str
    content_hash: bytes


class Revocation(_Change, frozen=True):
    sentences: list[str]


Change: TypeAlias = (
    Settings | Start | Acceptance | Appointment | Listing | Delisting | Release | Revocation
)


class Entry(Struct, frozen=True, forbid_unknown_fields=True):
    """An entry of the log, or a proposal for one."""

    change: Change
    signatures: list[bytes] = []
    before: str = ""


def get_subject(change: Change) -> str:
    """Return what a change is about. Each entry voids the unused signatures on its subject."""
    if isinstance(change, Listing | Delisting):
        return f"list {change.name}"
    if isinstance(change, Release):
        return change.sentence
    return type(change).__name__


def format_marks(marks: Iterable[Mark]) -> list[str]:
    return sorted({f"{name} ({entry_id})" for entry_id, name, _ in marks})


class Policy(Struct):
    """The state after a log's entries. A bank without a log has the defaults."""

    settings: Settings = Settings()
    reviewers: dict[str, bytes] = {}
    lists: dict[str, frozenset[Mark]] = {}
    """What each list in force must contain."""
    removed_count: int = 0
    """The entries that were removed without signatures since the last signed removal."""
    releases: dict[str, tuple[bytes, str]] = {}
    """By sentence: the content's hash, and the statement that was signed."""
    revoked: set[str] = set()
    """The statements of the revoked releases."""
    replaces: str = ""
    needs_acceptance: bool = False
    error: str = ""
    """Why the entry after `head` is invalid."""
    head: str = ""
    length: int = 0
    epoch: str = ""
    latest: dict[str, str] = {}
    """The hash of the latest entry on each subject."""
    pins: dict[str, tuple[int, Collection[bytes]]] = {}
    """By hash: the number of each entry that can be pinned, and the reviewers' keys after it."""
    last_signed: dict[bytes, int] = {}
    """By key: the number of the last entry that it signed."""

    @property
    def is_enforced(self) -> bool:
        return self.settings.four_eyes or bool(self.error)

    def find_trust_error(self, pin: str, appointed: Collection[bytes] = ()) -> str:
        """Return why this is not the log that fraud.toml pins, or "".

        An appointment is unsigned, so after the pin only the pinned or `appointed` keys count.
        """
        if self.error or (pin and pin not in self.pins):
            return self.error or "it lacks the entry that fraud.toml pins"
        number, keys = self.pins.get(pin) or next(iter(self.pins.values()), (0, ()))
        signers = {key for key, last in self.last_signed.items() if last > number}
        return "it has a signer whom fraud.toml lacks" if signers - {*keys, *appointed} else ""

    def needs_signatures(self, change: Change) -> bool:
        """Return whether a change frees money or weakens screening."""
        old = self.settings
        if isinstance(change, Delisting):
            if change.marks is None or change.name == EMBARGO_LIST:
                return True
            is_emptied = not self.lists.get(change.name, frozenset()).difference(change.marks)
            count = self.removed_count + _count_entries(change.marks)
            return is_emptied or count > old.removal_allowance
        if isinstance(change, Settings):
            return (
                change.four_eyes < old.four_eyes
                or change.screening_threshold > old.screening_threshold
                or change.require_payer_name < old.require_payer_name
                or change.require_payee_name < old.require_payee_name
                or change.removal_allowance > old.removal_allowance
            )
        return isinstance(change, Release | Acceptance)

    def build_statement(self, change: Change) -> str:
        """Return the text that the reviewers sign. It is derived from the change alone."""
        latest = self.latest.get(get_subject(change))
        context = self.epoch, self.head if isinstance(change, Acceptance) else latest, change
        reference = sha256(msgspec.msgpack.encode(context)).hexdigest()
        return f"{self._describe(change)} Reference: {reference}"

    def find_signers(self, entry: Entry) -> dict[bytes, bytes]:
        """Return an entry's valid signatures, by the reviewer's key."""
        digest = compute_statement_digest(self.build_statement(entry.change))
        return {
            key: signature
            for signature in entry.signatures
            for key in self.reviewers.values()
            if verify_spend_signature(key, digest, signature)
        }

    def append(self, content: bytes) -> None:
        """Apply a stored entry. Raise `ValueError` if it breaks the rules."""
        entry = msgspec.msgpack.decode(content, type=Entry)
        change = entry.change
        if entry.before != self.head or isinstance(change, Start) == self.is_enforced:
            raise ValueError("does not follow the previous one")
        if is_signed := self.needs_signatures(change) or bool(entry.signatures):
            if len(signers := self.find_signers(entry)) < 2:
                raise ValueError("lacks the signatures of two reviewers")
            self.last_signed |= dict.fromkeys(signers, self.length + 1)
        pinned_state = self._get_pinned_state()
        self.head, self.length = sha256(content).hexdigest(), self.length + 1
        self._apply(change, is_signed)
        self.latest[get_subject(change)] = self.head
        if pinned_state != self._get_pinned_state():
            self.pins[self.head] = self.length, tuple(self.reviewers.values())

    def _get_pinned_state(self) -> object:
        """A new pin restarts the fraud service, so daily imports and decisions need none."""
        lists = set(self.lists), self.lists.get(EMBARGO_LIST)
        return self.settings, self.reviewers, lists, self.needs_acceptance

    def _apply(self, change: Change, is_signed: bool) -> None:
        match change:
            case Start():
                is_weak = change.settings.removal_allowance or not change.settings.four_eyes
                if is_weak or (change.replaces and change.releases):
                    raise ValueError("lacks the signatures of two reviewers")
                self.settings, self.reviewers = change.settings, change.reviewers
                self.lists = {name: frozenset(marks) for name, marks in change.lists.items()}
                self.releases = {
                    sentence: (content_hash, sentence + self.head)
                    for sentence, content_hash in change.releases.items()
                }
                self.replaces, self.needs_acceptance = change.replaces, bool(change.replaces)
                self.epoch, self.removed_count = self.head, 0
            case Acceptance():
                self.needs_acceptance = False
            case Appointment():
                self.reviewers, self.epoch = change.reviewers, self.head
            case Settings():
                self.settings = change
            case Listing(name, marks):
                self.lists[name] = self.lists.get(name, frozenset()).union(marks)
            case Delisting(name, removed) if removed is not None:
                self.lists[name] = self.lists.get(name, frozenset()).difference(removed)
                count = self.removed_count + _count_entries(removed)
                self.removed_count = 0 if is_signed else count
            case Delisting(name):
                self.lists.pop(name, None)
            case Release(sentence, content_hash):
                self.releases[sentence] = content_hash, self.build_statement(change)
            case Revocation(sentences):
                self.latest |= dict.fromkeys(sentences, self.head)
                for sentence in self.releases.keys() & sentences:
                    self.revoked.add(self.releases.pop(sentence)[1])

    def _describe(self, change: Change) -> str:
        if isinstance(change, Release):
            return change.sentence
        if isinstance(change, Settings):
            if not change.four_eyes:
                return "Stop requiring signatures to clear a hit or to weaken screening."
            return f"Change {_format_settings(self.settings)} to {_format_settings(change)}."
        if isinstance(change, Delisting):
            if change.marks is None:
                return f"Stop screening against the list {change.name}."
            names = format_marks(change.marks)
            omitted = len(names[NAMES_STATED_MAX:])
            return (
                f"Remove or alter in the list {change.name}: {'; '.join(names[:NAMES_STATED_MAX])}"
                f"{f' and {omitted:,} more' if omitted else ''}. Renew the allowance, of which "
                f"{self.removed_count} removals were used."
            )
        sizes = (f"{name} ({_count_entries(marks):,})" for name, marks in self.lists.items())
        return (
            f"Replace the lost screening log. Accept {_format_settings(self.settings)}, and these "
            f"lists and numbers of entries as complete: {', '.join(sizes)}."
        )


def _count_entries(marks: Iterable[Mark]) -> int:
    return len({entry_id for entry_id, _, _ in marks})


def _format_settings(settings: Settings) -> str:
    _, *values = msgspec.structs.asdict(settings).items()
    return "[" + ", ".join(f"{name} = {value}".lower() for name, value in values) + "]"
