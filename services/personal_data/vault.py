"""Encrypts personal data with a key per data subject, so that destroying the key erases every copy.

    vault = open_vault(config, source)
    payer = vault.person(iban_mark("DE89 …"), name_mark("Erika Mustermann"))
    payee = vault.person(account_mark(account))
    sealed = vault.seal([payer, payee], document, "message")
    vault.open([payer, payee], sealed, "message")  # None once either has been erased

A record about several people can be decrypted only with all of their keys. `key_database` stores
the keys, `person_keys` groups identifiers into people, and `record_kinds` defines what is listed
and erased.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from os import urandom
from pathlib import Path
from typing import Final, NewType

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from sqlalchemy import Connection, delete, func, insert, select, update

from tallystick.network.wire.errors import OperationalError, invariant
from tallystick.services.personal_data import person_keys as persons
from tallystick.services.personal_data.identifier_cipher import MarkCipher
from tallystick.services.personal_data.identifiers import (
    NAME,
    USER,
    marks_for_query,
    name_mark,
    normalized_account_number,
)
from tallystick.services.personal_data.key_database import Keys, open_keys, store_secret
from tallystick.services.personal_data.key_location import Settings, keys_url
from tallystick.services.personal_data.key_upgrade import missing, pair
from tallystick.services.personal_data.person_keys import (
    ERASURES,
    HOLDS,
    KEY_BYTES,
    SCRUBS_DUE,
    SECRETS,
    STORES,
)

PersonId = NewType("PersonId", bytes)
"""The opaque id of a data subject: 16 random bytes."""
Sealing = tuple[Sequence[PersonId], bytes, str]
"""The data subjects, the bytes to encrypt or decrypt, and the purpose (associated data)."""

KEY_CACHE_S: Final = 5.0
"""Lifetime of the key cache. Another process may still decrypt for this long after an erasure."""
KEY_CACHE_MAX: Final = 5_000
"""Maximum number of cached keys, not counting those needed by the current call."""
TOKEN_BYTES: Final = 16
_SEALED: Final = b"\x01"
"""The format byte at the start of every ciphertext."""
_NONCE_BYTES: Final = 12
_HEAD: Final = len(_SEALED) + _NONCE_BYTES
_ABOUT: Final = b"tallystick/people/1"


class Erased(OperationalError):
    """A data subject of the record has just been erased. Look up its subjects again and retry."""


def open_vault(config: Settings, source: Path) -> "Vault":
    """Open the vault for the books service configured in the file `source`.

    The keys are created when the books service first starts.
    """
    folder = source.parent.resolve()
    keys = open_keys(keys_url(config), folder)
    return Vault(keys, read_secret=lambda: store_secret(config.database, folder))


class _KeyCache:
    """A cache of recently read keys and secrets."""

    def __init__(self, now_s: float) -> None:
        self.since_s = now_s
        self.keys: dict[bytes, bytes] = {}
        self.ciphers: dict[tuple[bytes, ...], AESGCMSIV] = {}
        self.secrets: tuple[bytes, ...] = ()
        self.users: dict[bytes, str] = {}


class Vault:
    """Encrypts, indexes and erases personal data. Safe to use from multiple threads and
    processes.
    """

    def __init__(
        self,
        keys: Keys,
        clock_s: Callable[[], float] = time.monotonic,
        read_secret: Callable[[], bytes | None] = lambda: None,
    ) -> None:
        """Set up the vault on a database of encryption keys.

        `read_secret` fetches the secret from the main database if it is needed before `begin` is
        called.
        """
        self.keys = keys
        self._clock_s = clock_s
        self._read_secret = read_secret
        self._mark_cipher: MarkCipher | None = None
        self._remembered: _KeyCache | None = None
        self._forgetting: threading.Timer | None = None

    def begin(self, secret: bytes | None = None) -> bytes:
        """Create or migrate the key database, and return the secret that pairs it with the main
        database (the store).

        Args:
            secret: The secret that the store holds, or None for a new store.

        Raises:
            OperationalError: The keys of that store are not in this key database.
        """
        if secret is not None and not self.keys.exists():
            raise OperationalError(missing(self.keys.where))
        self.keys.make()
        paired = self.keys.write(lambda connection: pair(connection, secret, self.keys.where))
        self._mark_cipher = MarkCipher(paired)
        return paired

    @property
    def mark_cipher(self) -> MarkCipher:
        """The cipher that encrypts personal identifiers, such as names and IBANs.

        The first access opens a transaction on the key database, so it must not happen inside one.
        """
        if self._mark_cipher is None:
            unsaved = select(STORES.c.secret).where(STORES.c.secret.is_not(None))
            secret = self._read_secret() or self.keys.read(lambda keys: keys.scalar(unsaved))
            if secret is None:
                raise OperationalError(
                    f"the key database at {self.keys.where} cannot be used without its store "
                    "(the books database); restore the store with `tallystick books restore`"
                )
            return MarkCipher(self.begin(secret))
        return self._mark_cipher

    def drop_store_secret(self) -> None:
        """Delete the key database's temporary copy of the secret that pairs it with the main
        database. The main database must already have saved the secret durably.
        """
        own = STORES.c.fingerprint == self.mark_cipher.fingerprint, STORES.c.secret.is_not(None)

        def drop(connection: Connection) -> None:
            if connection.execute(update(STORES).where(*own).values(secret=None)).rowcount:
                persons.request_scrub(connection)

        self.keys.write(drop)

    def person(self, *marks: str) -> PersonId:
        """Return the id of the person with these identifiers, creating or merging people as needed.

        Afterwards, all of the identifiers belong to that person. A shared name never merges people.
        """
        return self.persons([marks])[0]

    def persons(self, each: Sequence[Sequence[str]]) -> list[PersonId]:
        """Return the person's id for each set of identifiers. This is the batch form of
        `person`.
        """
        cipher = self.mark_cipher
        found = self.keys.read(lambda connection: persons.known(connection, cipher, each))
        new = [marks for marks, person in zip(each, found, strict=True) if person is None]
        noted = iter(
            self.keys.write(lambda connection: persons.note(connection, cipher, new)) if new else ()
        )
        return [PersonId(next(noted) if person is None else person) for person in found]

    def living(self, people: Iterable[PersonId]) -> set[PersonId]:
        """Return those of these people who have not been erased."""
        wanted = set(people)
        if not wanted:
            return wanted
        keys = self.keys.read(lambda connection: persons.keys_of(connection, wanted))
        return wanted.intersection(keys)

    def known(self, mark: str) -> PersonId | None:
        """Return the person with this identifier, or None if there is no match or more than one."""
        found = self.found(mark)
        return found[0] if len(found) == 1 else None

    def found(self, mark: str) -> list[PersonId]:
        """Return every person who has this identifier."""
        cipher = self.mark_cipher
        return [
            PersonId(each)
            for each in self.keys.read(lambda connection: persons.found(connection, cipher, mark))
        ]

    def meant(self, text: str) -> list[PersonId]:
        """Return every person who matches a search text.

        The text may be a name, an IBAN, a ledger account, or an account number with or without its
        bank (`BIC/number`). `name:Erika Mustermann` matches only a person who is known by nothing
        but that name.
        """
        cipher = self.mark_cipher

        def read(connection: Connection) -> list[PersonId]:
            if text.startswith(NAME):
                alone = persons.known(connection, cipher, [[name_mark(text.removeprefix(NAME))]])
                return [PersonId(each) for each in alone if each is not None]
            typed = [text] if text.startswith(USER) else marks_for_query(text)
            each = {one for mark in typed for one in persons.found(connection, cipher, mark)}
            if number := normalized_account_number(text):
                each.update(persons.with_number(connection, cipher, number))
            return sorted(map(PersonId, each))

        return self.keys.read(read)

    def same(self, person: PersonId) -> tuple[tuple[PersonId, ...], tuple[str, ...]]:
        """Return all ids and identifiers of a person. Both are empty after an erasure."""
        cipher = self.mark_cipher

        def read(connection: Connection) -> tuple[tuple[PersonId, ...], tuple[str, ...]]:
            ids = persons.ids_of(connection, person)
            return tuple(map(PersonId, ids)), tuple(persons.marks_of(connection, cipher, ids))

        return self.keys.read(read)

    def users(self, people: Collection[PersonId]) -> dict[bytes, str]:
        """Return the user name (the subject of their access token) for each of these person ids,
        omitting users who have been erased.
        """
        remembered = self._fresh().users
        found: dict[bytes, str] = {id_: remembered[id_] for id_ in people if id_ in remembered}
        if wanted := [id_ for id_ in people if id_ not in found]:
            cipher = self.mark_cipher
            marks = self.keys.read(lambda keys: persons.marks_by_id(keys, cipher, wanted))
            found |= {id_: mark.removeprefix(USER) for id_, mark in marks if mark.startswith(USER)}
            if len(remembered) < KEY_CACHE_MAX:
                remembered.update(found)
        return found

    def hold(self, person: PersonId, reason: str, now_ms: int) -> None:
        """Place a legal hold on a person, or release it if `reason` is empty."""
        cipher = self.mark_cipher
        self.keys.write(lambda connection: persons.hold(connection, cipher, person, reason, now_ms))

    def held(self, person: PersonId) -> tuple[str, int] | None:
        """Return the reason and start time (ms) of a person's legal hold, if there is one."""
        ids, _ = self.same(person)
        wanted = select(HOLDS).where(HOLDS.c.person.in_(ids)).order_by(HOLDS.c.since_ms)
        row = self.keys.read(lambda connection: connection.execute(wanted).first())
        return None if row is None else (self.mark_cipher.decrypt(row.sealed), row.since_ms)

    def all_held(self) -> tuple[tuple[PersonId, ...], tuple[str, ...]]:
        """Return the ids and identifiers of everyone who is under a legal hold."""
        cipher, people = self.mark_cipher, persons.PEOPLE.c
        own = select(HOLDS.c.person).where(HOLDS.c.fingerprint == cipher.fingerprint)
        groups = select(people.one).where(people.id.in_(own)).correlate(None)

        def read(connection: Connection) -> tuple[tuple[PersonId, ...], tuple[str, ...]]:
            ids = tuple(connection.scalars(select(people.id).where(people.one.in_(groups))))
            return ids, tuple(persons.marks_of(connection, cipher, ids))

        return self.keys.read(read)

    def erase(self, person: PersonId) -> int:
        """Destroy all encryption keys and identifiers of a person, and purge them from disk. Return
        the number of keys destroyed.
        """
        destroyed = self.destroy(self.same(person)[0])
        self.scrub()
        return destroyed

    def destroy(self, ids: Sequence[PersonId]) -> int:
        """Destroy the encryption keys of exactly these ids, log the erasure, and return the number
        of keys.

        The caller must then call `scrub` to purge them from disk.
        """
        cipher = self.mark_cipher
        destroyed = self.keys.write(lambda connection: persons.erase(connection, cipher, ids))
        self.forget()
        return destroyed

    def erased(self) -> dict[PersonId, tuple[str, ...]]:
        """Return the erasure log, which maps the id of each erased person to their ledger
        accounts.
        """
        cipher = self.mark_cipher
        own = select(ERASURES).where(ERASURES.c.fingerprint == cipher.fingerprint)
        rows = self.keys.read(lambda connection: connection.execute(own).all())
        return {row.person: tuple(cipher.decrypt(row.sealed).split()) for row in rows}

    def scrub(self) -> None:
        """Remove the remains of deleted keys from the database's files, if there are any.

        Raises:
            OperationalError: The remains could not be removed. The scrub stays due.
        """
        due = self.keys.read(lambda connection: connection.scalars(select(SCRUBS_DUE)).all())
        if due:
            self.keys.scrub()
            done = delete(SCRUBS_DUE).where(SCRUBS_DUE.c.id.in_(due))
            self.keys.write(lambda connection: connection.execute(done))

    def seal(self, people: Sequence[PersonId], data: bytes, purpose: str) -> bytes:
        """Encrypt `data` so that decrypting it requires the keys of all of `people`.

        `purpose` is authenticated as associated data, so a ciphertext that is moved to another
        context cannot be decrypted.

        Raises:
            Erased: One of the people has been erased.
        """
        return self.seal_many([(people, data, purpose)])[0]

    def seal_many(self, each: Iterable[Sealing]) -> list[bytes]:
        """Encrypt many records like `seal`, reading all of their keys together."""
        each = list(each)
        ciphers = self._ciphers([people for people, _, _ in each])
        sealed = []
        for cipher, (_, data, purpose) in zip(ciphers, each, strict=True):
            if cipher is None:
                raise Erased(
                    "cannot encrypt the record: the personal data of someone named in it has just "
                    "been erased"
                )
            nonce = urandom(_NONCE_BYTES)
            sealed.append(_SEALED + nonce + cipher.encrypt(nonce, data, purpose.encode()))
        return sealed

    def open(self, people: Sequence[PersonId], sealed: bytes, purpose: str) -> bytes | None:
        """Decrypt a record, or return None if one of its data subjects has been erased.

        Raises:
            OperationalError: The ciphertext is corrupt or belongs to another context.
        """
        return self.open_many([(people, sealed, purpose)])[0]

    def open_many(self, each: Iterable[Sealing]) -> list[bytes | None]:
        """Decrypt many records like `open`, reading all of their keys together."""
        each = list(each)
        ciphers = self._ciphers([people for people, _, _ in each])
        return [
            None if cipher is None else _opened(cipher, sealed, purpose)
            for cipher, (_, sealed, purpose) in zip(ciphers, each, strict=True)
        ]

    def reseal(
        self, old: Sequence[PersonId], new: Sequence[PersonId], sealed: bytes, purpose: str
    ) -> bytes:
        """Re-encrypt a record for different data subjects, raising `Erased` if any was erased."""
        data = self.open(old, sealed, purpose)
        if data is None:
            raise Erased(
                "cannot re-encrypt the record: the personal data of someone named in it has just "
                "been erased"
            )
        return self.seal(new, data, purpose)

    def tokens(self, text: str, purpose: str) -> tuple[bytes, ...]:
        """Return the search tokens (blind indexes) of a text, one per secret, newest first.

        Store the first token with a row, and search for all of them: during a rotation, some rows
        still have an older one.
        """
        remembered = self._fresh()
        if not remembered.secrets:
            newest = select(SECRETS.c.secret).order_by(SECRETS.c.number.desc())
            remembered.secrets = self.keys.read(
                lambda connection: tuple(connection.execute(newest).scalars())
            )
        asked = purpose.encode() + b"\0" + text.encode()
        return tuple(
            blake2b(asked, digest_size=TOKEN_BYTES, key=secret).digest()
            for secret in remembered.secrets
        )

    def renew_secrets(self) -> None:
        """Add a new secret for the keyed hashes that make encrypted data searchable.

        Earlier secrets remain until `drop_secrets` is called.
        """
        newest = select(func.max(SECRETS.c.number))
        self.keys.write(
            lambda connection: connection.execute(
                insert(SECRETS),
                {
                    "number": connection.execute(newest).scalar_one() + 1,
                    "secret": urandom(KEY_BYTES),
                },
            )
        )
        self.forget()

    def drop_secrets(self) -> None:
        """Delete all but the newest search secret. Rows with older tokens can no longer be
        found.
        """
        newest = select(func.max(SECRETS.c.number)).scalar_subquery()
        self.keys.write(
            lambda connection: connection.execute(delete(SECRETS).where(SECRETS.c.number < newest))
        )
        self.forget()

    def forget(self) -> None:
        """Clear the key cache. This also happens automatically `KEY_CACHE_S` after it was
        created.
        """
        self._remembered = None

    def close(self) -> None:
        if self._forgetting is not None:
            self._forgetting.cancel()
        self.forget()
        self.keys.close()

    def _fresh(self) -> _KeyCache:
        """Return the key cache, replacing it if it has expired. A timer also clears it when
        idle.
        """
        remembered = self._remembered
        if remembered is not None and self._clock_s() - remembered.since_s < KEY_CACHE_S:
            return remembered
        remembered = self._remembered = _KeyCache(self._clock_s())
        if self._forgetting is not None:
            self._forgetting.cancel()
        self._forgetting = threading.Timer(KEY_CACHE_S, self.forget)
        self._forgetting.daemon = True
        self._forgetting.start()
        return remembered

    def _ciphers(self, each: Sequence[Sequence[PersonId]]) -> list[AESGCMSIV | None]:
        """Return the cipher for each group of data subjects, or None if one of them has no key."""
        remembered = self._fresh()
        groups = [
            tuple(people) if len(people) == 1 else tuple(sorted({*people})) for people in each
        ]
        found = [remembered.ciphers.get(group) for group in groups]
        if None not in found:
            return found
        invariant(
            all(groups),
            "tried to encrypt a record without data subjects, which anyone could decrypt",
        )
        people = {person for group in groups for person in group}
        # Copy the keys, because another thread may clear the cache at any time, and a missing key
        # would be mistaken for an erased one.
        keys: dict[bytes, bytes] = {
            person: key for person in people if (key := remembered.keys.get(person))
        }
        if wanted := people - keys.keys():
            keys |= self.keys.read(lambda connection: persons.keys_of(connection, wanted))
        if max(len(remembered.keys) + len(wanted), len(remembered.ciphers)) > KEY_CACHE_MAX:
            remembered.keys.clear()
            remembered.ciphers.clear()
        remembered.keys.update(keys)
        return [_cipher(remembered, keys, group) for group in groups]


def _cipher(
    remembered: _KeyCache, keys: Mapping[bytes, bytes], group: tuple[PersonId, ...]
) -> AESGCMSIV | None:
    cipher = remembered.ciphers.get(group)
    if cipher is None:
        try:
            joined = b"".join(sorted(keys[person] for person in group))
        except KeyError:
            return None
        derived = HKDF(SHA256(), KEY_BYTES, None, _ABOUT).derive(joined)
        cipher = remembered.ciphers[group] = AESGCMSIV(derived)
    return cipher


def _opened(cipher: AESGCMSIV, sealed: bytes, purpose: str) -> bytes:
    try:
        if sealed[0] != _SEALED[0]:
            raise InvalidTag
        return cipher.decrypt(sealed[1:_HEAD], sealed[_HEAD:], purpose.encode())
    except (InvalidTag, ValueError, IndexError):
        raise OperationalError(
            f"cannot decrypt a record ({purpose}): it is corrupt or was copied from another row"
        ) from None
