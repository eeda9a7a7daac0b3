"""Tests for the record of clients that state an older protocol level or none."""

import pytest

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.client_level import CLIENT_LEVEL, LEVEL_HEADER, LEVEL_HEADERS
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.client_levels import ClientLevels, read_stated_level

GOVERNOR, BANK, COMPETITOR = 1, 2, 3


def principal(subject: str, bank: int | None, scope: Scope = Scope.READ_OWN) -> Principal:
    return Principal(subject, frozenset({scope}), None if bank is None else ParticipantId(bank))


def list_subjects(record: ClientLevels, viewer: Principal) -> set[tuple[str, int | None]]:
    return {
        (client.subject, client.level)
        for client in record.list_visible_clients(viewer, GOVERNOR).clients
    }


def test_clients_state_the_newest_protocol_level() -> None:
    assert CLIENT_LEVEL == NEWEST


@pytest.mark.parametrize(
    ("headers", "level"),
    [
        ({LEVEL_HEADER: "5"}, 5),
        ({"Accept": "*/*; tallystick-level=6"}, 6),
        ({"Accept": "application/json"}, None),
        ({}, None),
        *(({LEVEL_HEADER: text}, None) for text in ("", "0", "-1", "7.0", "٧", "9" * 5_000)),
    ],
)
def test_level_is_read_from_either_header(headers: dict[str, str], level: int | None) -> None:
    assert read_stated_level(headers) == level


def test_current_client_does_not_hide_outdated_client_with_same_subject() -> None:
    record, shop = ClientLevels(), principal("shop", BANK)
    for headers in ({}, {LEVEL_HEADER: "5"}, LEVEL_HEADERS):
        record.record_request(shop, headers)
    assert list_subjects(record, shop) == {("shop", None), ("shop", 5)}


@pytest.mark.parametrize(
    ("viewer", "subjects"),
    [
        (principal("staff", BANK), {"shop"}),
        (principal("staff", COMPETITOR), {"till"}),
        (principal("books", COMPETITOR, Scope.READ_ALL), {"till"}),
        (principal("operator", COMPETITOR, Scope.OPERATE), {"till"}),
        (principal("staff", 4), set()),
        (principal("staff", None), set()),
        (principal("staff", GOVERNOR), {"shop", "till", "auditor"}),
        (principal("supervisor", None, Scope.READ_ALL), {"shop", "till", "auditor"}),
    ],
)
def test_subjects_are_hidden_from_competitors(viewer: Principal, subjects: set[str]) -> None:
    record = ClientLevels()
    for subject, bank in (("shop", BANK), ("till", COMPETITOR), ("auditor", None)):
        record.record_request(principal(subject, bank), {})
    assert {subject for subject, _ in list_subjects(record, viewer)} == subjects


def test_token_bound_to_accounts_cannot_list_clients() -> None:
    accounts = frozenset({AccountId(bytes(20))})
    customer = Principal("shop", frozenset({Scope.READ_OWN}), ParticipantId(GOVERNOR), accounts)
    with pytest.raises(Refused, match="bank's own token"):
        ClientLevels().list_visible_clients(customer, GOVERNOR)


def test_client_is_listed_for_seven_days_after_its_last_request() -> None:
    now_s = 1_000
    record, shop = ClientLevels(lambda: now_s), principal("shop", BANK)
    record.record_request(shop, {})
    now_s += bounds.OUTDATED_CLIENT_AGE_MS_MAX // 1_000
    assert list_subjects(record, shop) == {("shop", None)}
    now_s += 1
    assert list_subjects(record, shop) == set()
    assert record.list_visible_clients(shop, GOVERNOR).since_ms == 1_001_000


def test_one_banks_clients_cannot_displace_another_banks() -> None:
    record, governor = ClientLevels(), principal("staff", GOVERNOR)
    record.record_request(principal("shop", BANK), {})
    for number in range(bounds.OUTDATED_CLIENTS_PER_BANK_MAX):
        record.record_request(principal(f"app {number}", COMPETITOR), {})
    assert record.list_visible_clients(governor, GOVERNOR).complete
    record.record_request(principal("x" * 1_000, COMPETITOR), {})
    subjects = {subject for subject, _ in list_subjects(record, governor)}
    assert len(subjects) == bounds.OUTDATED_CLIENTS_PER_BANK_MAX + 1
    assert {"shop", "x" * bounds.CLIENT_SUBJECT_LENGTH_MAX} <= subjects
    assert not record.list_visible_clients(governor, GOVERNOR).complete
    assert record.list_visible_clients(principal("staff", BANK), GOVERNOR).complete


def test_truncated_response_still_names_every_bank() -> None:
    record, banks = ClientLevels(), range(1, 31)
    for bank in banks:
        for number in range(bounds.OUTDATED_CLIENTS_PER_BANK_MAX):
            record.record_request(principal(f"app {number}", bank), {})
    response = record.list_visible_clients(principal("staff", GOVERNOR), GOVERNOR)
    assert len(response.clients) == bounds.OUTDATED_CLIENTS_PER_ANSWER_MAX
    assert {client.participant for client in response.clients} == set(banks)
    assert not response.complete
