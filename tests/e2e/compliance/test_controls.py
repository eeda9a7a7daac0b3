"""Limit rows and restrictions on a running network, through the SDK and the CLI."""

import asyncio
import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from string import Template

import pytest
from typer.testing import CliRunner

from localnet.waiting import wait_until, wait_until_async
from tallystick import BlockingWallet, RestrictionFlag
from tallystick.__main__ import app
from tallystick.common.clock import unix_ms
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change, NewLimit
from tallystick.network.wire.transactions.codec import decode
from tallystick.outcomes import Expired, Interim
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.tx_builder import Terms, build_envelope
from tallystick.wallet.errors import Denied, NotSent
from tallystick.wallet.history.limit_replay import call_books
from tests.books.held_payment_scenario import MANUAL_REVIEW_RULE
from tests.e2e.commands import add_staff_profile
from tests.e2e.wallets import connect_new_customer, rejection_reason
from tests.networks import read_status, run_network, sending_at_any_level
from tests.virtual_clock import LIFETIME_S, VirtualClock

GUIDE = Path(__file__).resolve().parents[3] / "docs/guides/aml-controls.md"
HOUR_MS = 3_600_000
REVIEWED = {"asset": "USD", "tier": 1, "one_payment": "1.00", "review_limit": "50000.00"}
AUTHOR_ROLE = '[[bank_role]]\nrole = "limit-author"\nholder = "{OLGA}"\n'
BANK_SETUP_STEPS = (
    "holds set-reviewers $OLGA $OMAR --dual-approval-above USD=100000.00",
    "change author.toml --yes",
    "controls stop-debits $BLOCKED",
)


def run_cli(*args: str) -> str:
    result = CliRunner().invoke(app, args, catch_exceptions=False)
    return f"exit {result.exit_code}\n{result.output}"


@pytest.fixture
def level() -> int:
    return NEWEST


@pytest.fixture
def net(level: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningNetwork]:
    with run_network(tmp_path / "net", members=1, level=level) as network:
        monkeypatch.chdir(network.folder)
        yield network


def test_aml_controls_guide_matches_command_output(net: RunningNetwork) -> None:
    net.start_books()
    names = {"SHOP": net.account("bank-b").hex()}
    Path("own.password").write_text("correct horse\n")
    for name in ("CHECKING", "SAVINGS", "OLGA", "OMAR", "BLOCKED"):
        key_options = f"{name}.json --password-file own.password"
        new_key = json.loads(
            run_cli(*f"keys new {key_options} --fast --json".split()).partition("\n")[2]
        )
        command_line = f"account open --key {new_key['public_key']} --tier 1 --as bank-a --json"
        names[name] = json.loads(run_cli(*command_line.split()).partition("\n")[2])["opened"]
        net.fund(names[name], "5000.00")
        Path(f"{name}.jwt").write_text(net.account_token("bank-a", names[name]))
        names[f"AS_{name}"] = f"--keystore {key_options} --account {names[name]} -t {name}.jwt"
    for name, login in ("OLGA", "olga-berg"), ("OMAR", "omar-lindt"):
        add_staff_profile(net.folder, login, names[name], f"{name}.json", "own.password")
    Path("author.toml").write_text(AUTHOR_ROLE.format_map(names))
    for line in BANK_SETUP_STEPS:
        output = run_cli(*Template(line).substitute(names).split(), "--as", "bank-a")
        assert output.startswith("exit 0"), output
    Path("order.pdf").write_bytes(b"%PDF order 17")
    # test_limits_guide.py runs the rest of the page.
    page = GUIDE.read_text("utf-8").partition("## Change the network's limits")[0]
    for file, text in re.findall(r"```toml (\S+)\n(.*?)```", page, re.DOTALL):
        Path(file).write_text(Template(text).substitute(names))
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        for step in block.split("$ tallystick ")[1:]:
            command, *expected_lines = step.strip().split("\n")
            output = " ".join(run_cli(*shlex.split(Template(command).substitute(names))).split())
            code = {"rejected:": 1, "interim": 3}.get(
                expected_lines[0].split()[0] if expected_lines else "", 0
            )
            assert output.startswith(f"exit {code}"), f"{command}: {output}"
            missing = [
                line
                for line in expected_lines
                if line != "…" and " ".join(line.split()) not in output
            ]
            assert not missing, f"{command}: {output}"
            if "$AS_CHECKING" in command or "$AS_SAVINGS" in command:
                assert not re.search("Bank rule|Restriction|confidential", output), output
            if command.startswith("holds list"):
                names["DIGEST"] = re.findall(r"digest:? ([0-9a-f]{64})", output)[0]
    with net.blocking_wallet("bank-a") as bank:
        assert str(bank.balance(names["BLOCKED"]).amounts["USD"]) == "5500.00"
    check_blocked_amount_cannot_be_spent(names)


