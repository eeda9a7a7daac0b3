"""The rules of a bank's screening log, which says what its reviewers have signed.

As in the log of models, each entry has the hash of the previous one, two people sign with their own
keys, and fraud.toml pins an entry. An entry that only tightens screening needs no signature.
`signed_log` stores the entries.

Most entries release one hit or payment. Only their hashes stay in memory, and they are read and
verified when they are used.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Struct

from tallystick.network.wire.keys import verify_spend_signature
from tallystick.services.compliance.screening.lists import EMBARGO_LIST
from tallystick.services.compliance.screening.log_index import Effect, LogIndex, Mention
from tallystick.wallet.core.screening_statements import compute_statement_digest, describe_batch

Mark: TypeAlias = tuple[str, str, str]
"""A list entry's id, one of its names or identifiers, and a hash of what else affects a match."""
EntryReader: TypeAlias = Callable[[int], bytes]
"""Returns the stored content of the entry with a number, which may have been edited."""
NAMES_STATED_MAX: Final = 20


EXEMPTION_SCOPE: Final = (
    "This covers only payments in euro between banks in the EEA. Only lists of the EU's targeted "
    "financial restrictive measures qualify (Article 5d of Regulation (EU) 260/2012), and no UN, "
    "US, UK, national or internal list."
)


