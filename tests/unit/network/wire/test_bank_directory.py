"""The directory of banks: founding banks, admissions and lookups."""

from tallystick.network.wire.bank_directory import NAMES_LISTED_MAX, Bank, Banks, BankSummary
from vectors.examples import example_genesis

GENESIS = example_genesis()
FOUNDERS = [entry.id for entry in GENESIS.participants]
KEY = b"\x02" + bytes(32)


def test_admitted_banks_follow_the_founders_in_id_order():
    banks = Banks.of(GENESIS, [BankSummary(90, "late"), BankSummary(0, "early")])
    assert [bank.id for bank in banks] == [*FOUNDERS, 0, 90]
    assert [bank.id for bank in banks if bank.is_founder] == FOUNDERS
    assert 90 not in Banks.of(GENESIS)


def test_bank_is_found_by_id_or_by_name_in_any_case():
    banks = Banks.of(GENESIS, [BankSummary(9, "Straße Bank")])
    assert [banks.find(text).id for text in (9, " 9 ", "Straße Bank", "STRASSE BANK")] == [9] * 4
    assert banks.find("bank-z") is None
    assert (banks.name_of(9), banks.name_of(10)) == ("Straße Bank", "participant 10")


def test_update_changes_flags_but_never_a_founders_name_or_keys():
    founder = GENESIS.participants[1]
    impostor = Bank(founder.id, "impostor", (KEY,), 1, bytes(16), flags=2)
    bank = Banks.of(GENESIS, [impostor]).get(founder.id)
    assert (bank.name, bank.keys, bank.flags) == (founder.name, founder.keys, 2)


def test_admission_keys_survive_a_later_record_entry():
    banks = Banks.of(GENESIS, [Bank(9, "bank-e", (KEY,), 1, bytes(16))])
    bank = banks.with_updates([BankSummary(9, "bank-e", 2)]).find_by_key(KEY)
    assert (bank.id, bank.flags) == (9, 2)


def test_description_lists_a_limited_number_of_banks():
    banks = Banks.of(GENESIS, [BankSummary(number, f"bank-{number}") for number in range(100, 200)])
    *listed, ellipsis = banks.describe().split(", ")
    assert (len(listed), ellipsis) == (NAMES_LISTED_MAX, "…")
