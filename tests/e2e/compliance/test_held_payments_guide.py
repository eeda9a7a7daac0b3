"""The commands in docs/guides/review-held-payments.md run on real nodes and print what the page
shows.
"""

import json
from pathlib import Path

from localnet.network import BOOKS, LocalNetwork
from tests.e2e.commands import add_staff_profile, iter_documented_commands, run_cli_process

PAGE = Path(__file__).resolve().parents[3] / "docs/guides/review-held-payments.md"
LIMITS = '[[limit]]\nasset = "USD"\ntier = 1\none_payment = "1000"\nin_24_hours = "5000"\nreview_limit = "50000"\n'


def test_guide_commands_print_documented_output(network: LocalNetwork) -> None:
    governor, bank = ("--as", "central-bank"), ("--as", "bank-a")
    (network.folder / "limits.toml").write_text(LIMITS)
    run_cli_process(network, "change", "limits.toml", "--yes", *governor)
    customers = {name: create_customer(network, name) for name in ("alice", "olga", "omar")}
    for name, login in ("olga", "olga-berg"), ("omar", "omar-lindt"):
        key_files = f"{name}.json", f"{name}.password"
        add_staff_profile(network.folder, login, customers[name][-1], *key_files)
    run_cli_process(
        network, "issue", customers["alice"][-1], "50000", "USD", "--id", "funds", *governor
    )
    shop = json.loads(run_cli_process(network, "account", "show", "--as", "bank-b", "--json"))[
        "account"
    ]
    payments = [
        json.loads(
            run_cli_process(
                network,
                "pay",
                shop,
                amount,
                "USD",
                "--allow-hold",
                *customers["alice"],
                "--json",
                code=3,
            )
        )
        for amount in ("8000", "3000")
    ]
    reviewers = customers["olga"][-1], customers["omar"][-1], "--dual-approval-above", "USD=5000.00"
    run_cli_process(network, "holds", "set-reviewers", *reviewers, *bank)
    network.start(BOOKS)
    network.wait_for_books()
    placeholders = dict(
        zip(("DIGEST", "OTHER"), [payment["digest"] for payment in payments], strict=True)
    ) | {
        "CUSTOMER": customers["alice"][-1],
    }
    for command, expected_lines in iter_documented_commands(PAGE.read_text("utf-8")):
        args = [placeholders.get(arg, arg) for arg in command]
        output = " ".join(run_cli_process(network, *args).split())
        missing = [line for line in expected_lines if " ".join(line.split()) not in output]
        assert not missing, output
    outcomes = [
        json.loads(
            run_cli_process(
                network,
                "receipt",
                "show",
                payment["account"],
                payment["id"],
                *bank,
                "--json",
                code=code,
            )
        )["outcome"]
        for payment, code in zip(payments, (0, 1), strict=True)
    ]
    assert outcomes == ["settled", "rejected"]


def create_customer(network: LocalNetwork, name: str) -> tuple[str, ...]:
    """Create a bank-a customer and return their CLI options. The last item is the account."""
    (network.folder / f"{name}.password").write_text("words\n")
    (network.folder / f"{name}.password").chmod(0o600)
    password_args = ("--password-file", f"{name}.password")
    key_info = json.loads(
        run_cli_process(network, "keys", "new", f"{name}.json", "--fast", *password_args, "--json")
    )
    account = json.loads(
        run_cli_process(
            network,
            "account",
            "open",
            "--key",
            key_info["public_key"],
            "--tier",
            "1",
            "--as",
            "bank-a",
            "--json",
        )
    )["opened"]
    return (
        "--keystore",
        f"{name}.json",
        *password_args,
        "--token-file",
        "tokens/bank-a.jwt",
        "--account",
        account,
    )
