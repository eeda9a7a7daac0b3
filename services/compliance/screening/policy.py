"""The rules of a bank's screening log, which says what its reviewers have signed.

As in the log of models, each entry has the hash of the previous one, two people sign with their own
keys, and fraud.toml pins an entry. An entry that only tightens screening needs no signature.
`signed_log` stores the entries.

Most entries release one hit or payment. Their signatures are verified when they are first used.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from tallystick.common.layered_map import LayeredMap
from tallystick.network.wire.keys import verify_spend_signature
from tallystick.services.compliance.screening.lists import EMBARGO_LIST
from tallystick.wallet.core.screening_statements import compute_statement_digest, describe_batch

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


class Batch(_Change, frozen=True):
    """Clears several hits with one signature of each reviewer. It needs feature level 2."""

    releases: list[Release]


class Revocation(_Change, frozen=True):
    sentences: list[str]


class Exemption(_Change, frozen=True):
    """Names the lists against which an instant payment's payer and payee are not screened. It
    needs feature level 2.
    """

    lists: list[str]


Change: TypeAlias = (
    Settings
    | Start
    | Acceptance
    | Appointment
    | Listing
    | Delisting
    | Release
    | Batch
    | Revocation
    | Exemption
)


class Entry(Struct, frozen=True, forbid_unknown_fields=True):
    """An entry of the log, or a proposal for one."""

    change: Change
    signatures: list[bytes] = []
    before: str = ""


_ENTRY: Final = msgspec.msgpack.Decoder(Entry)


class _Grant(Struct, gc=False):
    """An entry with releases, and the state of the log that its signatures cover."""

    number: int
    content: bytes
    epoch: str
    reviewers: Mapping[str, bytes]
    previous: Mapping[str, str] | None
    """The hash of the preceding entry on each sentence that had one."""
    signers: tuple[bytes, ...] | None = None

    def verify_signers(self) -> tuple[bytes, ...]:
        """Return the keys of the reviewers whose signatures are valid."""
        if self.signers is None:
            entry = _ENTRY.decode(self.content)
            statement = _build_release_statement(entry.change, self.epoch, self.previous or {})
            self.signers = tuple(_find_signers(statement, entry, self.reviewers))
        return self.signers

    def permits(self, release: Release) -> bool:
        releases = _list_releases(_ENTRY.decode(self.content).change)
        return release in releases and len(self.verify_signers()) >= 2


def get_subject(change: Change) -> str:
    """Return what a change is about. Each entry voids the unused signatures on its subject."""
    if isinstance(change, Listing | Delisting):
        return f"list {change.name}"
    if isinstance(change, Release):
        return change.sentence
    if isinstance(change, Batch):
        return f"batch {sha256(msgspec.msgpack.encode(change)).hexdigest()}"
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
    exempt_lists: Sequence[str] = ()
    """The lists of the latest `Exemption`."""
    inherited: LayeredMap[str, tuple[bytes, str] | None] = msgspec.field(default_factory=LayeredMap)
    """By sentence: the content's hash in `Start` and that entry's hash, or None once revoked."""
    revoked: frozenset[bytes] = frozenset()
    """The `identify_release` of each revoked release."""
    replaces: str = ""
    needs_acceptance: bool = False
    error: str = ""
    """Why the entry after `head` is invalid."""
    head: str = ""
    length: int = 0
    epoch: str = ""
    latest: LayeredMap[str, str | _Grant] = msgspec.field(default_factory=LayeredMap)
    """The latest entry on each subject: a release that is in force, or else the entry's hash."""
    pins: dict[str, tuple[int, Collection[bytes]]] = {}
    """By hash: the number of each entry that can be pinned, and the reviewers' keys after it."""
    last_signed: dict[bytes, int] = {}
    """By key: the number of the last entry that it signed, apart from releases."""
    last_eligible: dict[bytes, int] = {}
    """By key: the number of the last release that it may have signed."""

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
        is_foreign = self.has_other_signer({*keys, *appointed}, number)
        return "it has a signer whom fraud.toml lacks" if is_foreign else ""

    def has_other_signer(self, keys: Collection[bytes], after: int = 0) -> bool:
        """Return whether any other key has signed a change, or a release that is still in force,
        after the entry with this number.
        """
        if any(last > after and key not in keys for key, last in self.last_signed.items()):
            return True
        eligible = {key for key, last in self.last_eligible.items() if last > after}
        if not (others := eligible.difference(keys)):
            return False
        return any(
            others.intersection(grant.verify_signers())
            for grant in self.latest.values()
            if isinstance(grant, _Grant) and grant.number > after
        )

    def has_release(self, sentence: str) -> bool:
        """Return whether the log claims a release. Only `permits` verifies it."""
        return isinstance(self.latest.get(sentence), _Grant) or bool(self.inherited.get(sentence))

    def list_released_sentences(self) -> set[str]:
        return set(filter(self.has_release, (*self.latest, *self.inherited)))

    def permits(self, release: Release) -> bool:
        """Return whether two reviewers have signed a release, or it predates the log."""
        if isinstance(grant := self.latest.get(release.sentence), _Grant):
            return grant.permits(release)
        inherited = self.inherited.get(release.sentence)
        return inherited is not None and inherited[0] == release.content_hash

    def identify_release(self, sentence: str) -> bytes:
        """Return an id for a release in force, which a replay of its signatures would share."""
        context: object = self.inherited.get(sentence)
        if isinstance(grant := self.latest.get(sentence), _Grant):
            context = grant.epoch, (grant.previous or {}).get(sentence)
        return sha256(msgspec.msgpack.encode((sentence, context))).digest()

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
        if isinstance(change, Exemption):
            return not set(change.lists) <= set(self.exempt_lists)
        return isinstance(change, Release | Batch | Acceptance)

    def build_statement(self, change: Change) -> str:
        """Return the text that the reviewers sign. It is derived from the change alone."""
        if isinstance(change, Release | Batch):
            return _build_release_statement(change, self.epoch, self._find_previous_hashes(change))
        latest = self._find_latest_hash(get_subject(change))
        context = self.epoch, self.head if isinstance(change, Acceptance) else latest, change
        return _add_reference(self._describe(change), context)

    def find_signers(self, entry: Entry) -> dict[bytes, bytes]:
        """Return an entry's valid signatures, by the reviewer's key."""
        return _find_signers(self.build_statement(entry.change), entry, self.reviewers)

    def append(self, content: bytes) -> None:
        """Apply a stored entry. Raise `ValueError` if it breaks the rules."""
        entry = _ENTRY.decode(content)
        change = entry.change
        if entry.before != self.head or isinstance(change, Start) == self.is_enforced:
            raise ValueError("does not follow the previous one")
        if isinstance(change, Release | Batch):
            self._append_grant(entry, content)
            return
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

    def _append_grant(self, entry: Entry, content: bytes) -> None:
        if len(entry.signatures) < 2:
            raise ValueError("lacks the signatures of two reviewers")
        self.head, self.length = sha256(content).hexdigest(), self.length + 1
        previous = self._find_previous_hashes(entry.change) or None
        grant = _Grant(self.length, content, self.epoch, self.reviewers, previous)
        for release in _list_releases(entry.change):
            self.latest[release.sentence] = grant
        self.last_eligible |= dict.fromkeys(self.reviewers.values(), self.length)

    def _find_previous_hashes(self, change: Change) -> dict[str, str]:
        return {
            release.sentence: entry_hash
            for release in _list_releases(change)
            if (entry_hash := self._find_latest_hash(release.sentence))
        }

    def _find_latest_hash(self, subject: str) -> str | None:
        latest = self.latest.get(subject)
        return sha256(latest.content).hexdigest() if isinstance(latest, _Grant) else latest

    def _replace_releases(self, content_hashes: Mapping[str, bytes]) -> None:
        """Keep only the releases with which the control is turned on."""
        for subject in list(self.latest):
            self.latest[subject] = self._find_latest_hash(subject) or ""
        self.inherited = LayeredMap()
        for sentence, content_hash in content_hashes.items():
            self.inherited[sentence] = content_hash, self.head

    def _revoke(self, sentences: Sequence[str]) -> None:
        if released := list(filter(self.has_release, sentences)):
            self.revoked = self.revoked.union(map(self.identify_release, released))
        for sentence in sentences:
            self.latest[sentence] = self.head
            if sentence in self.inherited:
                self.inherited[sentence] = None

    def _get_pinned_state(self) -> object:
        """A new pin restarts the fraud service, so daily imports and decisions need none."""
        lists = set(self.lists), self.lists.get(EMBARGO_LIST)
        return self.settings, self.reviewers, lists, self.needs_acceptance, self.exempt_lists

    def _apply(self, change: Change, is_signed: bool) -> None:
        match change:
            case Start():
                is_weak = change.settings.removal_allowance or not change.settings.four_eyes
                if is_weak or (change.replaces and change.releases):
                    raise ValueError("lacks the signatures of two reviewers")
                self.settings, self.reviewers = change.settings, change.reviewers
                self.lists = {name: frozenset(marks) for name, marks in change.lists.items()}
                self._replace_releases(change.releases)
                self.exempt_lists = ()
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
            case Exemption(names):
                self.exempt_lists = tuple(names)
            case Revocation(sentences):
                self._revoke(sentences)

    def _describe(self, change: Change) -> str:
        if isinstance(change, Exemption):
            return (
                "Stop screening the payer and the payee of instant payments against these lists: "
                f"{', '.join(change.lists)}."
            )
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


def _list_releases(change: Change) -> list[Release]:
    if isinstance(change, Batch):
        return change.releases
    return [change] if isinstance(change, Release) else []


def _build_release_statement(change: Change, epoch: str, previous: Mapping[str, str]) -> str:
    if isinstance(change, Release):
        return _add_reference(change.sentence, (epoch, previous.get(change.sentence), change))
    text = describe_batch(release.sentence for release in _list_releases(change))
    return _add_reference(text, (epoch, previous, change))


def _add_reference(text: str, context: object) -> str:
    return f"{text} Reference: {sha256(msgspec.msgpack.encode(context)).hexdigest()}"


def _find_signers(
    statement: str, entry: Entry, reviewers: Mapping[str, bytes]
) -> dict[bytes, bytes]:
    digest = compute_statement_digest(statement)
    return {
        key: signature
        for signature in entry.signatures
        for key in reviewers.values()
        if verify_spend_signature(key, digest, signature)
    }


def _count_entries(marks: Iterable[Mark]) -> int:
    return len({entry_id for entry_id, _, _ in marks})


def _format_settings(settings: Settings) -> str:
    _, *values = msgspec.structs.asdict(settings).items()
    return "[" + ", ".join(f"{name} = {value}".lower() for name, value in values) + "]"
