"""The commands in docs/guides/review-held-payments.md run on real nodes and print what the page
shows.
"""

import json
from pathlib import Path

import pytest

from localnet.network import BOOKS, LocalNetwork
from tests.e2e.test_limits_page import run, steps

PAGE = Path(__file__).resolve().parent.parent.parent / "docs/guides/review-held-payments.md"
LIMITS = '[[limit]]\nasset = "USD"\ntier = 1\none_payment = "1000"\nin_24_hours = "5000"\npeople_decide = "50000"\n'


@pytest.mark.timeout(600)  # about thirty processes in sequence
def test_the_page_does_what_it_says(network: LocalNetwork) -> None:
    governor, bank = ("--as", "central-bank"), ("--as", "bank-a")
    network.raise_level()
    (network.folder / "limits.toml").write_text(LIMITS)
    run(network, "change", "limits.toml", "--yes", *governor)
    people = {name: customer(network, name) for name in ("alice", "desk")}
    run(network, "issue", people["alice"][-1], "50000", "USD", *governor)
    shop = json.loads(run(network, "account", "show", "--as", "bank-b", "--json"))["account"]
    payments = [
        json.loads(run(network, "pay", shop, amount, "USD", "--may-wait", *people["alice"], "--json", code=3))
        for amount in ("8000", "3000")
    ]  # fmt: skip
    network.start(BOOKS)
    network.wait_ready(BOOKS)
    named = dict(zip(("DIGEST", "OTHER"), [each["digest"] for each in payments], strict=True)) | {
        "DESK": people["desk"][-1],
        "CUSTOMER": people["alice"][-1],
    }
    for command, shown in steps(PAGE.read_text("utf-8")):
        words = [named.get(word, word) for word in command]
        if words[-1] == "desk":
            words[-2:] = people["desk"]
        said = " ".join(run(network, *words).split())
        missing = [line for line in shown if " ".join(line.split()) not in said]
        assert not missing, said
    ends = [
        json.loads(run(network, "receipt", "show", each["account"], each["id"], *bank, "--json", code=code))["outcome"]
        for each, code in zip(payments, (0, 1), strict=True)
    ]  # fmt: skip
    assert ends == ["settled", "rejected"]


def customer(network: LocalNetwork, name: str) -> tuple[str, ...]:
    """Create a bank-a customer and return their CLI options. The last item is the account."""
    (network.folder / f"{name}.password").write_text("words\n")
    (network.folder / f"{name}.password").chmod(0o600)
    secret = ("--password-file", f"{name}.password")
    made = json.loads(run(network, "keys", "new", f"{name}.json", "--fast", *secret, "--json"))
    opened = json.loads(
        run(network, "account", "open", "--key", made["public_key"], "--tier", "1", "--as", "bank-a", "--json")
    )["opened"]  # fmt: skip
    return ("--keystore", f"{name}.json", *secret, "--token-file", "tokens/bank-a.jwt", "--account", opened)  # fmt: skip