class _Change(Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """The names of the subclasses and their fields are stored and signed."""


class Settings(_Change, frozen=True):
    """The weakest settings that the fraud service may use."""

    four_eyes: bool = False
    """False before the log starts, and in the stored entries with which reviewers ended a log under
    releases up to 0.6.0. A `Start` follows such an entry.
    """
    screening_threshold: int = 100
    require_payer_name: bool = False
    require_payee_name: bool = False
    removal_allowance: int = 0


class Start(_Change, frozen=True):
    """Starts the log, with the lists and decisions that the bank has at that time."""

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
    """Clears several hits with one signature of each reviewer."""

    releases: list[Release]


class Revocation(_Change, frozen=True):
    sentences: list[str]


class Exemption(_Change, frozen=True, omit_defaults=True):
    """Names the lists against which an instant payment's payer and payee are not screened."""

    lists: list[str]
    states_scope: bool = False
    """Whether the signed text includes `EXEMPTION_SCOPE`, which applies either way. Signatures
    from release 0.6.0 are over a text without it.
    """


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


_GRANT: Final = Release, Batch
_ENTRY: Final = msgspec.msgpack.Decoder(Entry)


class _Epoch(NamedTuple):
    """An entry that names the reviewers. Each signature is valid in only one epoch."""

    number: int = 0
    hash: str = ""
    keys: tuple[bytes, ...] = ()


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
    replaces: str = ""
    needs_acceptance: bool = False
    error: str = ""
    """Why the entry after `head` is invalid."""
    head: str = ""
    length: int = 0
    epochs: tuple[_Epoch, ...] = (_Epoch(),)
    start_number: int = 0
    """The number of the latest `Start`, which ends every release before it."""
    index: LogIndex = msgspec.field(default_factory=LogIndex)
    pins: dict[str, tuple[int, Collection[bytes]]] = {}
    """By hash: the number of each entry that can be pinned, and the reviewers' keys after it."""
    last_signed: dict[bytes, int] = {}
    """By key: the number of the last entry that it signed, apart from releases."""

    @property
    def is_started(self) -> bool:
        """Whether the bank has a log, valid or not. Without one, nothing can be released."""
        return self.settings.four_eyes or bool(self.error)

    @property
    def epoch(self) -> str:
        return self.epochs[-1].hash

    def find_trust_error(
        self, read: EntryReader, pin: str, appointed: Collection[bytes] = ()
    ) -> str:
        """Return why this is not the log that fraud.toml pins, or "".

        An appointment is unsigned, so after the pin only the pinned or `appointed` keys count.
        """
        if self.error or (pin and pin not in self.pins):
            return self.error or "it lacks the entry that fraud.toml pins"
        number, keys = self.pins.get(pin) or next(iter(self.pins.values()), (0, ()))
        is_foreign = self.has_other_signer(read, {*keys, *appointed}, number)
        return "it has a signer whom fraud.toml lacks" if is_foreign else ""

    def has_other_signer(self, read: EntryReader, keys: Collection[bytes], after: int = 0) -> bool:
        """Return whether any other key has signed an entry after the one with this number."""
        if any(last > after and key not in keys for key, last in self.last_signed.items()):
            return True
        epochs = self.epochs[self.epochs.index(self._find_epoch(after)) :]
        if not (others := {key for epoch in epochs for key in epoch.keys}.difference(keys)):
            return False
        first = max(after, min(epoch.number for epoch in epochs if others.intersection(epoch.keys)))
        grants = (item for item in self.index if item.effect == Effect.RELEASES)
        for grant in {item.number: item for item in grants if item.number > first}.values():
            entry = _read_entry(read, grant)
            if entry is None or others.intersection(self._verify_grant(entry, grant.number)):
                return True
        return False

    def has_release(self, sentence: str) -> bool:
        """Return whether the log claims a release. Only `permits` verifies it."""
        return self._find_release(sentence) is not None

    def permits(self, read: EntryReader, release: Release) -> bool:
        """Return whether two reviewers have signed a release, or the log's start has adopted it."""
        if not self.is_started or (mention := self._find_release(release.sentence)) is None:
            return False
        if mention.effect == Effect.INHERITS:
            return mention.hash == release.content_hash
        entry = _read_entry(read, mention)
        if entry is None or release not in _list_releases(entry.change):
            return False
        return len(self._verify_grant(entry, mention.number)) >= 2

    def identify_release(self, sentence: str) -> bytes:
        """Return an id for a release in force, which a replay of its signatures would share."""
        history = self.index.find(sentence)
        return self._identify(history[-1], history) if history else b""

    def iter_lost_revocations(self, other: "Policy") -> Iterator[bytes]:
        """Yield the ids of the releases that have ended in this log, but maybe not in another."""
        for history in self.index.iter_lost_histories(other.index):
            for mention in history:
                if mention.effect != Effect.VOIDS and mention.number < history[-1].number:
                    yield self._identify(mention, history)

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
            return self._build_release_statement(change, self.length + 1)
        latest = _find_previous_hash(self.index.find(get_subject(change)), self.length + 1)
        context = self.epoch, self.head if isinstance(change, Acceptance) else latest, change
        return _add_reference(self._describe(change), context)

    def find_signers(self, entry: Entry) -> dict[bytes, bytes]:
        """Return an entry's valid signatures, by the reviewer's key."""
        return _find_signers(self.build_statement(entry.change), entry, self.reviewers.values())

    def append(self, content: bytes) -> None:
        """Apply a stored entry. Raise `ValueError` if it breaks the rules."""
        entry = _ENTRY.decode(content)
        change = entry.change
        if entry.before != self.head or isinstance(change, Start) == self.is_started:
            raise ValueError("does not follow the previous one")
        if isinstance(change, _GRANT):
            self._append_grant(entry, content)
            return
        if is_signed := self.needs_signatures(change) or bool(entry.signatures):
            if len(signers := self.find_signers(entry)) < 2:
                raise ValueError("lacks the signatures of two reviewers")
            self.last_signed |= dict.fromkeys(signers, self.length + 1)
        pinned_state = self._get_pinned_state()
        self.head, self.length = sha256(content).hexdigest(), self.length + 1
        self._apply(change, is_signed)
        for subject in (
            change.sentences if isinstance(change, Revocation) else [get_subject(change)]
        ):
            self.index.add(subject, self.length, Effect.VOIDS, bytes.fromhex(self.head))
        if pinned_state != self._get_pinned_state():
            self.pins[self.head] = self.length, tuple(self.reviewers.values())

    def _append_grant(self, entry: Entry, content: bytes) -> None:
        if len(entry.signatures) < 2:
            raise ValueError("lacks the signatures of two reviewers")
        digest = sha256(content).digest()
        self.head, self.length = digest.hex(), self.length + 1
        for release in _list_releases(entry.change):
            self.index.add(release.sentence, self.length, Effect.RELEASES, digest)

    def _find_release(self, sentence: str) -> Mention | None:
        history = self.index.find(sentence)
        if not history or history[-1].effect == Effect.VOIDS:
            return None
        return history[-1] if history[-1].number >= self.start_number else None

    def _find_epoch(self, number: int) -> _Epoch:
        return next(epoch for epoch in reversed(self.epochs) if epoch.number <= number)

    def _identify(self, mention: Mention, history: Sequence[Mention]) -> bytes:
        context = (
            self._find_epoch(mention.number).hash,
            _find_previous_hash(history, mention.number),
        )
        return sha256(msgspec.msgpack.encode((mention.key, mention.effect, context))).digest()

    def _verify_grant(self, entry: Entry, number: int) -> Collection[bytes]:
        """Return the keys of the reviewers who have signed the entry with this number."""
        statement = self._build_release_statement(entry.change, number)
        return _find_signers(statement, entry, self._find_epoch(number).keys)

    def _build_release_statement(self, change: Change, number: int) -> str:
        epoch = self._find_epoch(number).hash
        sentences = [release.sentence for release in _list_releases(change)]
        previous = {text: _find_previous_hash(self.index.find(text), number) for text in sentences}
        if isinstance(change, Release):
            return _add_reference(change.sentence, (epoch, previous[change.sentence], change))
        return _add_reference(describe_batch(sentences), (epoch, previous, change))

    def _appoint(self, reviewers: dict[str, bytes]) -> None:
        self.reviewers = reviewers
        self.epochs += (_Epoch(self.length, self.head, tuple(reviewers.values())),)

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
                self.settings = change.settings
                self._appoint(change.reviewers)
                self.lists = {name: frozenset(marks) for name, marks in change.lists.items()}
                for sentence, content_hash in change.releases.items():
                    self.index.add(sentence, self.length, Effect.INHERITS, content_hash)
                self.exempt_lists = ()
                self.replaces, self.needs_acceptance = change.replaces, bool(change.replaces)
                self.start_number, self.removed_count = self.length, 0
            case Acceptance():
                self.needs_acceptance = False
            case Appointment():
                self._appoint(change.reviewers)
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

    def _describe(self, change: Change) -> str:
        if isinstance(change, Exemption):
            text = (
                "Stop screening the payer and the payee of instant payments against these lists: "
                f"{', '.join(change.lists)}."
            )
            return f"{text} {EXEMPTION_SCOPE}" if change.states_scope else text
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


def list_sentences(content: bytes) -> list[str]:
    """Return the sentences that a stored entry releases."""
    change = _ENTRY.decode(content).change
    if isinstance(change, Start):
        return list(change.releases)
    return [release.sentence for release in _list_releases(change)]


def _list_releases(change: Change) -> list[Release]:
    if isinstance(change, Batch):
        return change.releases
    return [change] if isinstance(change, Release) else []


def _read_entry(read: EntryReader, mention: Mention) -> Entry | None:
    """Return an entry, or None if it has been edited since the chain was checked."""
    content = read(mention.number)
    return _ENTRY.decode(content) if sha256(content).digest() == mention.hash else None


def _find_previous_hash(history: Sequence[Mention], number: int) -> str | None:
    earlier = [item for item in history if item.number < number and item.effect != Effect.INHERITS]
    return earlier[-1].hash.hex() if earlier else None


def _add_reference(text: str, context: object) -> str:
    return f"{text} Reference: {sha256(msgspec.msgpack.encode(context)).hexdigest()}"


def _find_signers(statement: str, entry: Entry, keys: Collection[bytes]) -> dict[bytes, bytes]:
    digest = compute_statement_digest(statement)
    return {
        key: signature
        for signature in entry.signatures
        for key in keys
        if _verify_signature(key, digest, signature)
    }


@lru_cache(maxsize=4_096)
def _verify_signature(key: bytes, digest: bytes, signature: bytes) -> bool:
    return verify_spend_signature(key, digest, signature)


def _count_entries(marks: Iterable[Mark]) -> int:
    return len({entry_id for entry_id, _, _ in marks})


def _format_settings(settings: Settings) -> str:
    _, *values = msgspec.structs.asdict(settings).items()
    return "[" + ", ".join(f"{name} = {value}".lower() for name, value in values) + "]"