def check_blocked_amount_cannot_be_spent(names: dict[str, str]) -> None:
    """The guide blocks an amount only to seize it."""
    for command, expected in (
        ("controls block $OMAR 4990.00 USD --as bank-a", "exit 0"),
        ("pay $SHOP 10.01 USD --as omar-lindt", "rejected: DECLINED"),
        ("pay $SHOP 10.00 USD --as omar-lindt", "exit 0"),
    ):
        assert expected in run_cli(*Template(command).substitute(names).split()), command


def store_level_3_score_rule(net: RunningNetwork, governor: BlockingWallet) -> None:
    """Set rule R28, which covers only payments that allow a hold, in the form of level 3."""
    limits = (
        NewLimit(MANUAL_REVIEW_RULE, "USD", 1, 50_000_00, 0, ZERO),
        NewLimit(R28, "USD", 1, ScoreRule(7_500, none_waits=True).limit, 0, ZERO),
    )
    envelope = build_envelope(
        Terms.of(net.file.genesis), net.account("central-bank"), bytes(range(32)), unix_ms(), 60_000
    )
    change = Change(*envelope, limits=limits, tiers=(), assets=(), roles=())
    with sending_at_any_level():
        assert governor.send(governor.sign(change))


@pytest.mark.parametrize("level", [3])
def test_score_rule_can_be_extended_to_all_payments(net: RunningNetwork) -> None:
    score_rule = {"fraud_score": "75 %", "no_score": "wait", "review_limit": "50000.00"}
    shop = net.account("bank-b")
    with net.blocking_wallet("central-bank") as governor, connect_new_customer(net) as payer:
        store_level_3_score_rule(net, governor)
        output = run_cli("network", "level", "raise", "--latest", "--as", "central-bank")
        assert payer.pay(shop, "90.00", "USD"), "the older rule keeps its reach"
        gap_file = run_cli("controls", "gaps", "--as", "central-bank").partition("\n")[2]
        assert "USD, tier 1: from 75 %" in gap_file
        assert gap_file in output
        Path("close.toml").write_text(gap_file)
        assert governor.apply_change("close.toml")
        assert "[[limit]]" not in run_cli("controls", "gaps", "--as", "central-bank")
        held = payer.pay(shop, "90.00", "USD", allow_hold=True)
        assert isinstance(held, Interim)
        with net.blocking_wallet("bank-a") as bank:
            assert bank.deny(held)
        assert rejection_reason(payer.pay(shop, "90.00", "USD")) is RejectReason.DECLINED
        with (
            connect_new_customer(net, "bank-b") as seller,
            net.blocking_wallet("bank-b") as sellers_bank,
        ):
            badge = sellers_bank.sign_payee_credential(seller.account, "Shop")
            request = seller.request("5.00", "USD", "order 1", badge=badge)
        assert rejection_reason(payer.pay_request(request)) is RejectReason.DECLINED
        retry = payer.pay_request(request, allow_hold=True)
        assert isinstance(retry, Interim), "the second attempt has a derived id"
        with net.blocking_wallet("bank-a") as bank:
            assert bank.release(retry)
        assert payer.pay_request(request).reference == retry.reference
        Path("list.csv").write_text(f"id,creditor,amount,asset\n1,{shop.hex()},90.00,USD\n")
        assert governor.apply_change({"limit": [{"asset": "USD", "tier": 3} | score_rule]})
        net.fund(net.account("bank-a"), "100.00")
        output = run_cli("pay", "--file", "list.csv", "--batch", "may", "--as", "bank-a")
        assert output.startswith("exit 1"), output
        assert "DECLINED" in output


