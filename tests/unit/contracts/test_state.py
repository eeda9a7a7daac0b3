"""Tests for state records, their canonical encoding, the genesis state and the invariants that halt
a node.
"""

import pytest
from msgspec.structs import replace

from tallystick.common.errors import InvariantError
from tallystick.contracts.aml.rolling_window import BUCKETS, Window
from tallystick.contracts.genesis_state import build_genesis_state
from tallystick.contracts.invariants import check_processed_exactly_once, check_supply
from tallystick.contracts.state import (
    ACCOUNT,
    ASSET,
    MEMBERS_KEY,
    PARTICIPANT,
    RULES_KEY,
    Account,
    Asset,
    BlockResult,
    Participant,
    account_key,
    asset_key,
    decode_record,
    participant_key,
)
from tallystick.network.proofs.expiry_windows import ENTRY_BYTES, WINDOWS_KEY
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX, ASSETS_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import (
    AssetEntry,
    Genesis,
    RuleEntry,
    account_id,
    chain_of,
    genesis_hash,
)
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.envelope import find_keys_error
from tests.unit.contracts.ledger import (
    BANK_A,
    FakeLedger,
    fake_public_key,
    make_funded_ledger,
    make_genesis,
)

SEED = bytes(range(16))


def make_account(
    balances: dict[str, int] | None = None,
    sent: dict[str, Window] | None = None,
    keys: tuple[bytes, ...] = (fake_public_key("x"),),
) -> Account:
    result = Account(2, 7, 2, 1, keys, seed=SEED)
    for code, amount in ({"USD": 5} if balances is None else balances).items():
        result.set_balance(code, amount)
    for code, window in ({"USD": Window(40, 3, 0)} if sent is None else sent).items():
        result.set_window(code, window)
    return result


def test_key_schema_matches_specification() -> None:
    assert account_key(b"\1" * 20) == b"account/" + b"\1" * 20
    assert asset_key("USD") == b"asset/USD"
    assert participant_key(258) == b"participant/\x00\x00\x01\x02"
    assert RULES_KEY == b"rules"


def test_account_round_trips_without_storing_seed() -> None:
    original = make_account(
        balances={"USD": 1, "EUR": 0}, sent={"USD": Window(9, 1, 5, ((7, 2), (8, 3)))}
    )
    assert Account.decode(original.encode(), SEED) == original
    assert SEED not in original.encode()


def test_encoding_is_independent_of_asset_order() -> None:
    windows = {"USD": Window(1, 1, 0), "EUR": Window(2, 2, 0)}
    first = make_account(balances={"USD": 1, "EUR": 2}, sent=windows)
    second = make_account(balances={"EUR": 2, "USD": 1}, sent=dict(reversed(windows.items())))
    assert first.encode() == second.encode()


def test_copy_is_independent_of_original() -> None:
    original = make_account()
    copy = original.copy()
    copy.set_balance("USD", 0)
    copy.set_window("EUR", Window(1, 1, 0))
    assert original == make_account()
    assert copy == make_account({"USD": 0}, {"USD": Window(40, 3, 0), "EUR": Window(1, 1, 0)})


def test_largest_account_fits_size_limit() -> None:
    codes = [f"ASSET{n:07d}" for n in range(ASSETS_MAX)]
    window = Window(
        2**52,
        AMOUNT_MINOR_MAX,
        AMOUNT_MINOR_MAX,
        tuple((2**52 - k, 2**62) for k in range(24, 0, -1)),
    )
    largest = make_account(
        keys=tuple(sorted(fake_public_key(str(n)) for n in range(10))),
        balances=dict.fromkeys(codes, AMOUNT_MINOR_MAX),
        sent=dict.fromkeys(codes, window),
    )
    encoded = largest.encode()
    assert len(encoded) <= ACCOUNT.bytes_max
    assert Account.decode(encoded, SEED) == largest


@pytest.mark.parametrize(
    "window",
    [
        Window(40, 1, 5, ((39, 2), (38, 3))),
        Window(40, 1, 4, ((39, 2), (39, 2))),
        Window(40, 1, 2, ((40, 2),)),
        Window(40, 1, 2, ((15, 2),)),
        Window(40, 1, 3, ((39, 2),)),
    ],
    ids=["unsorted", "twice", "not earlier", "too old", "wrong sum"],
)
def test_inconsistent_window_is_rejected(window: Window) -> None:
    with pytest.raises(Refused) as raised:
        Account.decode(make_account(sent={"USD": window}).encode(), SEED)
    assert raised.value.reason is RejectReason.NON_CANONICAL


