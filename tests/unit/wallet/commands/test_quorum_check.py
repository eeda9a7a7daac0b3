"""Tests of the check before a validator set change, and of the change's description."""

import json
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.cli.wallet_support.quorum_check import check_quorum
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers
from tallystick.network.wire.validator_survey import (
    ListedValidator,
    NodeReport,
    SigningKeys,
    SurveyedNode,
    ValidatorSurvey,
)
from tallystick.wallet.core.change_description import NameFormatter
from tallystick.wallet.core.quorum_forecast import forecast_quorum
from tallystick.wallet.core.validator_changes import describe_validator_change
from tallystick.wallet.errors import WalletError
from tallystick.wallet.governance import quorum_check
from tallystick.wallet.transport.endpoints import HttpAnswer, Silent

ENVELOPE = (1, 0, bytes(20), bytes(32), 0, bytes(32))


def make_key(node, size=32):
    return bytes([node]) * size


def make_keys(node):
    return SigningKeys(make_key(node).hex(), make_key(node, 48).hex())


def make_change(leaving=(), joining=(), spares=()):
    entries = tuple(MemberEntry(n, f"bank-{n}", 9, make_key(n), make_key(n + 100)) for n in joining)
    keys = tuple(CheckpointKey(n, make_key(n, 48), bytes(96)) for n in joining)
    return ChangeMembers(*ENVELOPE, leaving, entries, spares, keys)


def make_survey(running, count=4):
    """Return the first running node's survey of healthy, fully connected nodes."""
    validators = tuple(
        ListedValidator(n, f"bank-{n}", make_key(n).hex(), make_key(n + 100).hex())
        for n in range(count)
    )

    def make_node(n):
        peers = tuple(peer for peer in running if peer != n)
        report = NodeReport(0, 1_000, 500_000, False, (make_keys(n),), peers)
        return SurveyedNode(n, make_key(n + 100).hex(), "reported", report)

    return ValidatorSurvey(running[0], validators, tuple(map(make_node, running)))


def alter_node(survey, node_id, **fields):
    nodes = tuple(replace(node, **fields) if node.id == node_id else node for node in survey.nodes)
    return replace(survey, nodes=nodes)


def alter_report(survey, node_id, **fields):
    report = next(node.report for node in survey.nodes if node.id == node_id)
    return alter_node(survey, node_id, report=replace(report, **fields))


ADD_FIFTH = make_change(joining=(7,))
BARE_QUORUM = make_survey((0, 1, 2, 7))
"""Validator 3 is down, so a set of five needs the joining node 7."""
NO_QUORUM = make_survey((0, 1, 2))


@pytest.mark.parametrize(
    ("engine", "count", "running", "change", "would_stop"),
    [
        ("pbft", 4, (0, 1, 2), ADD_FIFTH, True),
        ("pbft", 4, (0, 1, 2, 7), ADD_FIFTH, False),
        ("pbft", 4, (0, 1, 2, 3), ADD_FIFTH, False),
        ("pbft", 4, (0, 1, 2), make_change((3,), (7,)), False),
        ("pbft", 4, (0, 1, 2), make_change((2,), (7,)), True),
        ("pbft", 4, (0, 1, 2), make_change((0, 1, 2)), True),
        ("pbft", 1, (0,), make_change((0,), (7,)), True),
        ("pbft", 1, (0, 7), make_change((0,), (7,)), False),
        ("raft", 4, (0, 1, 2), ADD_FIFTH, False),
        ("raft", 3, (0, 1), ADD_FIFTH, True),
        ("raft", 3, (0, 1), make_change((1,)), True),
        ("raft", 3, (0, 1), make_change((2,)), False),
    ],
)
def test_forecast_counts_running_validators_of_new_set(engine, count, running, change, would_stop):
    assert forecast_quorum(make_survey(running, count), change, engine).would_stop == would_stop


