"""Bugs of data folders and files, planted on purpose: nonces that come again, rows and files that may move, keys and names forgotten too early."""

import tempfile
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tallystick.network.wire.errors import OperationalError
from tallystick.node.maintenance import segment_files
from tallystick.node.storage.bloom_filter import NameFilter
from tallystick.node.storage.encrypted_store import SealedStore
from tallystick.node.storage.keyring import Keyring
from tallystick.node.storage.page_files import RowFiles
from tallystick.node.storage.resident_table import JOURNAL, ResidentTable
from tallystick.node.storage.row_encryption import RowDecryptor, RowEncryptor, RowKeyHasher
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, Killer, mutant
from tests.unit.node.maintenance import test_segment_files
from tests.unit.node.storage import (
    test_bloom_filter,
    test_key_rotation,
    test_page_files,
    test_resident_table,
    test_sealed,
)


def in_a_folder(test: Callable[[Path], None]) -> Killer:
    """Runs a test of a folder in one of its own."""

    def kill() -> None:
        with tempfile.TemporaryDirectory() as folder:
            try:
                test(Path(folder))
            except OperationalError as error:
                pytest.fail(f"a row was lost: {error}")

    kill.__name__ = test.__name__
    return kill


@mutant(in_a_folder(test_sealed.test_batches_of_one_life_never_share_a_nonce))
def counter_begins_anew_with_each_batch(patch: pytest.MonkeyPatch) -> None:
    """The counter is the row's place in its batch: only the salt keeps nonces apart, so the bound is that of 64 random bits."""
    honest = RowEncryptor.sealed

    def sealed(
        self: RowEncryptor, pairs: Mapping[bytes, bytes | None]
    ) -> dict[bytes, bytes | None]:
        self._counter = 0
        return honest(self, pairs)

    patch.setattr(RowEncryptor, "sealed", sealed)


@mutant(in_a_folder(test_sealed.test_a_restart_begins_a_new_key))
def restart_goes_on_with_the_newest_key(patch: pytest.MonkeyPatch) -> None:
    """A life begins with the data key of the last one, whose counter it does not know."""
    honest = Keyring.add_data_key

    def add_data_key(self: Keyring) -> tuple[int, bytes]:
        return max(self.data_keys.items()) if self.data_keys else honest(self)

    patch.setattr(Keyring, "add_data_key", add_data_key)


@mutant(
    in_a_folder(test_sealed.test_a_row_under_a_wrong_name_is_refused_though_our_own_key_sealed_it)
)
def name_inside_is_not_compared(patch: pytest.MonkeyPatch) -> None:
    """Two names that collide, or a bug of ours, show one row under the other's name."""

    def get(self: SealedStore, key: bytes) -> bytes | None:
        hidden = self._names.opaque(key)
        row = self._below.get(hidden)
        return None if row is None else self._opener.opened(hidden, row)[1]

    patch.setattr(SealedStore, "get", get)


@mutant(in_a_folder(test_sealed.test_rows_that_were_swapped_or_copied_to_another_name_are_refused))
def rows_are_not_bound_to_their_names(patch: pytest.MonkeyPatch) -> None:
    """The associated data is empty, and nothing looks at the name inside."""
    honest_seal, honest_open = RowEncryptor.sealed, RowDecryptor.opened

    def sealed(
        self: RowEncryptor, pairs: Mapping[bytes, bytes | None]
    ) -> dict[bytes, bytes | None]:
        real = self._names
        batch: dict[bytes, bytes | None] = {}
        for name, value in pairs.items():
            self._names = _Unbound()
            (row,) = honest_seal(self, {name: value}).values()
            batch[real.opaque(name)] = row
        self._names = real
        return batch

    def opened(self: RowDecryptor, hidden: bytes, row: bytes) -> tuple[bytes, bytes]:
        return honest_open(self, b"", row)

    def get(self: SealedStore, key: bytes) -> bytes | None:
        row = self._below.get(self._names.opaque(key))
        return None if row is None else self._opener.opened(b"", row)[1]

    patch.setattr(RowEncryptor, "sealed", sealed)
    patch.setattr(RowDecryptor, "opened", opened)
    patch.setattr(SealedStore, "get", get)


class _Unbound(RowKeyHasher):
    def __init__(self) -> None:
        super().__init__(bytes(32), frozenset())

    def opaque_all(self, names: Iterable[bytes]) -> list[bytes]:
        return [b"" for _ in names]


@mutant(in_a_folder(test_key_rotation.test_a_rekeying_during_a_write_loses_no_row))
def walk_asks_twice_which_keys_retire(patch: pytest.MonkeyPatch) -> None:
    """A change of keys arrives in the middle of a write: the walk passes over rows under the key in use, then forgets it."""
    honest = SealedStore._walk

    def walk(
        self: SealedStore, batch: dict[bytes, bytes | None], retire_below: int, rows_max: int
    ) -> bool:
        walked = honest(self, batch, retire_below, rows_max)
        if walked:
            self._ring.forget_below(self._ring.retire_below)
        return walked

    patch.setattr(SealedStore, "_walk", walk)


@mutant(test_segment_files.test_every_file_has_a_data_key_of_its_own)
def files_share_a_data_key(patch: pytest.MonkeyPatch) -> None:
    """The nonce is always zeros: two files under one key show what their contents have in common."""
    patch.setattr(segment_files, "os", SimpleNamespace(urandom=bytes))


@mutant(test_segment_files.test_a_file_in_another_ones_place_does_not_open)
def files_are_not_bound_to_their_names(patch: pytest.MonkeyPatch) -> None:
    """A segment may be put in another's place."""

    def nameless(key: bytes) -> SimpleNamespace:
        honest = AESGCM(key)
        return SimpleNamespace(
            encrypt=lambda nonce, plain, name: honest.encrypt(nonce, plain, None),
            decrypt=lambda nonce, sealed, name: honest.decrypt(nonce, sealed, None),
        )

    patch.setattr(segment_files, "AESGCM", nameless)


@mutant(in_a_folder(test_bloom_filter.test_no_row_of_an_earlier_life_is_taken_for_absent))
def ids_of_before_the_start_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    """The filter answers before it has read what is on the disk: a payment of yesterday could be ordered once more."""

    def lacking(self: NameFilter, names: Collection[bytes]) -> set[bytes]:
        self._bits = self._bits or self._coming
        return honest(self, names)

    honest = NameFilter.lacking
    patch.setattr(NameFilter, "lacking", lacking)


@mutant(play(test_resident_table.test_a_row_of_the_journal_stays_until_every_page_holds_it))
def journal_is_cut_at_the_newest_page(patch: pytest.MonkeyPatch) -> None:
    """What the page just written holds leaves the journal, which had accounts of other pages as well."""
    honest = ResidentTable._write_page

    def write_page(self: ResidentTable, below: dict[bytes, bytes | None]) -> None:
        honest(self, below)
        for number in range(1, self._number + 1):
            below[JOURNAL + number.to_bytes(8, "big")] = None

    patch.setattr(ResidentTable, "_write_page", write_page)


@mutant(play(test_page_files.test_a_write_that_never_ended_changes_nothing))
def page_is_written_over_itself(patch: pytest.MonkeyPatch) -> None:
    """A page has one file: a crash before the batch is durable leaves the new page under the old number, or half of it."""
    honest = RowFiles._path
    patch.setattr(RowFiles, "_path", lambda self, key, which: honest(self, key, 0))


SEALED = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of what this module plants."""