def test_oldest_ring_bucket_is_accepted() -> None:
    window = Window(40, 1, 2, ((40 - BUCKETS + 1, 2),))
    assert Account.decode(make_account(sent={"USD": window}).encode(), SEED).window("USD") == window


def test_unsorted_or_repeated_assets_are_rejected() -> None:
    for codes in (["USD", "EUR"], ["EUR", "EUR"]):
        value = ACCOUNT.encode(
            (1, 2, 7, 2, 1, (fake_public_key("x"),), [(c, 1) for c in codes], [])
        )
        with pytest.raises(Refused):
            Account.decode(value, SEED)


def test_truncated_or_trailing_bytes_are_rejected() -> None:
    value = make_account().encode()
    for bad in (value[:-1], value + b"\0", b""):
        with pytest.raises(Refused):
            Account.decode(bad, SEED)


def test_bucket_and_sum_saturate_instead_of_overflowing() -> None:
    window = Window(40, AMOUNT_MINOR_MAX - 1, 0)
    full = window.with_payment(40, 2)
    assert full.current_minor == AMOUNT_MINOR_MAX
    assert full.with_payment(41, 2).sent_minor(41) == AMOUNT_MINOR_MAX
    assert full.with_payment(41, 2).sent_minor(66) == 0
    assert full.with_payment(41, 2).sent_minor(65) == 2


def test_earlier_block_time_is_counted_in_latest_hour() -> None:
    window = Window(40, 5, 0).with_payment(39, 1)
    assert window == Window(40, 6, 0)
    assert window.sent_minor(39) == 6


# -- genesis state --


def test_genesis_state_has_root_accounts_assets_and_rules() -> None:
    genesis = make_genesis()
    chain = chain_of(genesis_hash(genesis))
    result = build_genesis_state(genesis)
    roots = {account_id(chain, entry.id, 0): entry for entry in genesis.participants}
    assert set(result.accounts) == set(roots)
    for name, entry in roots.items():
        root = result.accounts[name]
        assert (root.participant, root.serial, root.tier) == (entry.id, 0, 3)
        assert (root.keys, root.threshold, root.seed) == (entry.keys, entry.threshold, entry.seed)
        assert (root.balances, root.sent) == ((), ())
    assert ASSET.decode(result.records[b"asset/USD"]) == Asset(1, 2, 1, 1_000_000, 0)
    assert PARTICIPANT.decode(result.records[participant_key(2)]) == Participant(1, "bank a", 1)
    assert set(result.records) == {
        RULES_KEY,
        MEMBERS_KEY,
        WINDOWS_KEY,
        *(asset_key(code) for code in ("EUR", "USD")),
        *(participant_key(number) for number in (1, 2, 3)),
    }
    assert result == BlockResult(result.accounts, result.records, [], [], {}, [], {})


def _invalid_genesis_cases(genesis: Genesis) -> list[tuple[str, Genesis]]:
    bank, asset, rule = genesis.participants[1], genesis.assets[1], genesis.rules[0]
    keys = (fake_public_key("p"), fake_public_key("q"))
    unsorted = tuple(sorted(keys, reverse=True))
    others = genesis.participants[:1]
    return [
        ("appears twice", replace(genesis, participants=(*genesis.participants, bank))),
        ("appears twice", replace(genesis, assets=(*genesis.assets, asset))),
        ("appears twice", replace(genesis, rules=(*genesis.rules, replace(rule, limit_minor=9)))),
        ("sorted", replace(genesis, participants=(*others, replace(bank, keys=unsorted)))),
        ("sorted", replace(genesis, participants=(*others, replace(bank, keys=keys[:1] * 2)))),
        ("threshold 2", replace(genesis, participants=(*others, replace(bank, threshold=2)))),
        ("not a participant", replace(genesis, assets=(replace(asset, issuer=ParticipantId(9)),))),
        (
            "capital letters",
            replace(genesis, assets=(AssetEntry("GBP\n", 2, ParticipantId(1), 1),)),
        ),
        ("not supported", replace(genesis, rules=(RuleEntry(2, 1, "USD", 2, 1),))),
        ("does not exist", replace(genesis, rules=(RuleEntry(1, 1, "GBP", 2, 1),))),
        ("must be at least 1", replace(genesis, rules=(RuleEntry(1, 0, "USD", 2, 1),))),
    ]


