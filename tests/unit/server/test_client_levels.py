"""Tests for the record of clients that state an older protocol level or none."""

import pytest

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.client_level import CLIENT_LEVEL, LEVEL_HEADER, LEVEL_HEADERS
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.client_levels import ClientLevels, read_client_protocol_level

GOVERNOR, BANK, COMPETITOR = 1, 2, 3


def make_principal(subject: str, bank: int | None, scope: Scope = Scope.READ_OWN) -> Principal:
    return Principal(subject, frozenset({scope}), None if bank is None else ParticipantId(bank))


def list_subjects(client_levels: ClientLevels, viewer: Principal) -> set[tuple[str, int | None]]:
    return {
        (client.subject, client.level)
        for client in client_levels.list_visible_clients(viewer, GOVERNOR).clients
    }


def test_clients_report_newest_protocol_level() -> None:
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
    assert read_client_protocol_level(headers) == level


def test_current_client_does_not_hide_outdated_client_with_same_subject() -> None:
    client_levels, shop = ClientLevels(), make_principal("shop", BANK)
    for headers in ({}, {LEVEL_HEADER: "5"}, LEVEL_HEADERS):
        client_levels.record_request(shop, headers)
    assert list_subjects(client_levels, shop) == {("shop", None), ("shop", 5)}


@pytest.mark.parametrize(
    ("viewer", "subjects"),
    [
        (make_principal("staff", BANK), {"shop"}),
        (make_principal("staff", COMPETITOR), {"till"}),
        (make_principal("books", COMPETITOR, Scope.READ_ALL), {"till"}),
        (make_principal("operator", COMPETITOR, Scope.OPERATE), {"till"}),
        (make_principal("staff", 4), set()),
        (make_principal("staff", None), set()),
        (make_principal("staff", GOVERNOR), {"shop", "till", "auditor"}),
        (make_principal("supervisor", None, Scope.READ_ALL), {"shop", "till", "auditor"}),
    ],
)
def test_client_subjects_are_hidden_from_other_banks(viewer: Principal, subjects: set[str]) -> None:
    client_levels = ClientLevels()
    for subject, bank in (("shop", BANK), ("till", COMPETITOR), ("auditor", None)):
        client_levels.record_request(make_principal(subject, bank), {})
    assert {subject for subject, _ in list_subjects(client_levels, viewer)} == subjects


def test_token_bound_to_accounts_cannot_list_clients() -> None:
    accounts = frozenset({AccountId(bytes(20))})
    customer = Principal("shop", frozenset({Scope.READ_OWN}), ParticipantId(GOVERNOR), accounts)
    with pytest.raises(Refused, match="bank's own token"):
        ClientLevels().list_visible_clients(customer, GOVERNOR)


def test_client_is_listed_for_seven_days_after_last_request() -> None:
    now_s = 1_000
    client_levels, shop = ClientLevels(lambda: now_s), make_principal("shop", BANK)
    client_levels.record_request(shop, {})
    now_s += bounds.OUTDATED_CLIENT_AGE_MS_MAX // 1_000
    assert list_subjects(client_levels, shop) == {("shop", None)}
    now_s += 1
    assert list_subjects(client_levels, shop) == set()
    assert client_levels.list_visible_clients(shop, GOVERNOR).since_ms == 1_001_000


def test_clients_of_one_bank_cannot_evict_those_of_another() -> None:
    client_levels, governor = ClientLevels(), make_principal("staff", GOVERNOR)
    client_levels.record_request(make_principal("shop", BANK), {})
    for number in range(bounds.OUTDATED_CLIENTS_PER_BANK_MAX):
        client_levels.record_request(make_principal(f"app {number}", COMPETITOR), {})
    assert client_levels.list_visible_clients(governor, GOVERNOR).complete
    client_levels.record_request(make_principal("x" * 1_000, COMPETITOR), {})
    subjects = {subject for subject, _ in list_subjects(client_levels, governor)}
    assert len(subjects) == bounds.OUTDATED_CLIENTS_PER_BANK_MAX + 1
    assert {"shop", "x" * bounds.CLIENT_SUBJECT_LENGTH_MAX} <= subjects
    assert not client_levels.list_visible_clients(governor, GOVERNOR).complete
    assert client_levels.list_visible_clients(make_principal("staff", BANK), GOVERNOR).complete


def test_truncated_response_still_names_every_bank() -> None:
    client_levels, banks = ClientLevels(), range(1, 31)
    for bank in banks:
        for number in range(bounds.OUTDATED_CLIENTS_PER_BANK_MAX):
            client_levels.record_request(make_principal(f"app {number}", bank), {})
    response = client_levels.list_visible_clients(make_principal("staff", GOVERNOR), GOVERNOR)
    assert len(response.clients) == bounds.OUTDATED_CLIENTS_PER_ANSWER_MAX
    assert {client.participant for client in response.clients} == set(banks)
    assert not response.complete
