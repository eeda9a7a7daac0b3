"""Plays a table of histories on a new network, and checks what senders and readers report."""

import re
import ssl
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

import pytest

import javascript
import verifier
from tallystick.network.wire.genesis import Parameters
from tallystick.services.books.webhooks import delivery
from tallystick.testing import running_network
from tests.lifecycle.clients import WebhookReceiver
from tests.lifecycle.gateway import Pacs
from tests.lifecycle.histories import History
from tests.lifecycle.readers import READERS, http_books_balance
from tests.lifecycle.scene import Scene
from tests.lifecycle.senders import Cli, Erc20, Http, Npm, Sdk

SENDERS = {"sdk": Sdk, "cli": Cli, "http": Http, "javascript": Npm, "web3": Erc20, "pacs": Pacs}
READ = "sdk"
"""The sender whose payments all readers are asked about. It supports every history."""


@contextmanager
def played(folder: Path, histories: Sequence[History]) -> Iterator[Scene]:
    """Start a network in `folder`, and play every history through every sender that supports it."""
    with ExitStack() as stack:
        parameters = Parameters(window_ms=1_000)
        net = stack.enter_context(running_network(folder, members=1, parameters=parameters))
        keys, config = folder / "books" / "keys", folder / "books" / "books.toml"
        receiver = stack.enter_context(WebhookReceiver(keys))
        settings = re.sub(r"(?m)^webhooks\b.*", "", config.read_text())
        config.write_text(f'webhooks = ["{receiver.address}"]\n{settings}')
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(delivery, "TRUST", ssl.create_default_context(cafile=keys / "tls.crt"))
        net.start_books()
        scene = Scene(net, stack, receiver)
        names = [name for name in SENDERS if not (name == "javascript" and _npm_missing())]
        scene.play(histories, {name: SENDERS[name](scene) for name in names}, READ)
        yield scene


def sender_cases(histories: Sequence[History]) -> list[tuple[str, str]]:
    return [
        (name, row.name) for name in SENDERS for row in histories if SENDERS[name].supports(row)
    ]


def reader_cases(histories: Sequence[History]) -> list[tuple[str, str]]:
    return [
        (name, row.name)
        for name, reader in READERS.items()
        for row in histories
        if row.order.kind not in reader.except_kinds
    ]


def check_sender(scene: Scene, interface: str, history: str) -> None:
    _skip_without_npm(interface)
    payment, sender = scene.payments[interface, history], scene.senders[interface]
    first, last = (
        outcome._replace(reason=sender.conceals.get(outcome.reason, outcome.reason))._replace(
            **dict.fromkeys(sender.omits)
        )
        for outcome in (payment.first_outcome, payment.outcome)
    )
    assert payment.response == first
    assert sender.outcome(payment) == last
    for account in payment.accounts:
        assert http_books_balance(scene, account) == account.balance


def check_reader(scene: Scene, interface: str, history: str) -> None:
    _skip_without_npm(interface)
    payment, reader = scene.payments[READ, history], READERS[interface]
    for subject in (
        [payment] if reader.view in ("outcome", "verdict", "answers") else payment.accounts
    ):
        assert reader.read(scene, subject) == reader.reduce(getattr(subject, reader.view))


def _skip_without_npm(interface: str) -> None:
    if interface.startswith("javascript") and _npm_missing():
        pytest.skip(f"the npm package was not built: {_npm_missing()}")


@cache
def _npm_missing() -> str | None:
    """Return why the npm package cannot be built on this machine, or None after building it."""
    try:
        javascript.build()
    except verifier.NotInstalled as why:
        return str(why)
    return None
