"""Plays a table of histories on a new network, and checks what senders and readers report."""

import ssl
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest

import javascript
import verifier
from localnet.network import LocalNetwork
from tallystick.network.wire.genesis import Parameters
from tallystick.services.books.webhooks import delivery
from tests.lifecycle.clients import WebhookReceiver
from tests.lifecycle.gateway import PacsSender
from tests.lifecycle.harness import ISSUER, PAYEE_BANK, PAYER_BANK, LifecycleHarness, Site
from tests.lifecycle.histories import History
from tests.lifecycle.readers import READERS, http_books_balance
from tests.lifecycle.senders import CliSender, Erc20Sender, HttpSender, NpmSender, SdkSender, Sender
from tests.networks import run_network

Senders = Mapping[str, type[Sender]]

SENDERS = {
    "sdk": SdkSender,
    "cli": CliSender,
    "http": HttpSender,
    "javascript": NpmSender,
    "web3": Erc20Sender,
    "pacs": PacsSender,
}
READER_SENDER = "sdk"
"""The sender whose payments all readers are asked about. It supports every history."""


@contextmanager
def run_histories(folder: Path, histories: Sequence[History]) -> Iterator[LifecycleHarness]:
    """Start a network in `folder`, and play every history through every sender that supports it."""
    with ExitStack() as stack:
        parameters = Parameters(window_ms=1_000)
        net = stack.enter_context(
            run_network(folder, members=1, engine="pbft", parameters=parameters)
        )
        files, keys = LocalNetwork(folder), folder / "books" / "keys"
        receiver = stack.enter_context(WebhookReceiver(keys))
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        trust = ssl.create_default_context(cafile=keys / "tls.crt")
        patch.setattr(delivery, "DEFAULT_TLS_VERIFICATION", trust)
        receiver.add_to_allowlist(folder / "books" / "books.toml")
        net.start_books()
        sites = {bank: Site(files, bank) for bank in (PAYER_BANK, PAYEE_BANK, ISSUER)}
        harness = LifecycleHarness(sites, stack, receiver)
        harness.prepare_network()
        harness.run_histories(histories, create_senders(harness, SENDERS), READER_SENDER)
        yield harness


def create_senders(harness: LifecycleHarness, classes: Senders) -> dict[str, Sender]:
    names = [name for name in classes if not (name == "javascript" and _npm_unavailable_reason())]
    return {name: classes[name](harness) for name in names}


def sender_cases(histories: Sequence[History], classes: Senders = SENDERS) -> list[tuple[str, str]]:
    return [
        (name, row.name) for name in classes for row in histories if classes[name].supports(row)
    ]


def reader_cases(histories: Sequence[History]) -> list[tuple[str, str]]:
    return [
        (name, row.name)
        for name, reader in READERS.items()
        for row in histories
        if row.order.kind not in reader.except_kinds
    ]


def mark_long_histories(
    cases: Iterable[tuple[str, ...]], ci_names: Collection[str]
) -> list[object]:
    """Mark all cases of a history alike, because it is played if any of them is selected."""
    return [
        pytest.param(*case, marks=[] if case[-1] in ci_names else pytest.mark.long)
        for case in cases
    ]


def check_sender(harness: LifecycleHarness, interface: str, history: str) -> None:
    _skip_without_npm(interface)
    payment, sender = harness.payments[interface, history], harness.senders[interface]
    first, last = (
        outcome._replace(reason=sender.conceals.get(outcome.reason, outcome.reason))._replace(
            **dict.fromkeys(sender.omitted_fields)
        )
        for outcome in (payment.first_outcome, payment.outcome)
    )
    assert payment.response == first
    assert sender.outcome(payment) == last
    for account in payment.payees if sender.has_shared_payer else payment.accounts:
        assert http_books_balance(harness, account) == account.balance


def check_reader(
    harness: LifecycleHarness, interface: str, history: str, sender: str = READER_SENDER
) -> None:
    _skip_without_npm(interface)
    payment, reader = harness.payments[sender, history], READERS[interface]
    for subject in (
        [payment] if reader.view in ("outcome", "verdict", "answers") else payment.accounts
    ):
        assert reader.read(harness, subject) == reader.reduce(getattr(subject, reader.view))


def check_payee_reader(harness: LifecycleHarness, interface: str, history: str) -> None:
    """Ask a reader of payments with the token and the books of the payee's bank."""
    _skip_without_npm(interface)
    payment, reader = harness.payments[READER_SENDER, history], READERS[interface]
    at_payee = replace(payment, sender=replace(payment.sender, bank=PAYEE_BANK))
    assert reader.read(harness, at_payee) == reader.reduce(getattr(payment, reader.view))


def _skip_without_npm(interface: str) -> None:
    if interface.startswith("javascript") and _npm_unavailable_reason():
        pytest.skip(f"the npm package was not built: {_npm_unavailable_reason()}")


@cache
def _npm_unavailable_reason() -> str | None:
    """Return why the npm package cannot be built on this machine, or None after building it."""
    try:
        javascript.build_package()
    except verifier.NotInstalled as error:
        return str(error)
    return None