def test_bank_rules_need_endorsement_and_stay_confidential(net: RunningNetwork) -> None:
    shop = net.account("bank-b")
    with (
        net.blocking_wallet("bank-a") as bank,
        connect_new_customer(net) as author,
        connect_new_customer(net) as payer,
    ):
        assert bank.assign_bank_role("limit-author", author.account)
        row = {"asset": "USD", "account": payer.account.hex(), "measure": "amount sent"}
        row |= {"per": "week", "action": "reject"}
        visible = row | {"threshold": "300", "visible": True}
        plan = bank.plan_change({"bank_rule": [visible, row | {"per": "day", "threshold": "200"}]})
        with pytest.raises(NotSent, match="must endorse"):
            bank.apply_change(plan)
        assert author.endorse(plan)
        assert bank.apply_change(plan), "the missing endorsement did not use up the id"

        assert payer.pay(shop, "150.00", "USD")
        assert rejection_reason(payer.pay(shop, "100.00", "USD")) is RejectReason.DECLINED
        assert rejection_reason(payer.pay(shop, "200.00", "USD")) is RejectReason.LIMIT_EXCEEDED
        before = payer.limits()
        assert [(rule.period, str(rule.used)) for rule in before.rules] == [("week", "150.00")]
        assert str(before.assets["USD"].next_payment) == "150.00"
        seen_by_bank = bank.limits(payer.account)
        assert [bool(rule.counted_since_ms) for rule in seen_by_bank.rules] == [True, True]
        assert seen_by_bank.assets == before.assets

        assert bank.restrict(payer.account, RestrictionFlag.CLOSED)
        assert (payer.limits().rules, payer.limits().assets) == (before.rules, before.assets)
        assert [restriction.flags for restriction in bank.controls(payer.account).restrictions] == [
            8
        ]
        with pytest.raises(Denied):
            payer.controls(payer.account)
        assert rejection_reason(author.pay(payer.account, "1.00", "USD")) is RejectReason.DECLINED

        assert bank.assign_bank_role("limit-author", None)
        plan = bank.plan_change({"bank_rule": [visible | {"threshold": "900"}]})
        with pytest.raises(NotSent, match=f"account {author.account.hex()} must endorse"):
            bank.apply_change(plan)
        assert author.endorse(plan)
        assert bank.apply_change(plan)
        assert bank.state_record(
            f"bank-role/{bank.balance().participant}/outgoing-limit-author"
        ).value
        with pytest.raises(Denied):
            bank.state_record("incoming-findings")


def test_books_service_lists_findings_and_simulates_limit_change(net: RunningNetwork) -> None:
    shop = net.account("bank-b")
    rule = {"asset": "USD", "tier": 3, "measure": "amount received", "per": "payment"}
    with net.blocking_wallet("bank-b") as bank, connect_new_customer(net) as payer:
        assert bank.apply_change({"bank_rule": [rule | {"threshold": "1.00", "action": "report"}]})
        assert all(payer.pay(shop, f"{amount}.00", "USD") for amount in range(2, 20))
    net.start_books()
    assert asyncio.run(_fetch_finding_amounts(net, "bank-b")) == list(range(19_00, 1_00, -1_00))
    assert asyncio.run(_fetch_finding_amounts(net, "bank-a")) == []
    with net.blocking_wallet("central-bank") as governor, net.blocking_wallet("bank-a") as bank:
        plan = governor.plan_change({"limit": [{"asset": "USD", "tier": 1, "one_payment": "17"}]})
        (total,) = bank.replay_change(plan).totals
        assert (total.after, total.payments, total.amount_minor) == ("REJECT", 2, "3700")