@pytest.mark.parametrize(
    ("survey", "reason"),
    [
        (NO_QUORUM, "is not running"),
        (alter_node(BARE_QUORUM, 7, tls_key_hash="ff" * 32), "another TLS key"),
        (alter_node(BARE_QUORUM, 7, contact="maintenance", report=None), "downloading a snapshot"),
        (alter_report(BARE_QUORUM, 7, halted=True), "has halted"),
        (alter_report(BARE_QUORUM, 7, keys=()), "cannot sign with the vote key 0707"),
        (alter_report(BARE_QUORUM, 7, keys=(make_keys(8),)), "cannot sign with the vote key"),
        (
            alter_report(BARE_QUORUM, 7, keys=(SigningKeys("07" * 32, "ff" * 48),)),
            "does not hold the checkpoint key",
        ),
        (alter_report(BARE_QUORUM, 7, height=991, block_time_ms=489_999), "block 991 of 1000"),
        (alter_report(BARE_QUORUM, 7, peers_up=(0,)), "no connection to node 1, 2"),
    ],
)
def test_needed_validator_that_cannot_vote_stops_network(survey, reason):
    forecast = forecast_quorum(survey, ADD_FIFTH, "pbft")
    assert forecast.would_stop
    assert reason in forecast.obstacles[7].reason


@pytest.mark.parametrize(
    "survey",
    [
        alter_report(BARE_QUORUM, 7, height=992, block_time_ms=0),
        alter_report(BARE_QUORUM, 7, height=0, block_time_ms=490_000),
        alter_report(BARE_QUORUM, 1, height=10**9, block_time_ms=10**12),
    ],
)
def test_small_lag_and_one_inflated_height_are_tolerated(survey):
    assert forecast_quorum(survey, ADD_FIFTH, "pbft").ready_count == 4


@pytest.mark.parametrize(
    "survey",
    [
        alter_node(BARE_QUORUM, 7, contact="no_report", report=None),
        replace(alter_report(BARE_QUORUM, 0, peers_up=(1, 2, 7)), nodes=BARE_QUORUM.nodes[:3]),
    ],
)
def test_running_validator_without_report_is_unknown(survey):
    forecast = forecast_quorum(survey, ADD_FIFTH, "pbft")
    assert (forecast.ready_count, forecast.unknown_count, forecast.would_stop) == (3, 1, False)


def test_spare_behind_peers_without_reports_is_unknown():
    survey = make_survey((1, 0, 2))
    for node_id in (0, 2):
        survey = alter_node(survey, node_id, contact="no_report", report=None)
    activation = ActivateSpare(*ENVELOPE, 1, 7, make_key(7), make_key(107))
    assert not forecast_quorum(survey, activation, "pbft").would_stop
    assert forecast_quorum(survey, ADD_FIFTH, "pbft").would_stop


def test_raft_needs_only_one_validator_connected_to_quorum():
    survey = make_survey((0, 1, 7), count=3)
    survey = alter_report(alter_report(survey, 7, peers_up=(0,)), 1, peers_up=(0,))
    assert not forecast_quorum(survey, ADD_FIFTH, "raft").would_stop


def test_rotation_counts_staged_keys():
    rotation = ActivateSpare(*ENVELOPE, 1, 1, make_key(8), make_key(101))
    staged = alter_report(NO_QUORUM, 1, keys=(make_keys(1), make_keys(8)))
    assert forecast_quorum(NO_QUORUM, rotation, "pbft").would_stop
    assert not forecast_quorum(staged, rotation, "pbft").would_stop


@pytest.mark.parametrize("change", [make_change((9,)), make_change((), (1,)), make_change((0,))])
def test_change_that_ledger_rejects_has_no_forecast(change):
    assert forecast_quorum(NO_QUORUM, change, "pbft") is None


class FakeEndpoints:
    """One node per response: a survey, a problem code, or None for a node that is down."""

    def __init__(self, *responses):
        self.responses = responses

    def ordered(self):
        return [SimpleNamespace(name=f"n{n}", response=r) for n, r in enumerate(self.responses)]

    def silent(self, endpoint, silence):
        pass

    async def call(self, endpoint, method, path, timeout_s):
        name, response = endpoint.name, endpoint.response
        if response is None:
            raise Silent(name, "connection refused", sent=False)
        if isinstance(response, str):
            problem = {"code": response, "title": "refused", "detail": "refused", "status": 400}
            return HttpAnswer(name, 400, "application/json", json.dumps(problem).encode())
        return HttpAnswer(name, 200, "application/json", msgspec.json.encode(response))


