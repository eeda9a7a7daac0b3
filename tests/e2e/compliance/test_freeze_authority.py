"""The freeze authority enforces an order through the SDK and the CLI on a running network."""

import json
import time
from collections.abc import Iterator

import pytest

from tallystick import LocalSigner, RestrictionFlag
from tallystick.deploy.credentials import tokens
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.tx_builder import Terms
from tests.e2e.commands import run_wallet_command
from tests.e2e.wallets import connect_new_customer, rejection_reason
from tests.networks import run_network

ORDER = b"o" * 32


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("authority") / "net", members=1) as network:
        network.start_books()
        yield network


def test_authority_recalls_reserved_funds_and_seizes_them(net: RunningNetwork) -> None:
    shop, options = net.account("bank-b"), ("--as", "central-bank", "--network", net.folder)
    with (
        connect_new_customer(net) as holder,
        connect_new_customer(net, "central-bank") as reviewer,
        net.blocking_wallet("bank-a") as bank,
        net.blocking_wallet("central-bank") as authority,
    ):
        assert authority.apply_change(
            {"role": [{"role": "freeze-authority", "holder": "central-bank"}]}
        )
        assert authority.set_reviewers([reviewer.account], {})
        authorized = holder.authorize(shop, "300.00", "USD")
        assert bank.restrict(holder.account, RestrictionFlag.REVIEW)
        held = holder.pay(shop, "200.00", "USD", allow_hold=True, wait="ordered")
        assert rejection_reason(authority.recall(held)) is RejectReason.NOT_PENDING
        assert authority.restrict(holder.account, RestrictionFlag.NO_DEBITS, order=ORDER)

        token, scopes = net.folder / "authority.jwt", frozenset({Scope.SUBMIT, Scope.READ_ALL})
        issuer, expires_s = tokens.load_issuer(net.folder / "tokens"), int(time.time()) + 3_600
        participant = authority.balance().participant
        token.write_text(
            tokens.issue_token(
                issuer,
                Terms.of(net.file.genesis).chain,
                "authority",
                scopes,
                participant,
                expires_s,
            )
        )
        options += "--token-file", token
        listed = json.loads(
            run_wallet_command("controls", "reserved", holder.account.hex(), "--json", *options)
        )
        assert [(entry["digest"], entry["amounts"]) for entry in listed["reserved"]] == [
            (authorized.reference.digest.hex(), {"USD": "300.00"}),
            (held.reference.digest.hex(), {"USD": "200.00"}),
        ]
        assert "300.00 USD" in run_wallet_command(
            "controls", "reserved", holder.account.hex(), *options
        )
        for entry in listed["reserved"]:
            run_wallet_command(
                "controls", "recall", holder.account.hex(), entry["digest"], *options
            )
        assert bank.reserved_payments(holder.account) == []
        assert rejection_reason(holder.wait_for_outcome(held)) is RejectReason.DENIED

        seizure = authority.plan_seizure(
            holder.account, shop, "5000.00", "USD", order=ORDER, cosigner=reviewer.account
        )
        assert reviewer.endorse(seizure)
        assert authority.seize(seizure)
        assert holder.balance().amounts["USD"] == 0


def test_multi_key_reviewer_needs_cosigner_until_made_authority(
    net: RunningNetwork,
) -> None:
    keys = [LocalSigner.generate() for _ in range(2)]
    with connect_new_customer(net) as reviewer, net.blocking_wallet("central-bank") as governor:
        assert reviewer.replace_keys([signer.key for signer in keys], threshold=2)
        other = net.account("bank-b")
        by_bank = reviewer.plan_seizure(other, reviewer.account, "1.00", "USD")
        by_order = reviewer.plan_seizure(other, reviewer.account, "1.00", "USD", order=ORDER)
        with net.blocking_wallet("bank-a") as bank:
            assert [bank.needs_cosigner(plan) for plan in (by_bank, by_order)] == [True, True]
            assert governor.apply_change(
                {"role": [{"role": "freeze-authority", "holder": reviewer.account.hex()}]}
            )
            assert [bank.needs_cosigner(plan) for plan in (by_bank, by_order)] == [True, False]


def test_root_account_needs_cosigner_after_giving_itself_a_second_key(net: RunningNetwork) -> None:
    with net.blocking_wallet("bank-b") as bank:
        assert bank.replace_keys([bank.wallet.signer.key, LocalSigner.generate().key], threshold=2)
        seizure = bank.plan_seizure(net.account("bank-a"), bank.account, "1.00", "USD")
        assert bank.needs_cosigner(seizure)
    shown = run_wallet_command(
        "record",
        "show",
        f"key-origin/{bank.account.hex()}",
        "--as",
        "bank-b",
        "--network",
        net.folder,
    )
    assert "one_person_until_ms" in shown


def test_rules_with_same_number_have_distinct_labels(net: RunningNetwork) -> None:
    rule = {
        "asset": "USD",
        "tier": 3,
        "measure": "amount sent",
        "scope": "customer",
        "action": "report",
        "threshold": "1.00",
    }
    with net.blocking_wallet("central-bank") as governor:
        assert governor.apply_change(
            {"rule": [rule | {"per": period} for period in ("day", "month")]}
        )
    net.fund(net.account("bank-a"), "2.00")
    output = run_wallet_command(
        "pay", net.account("bank-b").hex(), "2.00", "USD", "--as", "bank-a", "--network", net.folder
    )
    assert [line.split()[0] for line in output.splitlines() if line.startswith("R151")] == [
        "R151/24h",
        "R151/31d",
    ]
