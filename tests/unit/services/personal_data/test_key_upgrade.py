"""A format 1 key database is migrated completely, and a format 2 one is useless without its
store.
"""

import pytest
from sqlalchemy import inspect, text

from tallystick.network.wire.errors import OperationalError
from tallystick.services.personal_data import key_upgrade
from tallystick.services.personal_data.key_merge import merge, open_key_backup
from tallystick.services.personal_data.vault import Vault
from tests.books.keys import new_vault, write_format_1

SECRET = b"the store secret"
ERIKA, HER_ACCOUNT, MAX = (bytes([number]) * 16 for number in (1, 2, 3))
PLAIN = (b"DE89370400440532013000", b"mustermann", b"5320130", b"Amtsgericht", SECRET)


@pytest.fixture
def old(another, monkeypatch):
    monkeypatch.setattr(key_upgrade, "_BATCH", 2)
    vault = another()
    write_format_1(
        vault.keys,
        SECRET,
        people=[(ERIKA, ERIKA, b"e" * 32), (HER_ACCOUNT, ERIKA, b"a" * 32), (MAX, MAX, b"m" * 32)],
        marks=[
            ("iban:DE89370400440532013000", ERIKA),
            ("number:COBADEFF/5320130", ERIKA),
            ("account:" + "ab" * 20, HER_ACCOUNT),
            ("name:max muster", MAX),
        ],
        names=[("name:erika mustermann", ERIKA), ("name:e. mustermann", HER_ACCOUNT)],
        holds=[(HER_ACCOUNT, "Amtsgericht", 7)],
    )
    return vault


def contents(vault) -> bytes:
    def read(connection):
        tables = inspect(connection).get_table_names()
        rows = [connection.execute(text(f"SELECT * FROM {name}")).all() for name in tables]
        return repr(rows).encode()

    return vault.keys.read(read)


def test_everything_opens_and_is_found_as_before(old):
    sealed = old.seal([ERIKA, MAX], b"rent", "message")
    tokens = old.tokens("Invoice 77", "reference")
    new = Vault(old.keys, read_secret=lambda: SECRET)
    for typed in ("DE89 3704 0044 0532 0130 00", "5320130", "ab" * 20, "E. Mustermann"):
        assert new.meant(typed) == [ERIKA]
    assert new.meant("Max Muster") == [MAX]
    assert new.same(ERIKA)[0] == (ERIKA, HER_ACCOUNT)
    assert len(new.same(ERIKA)[1]) == 5
    assert (new.held(ERIKA), new.held(MAX)) == (("Amtsgericht", 7), None)
    assert new.open([ERIKA, MAX], sealed, "message") == b"rent"
    assert new.tokens("Invoice 77", "reference") == tokens


def test_no_identifier_stays_readable_and_the_keys_alone_find_nobody(old, another, tmp_path):
    assert all(each in contents(old) for each in PLAIN)
    old.begin(SECRET)
    old.drop_store_secret()
    old.scrub()
    stored = contents(old) + b"".join(path.read_bytes() for path in tmp_path.iterdir())
    assert [each for each in PLAIN if each in stored] == []
    with pytest.raises(OperationalError, match="without its store"):
        another().meant("Erika Mustermann")


def test_an_interrupted_or_mismatched_migration_changes_nothing(old, monkeypatch):
    with pytest.raises(OperationalError, match="belongs to another store"):
        old.begin(b"another store")
    with monkeypatch.context() as patch:
        patch.setattr(key_upgrade, "_exclude_from_statistics", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            old.begin(SECRET)
    assert all(each in contents(old) for each in PLAIN)
    old.begin(SECRET)
    assert old.meant("Erika Mustermann") == [ERIKA]


def test_a_backup_from_before_the_upgrade_restores_into_the_new_format(old, tmp_path):
    sealed = old.seal([ERIKA], b"rent", "message")
    old.keys.copy_to(tmp_path / "backup.sqlite")
    new = new_vault(tmp_path)
    with open_key_backup(tmp_path / "backup.sqlite", SECRET) as backup:
        merge(new.keys, backup)
    new.begin(SECRET)
    assert new.meant("Erika Mustermann") == [ERIKA]
    assert new.held(ERIKA) == ("Amtsgericht", 7)
    assert new.open([ERIKA], sealed, "message") == b"rent"
    new.close()