async def _fetch_finding_amounts(net: RunningNetwork, bank: str) -> list[int]:
    async with net.wallet(bank) as wallet:
        page = await call_books(wallet.books._endpoints, "GET", "/v1/incoming-findings", dict)
    return [int(finding["amount_minor"]) for finding in page["findings"]]


@pytest.fixture(scope="module")
def hourly_net(
    tmp_path_factory: pytest.TempPathFactory, clock: VirtualClock
) -> Iterator[RunningNetwork]:
    """A network that holds payments above 1.00, and sweeps the expired ones on the hour."""
    folder = tmp_path_factory.mktemp("hourly") / "net"
    with run_network(folder, members=1, parameters=Parameters(window_ms=HOUR_MS)) as network:
        with network.blocking_wallet("central-bank") as governor:
            assert governor.apply_change({"limit": [REVIEWED]})
        yield network


def advance_ledger_time(net: RunningNetwork, clock: VirtualClock, time_ms: int) -> None:
    clock.advance_to(time_ms)
    wait_until(
        lambda: read_status(net, "bank-a").block_time_ms > time_ms, "the ledger's time stands still"
    )


def round_up_to_hour(time_ms: int) -> int:
    return (time_ms // HOUR_MS + 1) * HOUR_MS


def test_payer_can_cancel_overdue_hold_before_expiry_sweep(
    hourly_net: RunningNetwork, clock: VirtualClock
) -> None:
    net = hourly_net
    advance_ledger_time(net, clock, round_up_to_hour(unix_ms()))
    with connect_new_customer(net) as payer:
        held = payer.pay(
            net.account("bank-b"), "900.00", "USD", allow_hold=True, valid_for_s=LIFETIME_S
        )
        assert isinstance(held, Interim)
        advance_ledger_time(net, clock, decode(held.receipt.transaction).valid_until_ms)
        assert payer.balance().minor["USD"] == 4_100_00
        assert payer.cancel(held)
        assert payer.balance().minor["USD"] == 5_000_00
        assert isinstance(payer.wait_for_outcome(held), Expired)


def test_non_inclusion_proof_does_not_reveal_adjacent_held_payment(
    hourly_net: RunningNetwork, clock: VirtualClock
) -> None:
    net = hourly_net
    with connect_new_customer(net) as payer:
        # No other transaction expires in this window, so the payment is the proof's neighbour.
        held = payer.pay(net.account("bank-b"), "900.00", "USD", allow_hold=True, valid_for_s=7_200)
    assert isinstance(held, Interim)
    until_ms = decode(held.receipt.transaction).valid_until_ms
    advance_ledger_time(net, clock, round_up_to_hour(until_ms))
    proof = asyncio.run(_fetch_non_inclusion_proof(net, until_ms))
    entries = [proof[side]["entry"] for side in ("before", "after") if proof.get(side)]
    entry_prefix = held.reference.account.hex() + held.reference.id.hex()
    (flag,) = [entry[168:170] for entry in entries if entry.startswith(entry_prefix)]
    assert flag != "03"


async def _fetch_non_inclusion_proof(
    net: RunningNetwork, until_ms: int
) -> dict[str, dict[str, str]]:
    """Return bank-b's non-inclusion proof for an unused id, once its window has closed."""
    zeros = "00" * 32
    path = f"/v1/absences/{net.account('bank-b').hex()}/{zeros}?digest={zeros}"
    async with net.wallet("bank-b") as wallet:

        async def fetch_proof() -> dict[str, dict[str, str]] | None:
            node = wallet.endpoints.nodes[0]
            response = await wallet.endpoints.call(node, "GET", f"{path}&valid_until_ms={until_ms}")
            return json.loads(response.body) if response.status == 200 else None

        return await wait_until_async(fetch_proof, "the window did not close")