@pytest.mark.parametrize("case", range(11))
def test_inconsistent_genesis_gives_clear_error(case: int) -> None:
    expected_error, genesis = _invalid_genesis_cases(make_genesis())[case]
    with pytest.raises(Refused, match=expected_error) as raised:
        build_genesis_state(genesis)
    assert raised.value.reason is RejectReason.BAD_FIELD


# -- fields --


def test_new_keys_must_be_sorted_distinct_and_meet_threshold() -> None:
    first, second = sorted((fake_public_key("p"), fake_public_key("q")))
    assert find_keys_error((first, second), 2) is None
    assert find_keys_error((second, first), 1) is not None
    assert find_keys_error((first, first), 1) is not None
    assert find_keys_error((first, second), 3) is not None


def test_inconsistent_fields_give_clear_error() -> None:
    ledger = FakeLedger()
    valid = ledger.opens(BANK_A, "a", ["p", "q"], threshold=2)
    assert valid.find_field_error() is None
    assert "threshold 3" in str(replace(valid, threshold=3).find_field_error())
    payment = ledger.pays(bytes(20), bytes(20), 1, "p")
    assert payment.find_field_error() is None
    assert replace(payment, asset="USD\n").find_field_error() is not None


# -- invariants --


def test_supply_mismatch_halts_execution() -> None:
    before = make_account()
    richer = make_account(balances={"USD": 6})
    with pytest.raises(InvariantError, match="not conserved") as raised:
        check_supply([(before, richer)], {})
    assert raised.value.facts == {"asset": "USD", "drift": 1}
    check_supply([(before, richer)], {"USD": 1})
    with pytest.raises(InvariantError, match="not conserved"):
        check_supply([(before, make_account())], {"USD": 1})
    with pytest.raises(InvariantError, match="not conserved"):
        check_supply([(None, make_account())], {})


def test_supply_is_conserved_per_asset() -> None:
    before = make_account(balances={"USD": 5, "EUR": 5})
    after = make_account(balances={"USD": 6, "EUR": 4})
    with pytest.raises(InvariantError, match="not conserved"):
        check_supply([(before, after)], {})


def test_negative_or_missing_balance_halts_without_leaking_seed() -> None:
    with pytest.raises(InvariantError, match="negative") as raised:
        check_supply([(make_account(), make_account(balances={"USD": -1}))], {"USD": -6})
    assert SEED.hex() not in str(raised.value)
    assert repr(SEED) not in str(raised.value)
    with pytest.raises(InvariantError, match="disappeared"):
        check_supply([(make_account(), make_account(balances={}))], {"USD": -5})


def test_execution_halts_unless_each_transaction_is_consumed_exactly_once() -> None:
    two_entries, one_entry = {0: bytes(2 * ENTRY_BYTES)}, {0: bytes(ENTRY_BYTES)}
    valid = BlockResult({}, {}, [b"", b""], [0, 100], {b"k": b"d"}, [b"b"], two_entries)
    check_processed_exactly_once(valid, 2)
    with pytest.raises(InvariantError, match="consumed"):
        check_processed_exactly_once(
            BlockResult({}, {}, [b""], [0], {b"k": b"d"}, [b"b"], one_entry), 1
        )
    with pytest.raises(InvariantError, match="consumed"):
        check_processed_exactly_once(BlockResult({}, {}, [b""], [0], {}, [], one_entry), 1)
    with pytest.raises(InvariantError, match="outcome"):
        check_processed_exactly_once(BlockResult({}, {}, [], [], {b"k": b"d"}, [], one_entry), 1)
    for entries in ({}, two_entries):
        with pytest.raises(InvariantError, match="window entries"):
            check_processed_exactly_once(
                BlockResult({}, {}, [b""], [0], {b"k": b"d"}, [], entries), 1
            )


def test_undecodable_stored_record_raises_invariant_error() -> None:
    with pytest.raises(InvariantError):
        decode_record(ASSET, b"\x00")
    scenario = make_funded_ledger()
    scenario.ledger.records[asset_key("USD")] = b"\x00"
    with pytest.raises(InvariantError):
        scenario.ledger.execute(scenario.ledger.pays(scenario.alice, scenario.bob, 1, "alice"))
