"""Mutants for encrypted storage: nonce reuse, rows and files that can be swapped, and keys and row
names that are forgotten too early.
"""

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
    """Return a killer that runs a test in a temporary directory."""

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
    """Restart the nonce counter in each batch, so that only the 64-bit random salt keeps nonces
    distinct.
    """
    honest = RowEncryptor.sealed

    def sealed(
        self: RowEncryptor, pairs: Mapping[bytes, bytes | None]
    ) -> dict[bytes, bytes | None]:
        self._counter = 0
        return honest(self, pairs)

    patch.setattr(RowEncryptor, "sealed", sealed)


@mutant(in_a_folder(test_sealed.test_a_restart_begins_a_new_key))
def restart_goes_on_with_the_newest_key(patch: pytest.MonkeyPatch) -> None:
    """Reuse the previous process's data key after a restart, without knowing its nonce counter."""
    honest = Keyring.add_data_key

    def add_data_key(self: Keyring) -> tuple[int, bytes]:
        return max(self.data_keys.items()) if self.data_keys else honest(self)

    patch.setattr(Keyring, "add_data_key", add_data_key)


@mutant(
    in_a_folder(test_sealed.test_a_row_under_a_wrong_name_is_refused_though_our_own_key_sealed_it)
)
def name_inside_is_not_compared(patch: pytest.MonkeyPatch) -> None:
    """Skip comparing the name stored inside a row, so that a collision or a bug returns one row
    under another's name.
    """

    def get(self: SealedStore, key: bytes) -> bytes | None:
        hidden = self._names.opaque(key)
        row = self._below.get(hidden)
        return None if row is None else self._opener.opened(hidden, row)[1]

    patch.setattr(SealedStore, "get", get)


@mutant(in_a_folder(test_sealed.test_rows_that_were_swapped_or_copied_to_another_name_are_refused))
def rows_are_not_bound_to_their_names(patch: pytest.MonkeyPatch) -> None:
    """Encrypt rows with empty associated data, and skip comparing the name stored inside."""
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
    """Re-read the retiring keys during a write, so that a concurrent key rotation deletes a key
    whose rows were skipped.
    """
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
    """Encrypt all files with one data key. The nonce is always zero, so this leaks the similarities
    between files.
    """
    patch.setattr(segment_files, "os", SimpleNamespace(urandom=bytes))


@mutant(test_segment_files.test_a_file_in_another_ones_place_does_not_open)
def files_are_not_bound_to_their_names(patch: pytest.MonkeyPatch) -> None:
    """Do not bind segment files to their names, so that one can be substituted for another."""

    def nameless(key: bytes) -> SimpleNamespace:
        honest = AESGCM(key)
        return SimpleNamespace(
            encrypt=lambda nonce, plain, name: honest.encrypt(nonce, plain, None),
            decrypt=lambda nonce, sealed, name: honest.decrypt(nonce, sealed, None),
        )

    patch.setattr(segment_files, "AESGCM", nameless)


@mutant(in_a_folder(test_bloom_filter.test_no_row_of_an_earlier_life_is_taken_for_absent))
def ids_of_before_the_start_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Query the Bloom filter before it has loaded from disk, so that an earlier payment could be
    ordered again.
    """

    def lacking(self: NameFilter, names: Collection[bytes]) -> set[bytes]:
        self._bits = self._bits or self._coming
        return honest(self, names)

    honest = NameFilter.lacking
    patch.setattr(NameFilter, "lacking", lacking)


@mutant(play(test_resident_table.test_a_row_of_the_journal_stays_until_every_page_holds_it))
def journal_is_cut_at_the_newest_page(patch: pytest.MonkeyPatch) -> None:
    """Truncate the journal at the page just written, which loses the entries for accounts on other
    pages.
    """
    honest = ResidentTable._write_page

    def write_page(self: ResidentTable, below: dict[bytes, bytes | None]) -> None:
        honest(self, below)
        for number in range(1, self._number + 1):
            below[JOURNAL + number.to_bytes(8, "big")] = None

    patch.setattr(ResidentTable, "_write_page", write_page)


@mutant(play(test_page_files.test_a_write_that_never_ended_changes_nothing))
def page_is_written_over_itself(patch: pytest.MonkeyPatch) -> None:
    """Overwrite a page's file in place, so that a crash before the batch is durable leaves a new or
    partial page under the old number.
    """
    honest = RowFiles._path
    patch.setattr(RowFiles, "_path", lambda self, key, which: honest(self, key, 0))


SEALED = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