async def check(*responses, force=False):
    network = SimpleNamespace(genesis=SimpleNamespace(engine="pbft"))
    wallet = SimpleNamespace(network=network, endpoints=FakeEndpoints(*responses))
    await check_quorum(wallet, ADD_FIFTH, force)


@pytest.mark.parametrize("responses", [(NO_QUORUM,), (None, "FORBIDDEN", "NOT_FOUND", NO_QUORUM)])
async def test_check_refuses_with_numbers(monkeypatch, responses):
    monkeypatch.setattr(quorum_check, "GRACE_PERIOD_S", 0)
    with pytest.raises(quorum_check.NoQuorumAfterChange) as refusal:
        await check(*responses)
    assert "needs a quorum of 4 of 5 validators, and has 3 ready." in refusal.value.message
    assert "Validator 7 (bank-7) is not running" in refusal.value.message


@pytest.mark.parametrize(
    ("responses", "force", "warning"),
    [
        ((NO_QUORUM,), True, "this change will stop the network"),
        ((make_survey((3,)), BARE_QUORUM), False, "Validator 3 (bank-3) is not running"),
    ],
)
async def test_check_warns_on_stderr_and_continues(capsys, responses, force, warning):
    await check(*responses, force=force)
    output = capsys.readouterr()
    assert (output.out, warning in output.err) == ("", True)


@pytest.mark.parametrize(
    ("responses", "message"),
    [
        (("NOT_FOUND",), "cannot check"),
        (("FORBIDDEN", None), "cannot check"),
        ((alter_node(BARE_QUORUM, 1, contact="no_report", report=None),), "cannot tell"),
    ],
)
async def test_unknown_result_is_refused_unless_forced(monkeypatch, capsys, responses, message):
    monkeypatch.setattr(quorum_check, "GRACE_PERIOD_S", 0)
    with pytest.raises(quorum_check.QuorumUnknown, match=message):
        await check(*responses)
    await check(*responses, force=True)
    assert message in capsys.readouterr().err


def test_command_sends_nothing_without_a_survey_but_prepares_an_approval(wallet_cli, monkeypatch):
    monkeypatch.setattr(quorum_check, "GRACE_PERIOD_S", 0)
    change, approval = ("members", "change", "--leaving", "3"), wallet_cli.folder / "change.json"
    result = wallet_cli.run(*change, "--json")
    assert (result.exit_code, json.loads(result.stdout)["error"]["code"]) == (4, "QUORUM_UNKNOWN")
    assert wallet_cli.run(*change, "--approvals", str(approval)).exit_code == 0
    assert (approval.exists(), wallet_cli.node.asked) == (True, [])


async def test_check_is_silent_if_all_validators_are_ready(capsys):
    await check(make_survey((0, 1, 2, 3, 7)))
    assert tuple(capsys.readouterr()) == ("", "")


async def test_check_waits_for_starting_node_and_outlasts_failed_retry(monkeypatch, capsys):
    surveys = [None, NO_QUORUM, None, BARE_QUORUM]

    async def fetch_next_survey(*_):
        if (survey := surveys.pop(0)) is None:
            raise WalletError("no response")
        return survey

    monkeypatch.setattr(quorum_check, "fetch_validator_survey", fetch_next_survey)
    monkeypatch.setattr(quorum_check, "RETRY_INTERVAL_S", 0)
    await check()
    assert "has 4 ready" in capsys.readouterr().err


def test_description_names_every_part_of_change():
    change = make_change((3,), (7,), (SpareEntry(507, 9),))
    assert list(describe_validator_change(change, NameFormatter(None))) == [
        "Remove validator 3. Its keys are retired.",
        "Add validator 7, named bank-7, operated by participant 9.",
        f"  vote key        {'07' * 32}",
        f"  TLS key hash    {'6b' * 32}",
        f"  checkpoint key  {'07' * 48}",
        (
            "Approve the spare id 507, with which participant 9 can replace its validator without "
            "further approval."
        ),
    ]
