"""Every interface reports the same status, amounts and balances for every payment history."""

import re
import ssl
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

import javascript
import verifier
from tallystick.network.wire.genesis import Parameters
from tallystick.services.books.webhooks import delivery
from tallystick.testing import running_network
from tests.lifecycle.clients import WebhookReceiver
from tests.lifecycle.gateway import Pacs
from tests.lifecycle.histories import HISTORIES
from tests.lifecycle.readers import READERS, http_books_balance
from tests.lifecycle.scene import Scene
from tests.lifecycle.senders import Cli, Erc20, Http, Npm, Sdk

SENDERS = {"sdk": Sdk, "cli": Cli, "http": Http, "javascript": Npm, "web3": Erc20, "pacs": Pacs}
READ = "sdk"
"""The sender whose payments all readers are asked about. It supports every history."""


@pytest.fixture(scope="module")
def npm_missing() -> str | None:
    """Why the npm package cannot be built on this machine, or None after building it."""
    try:
        javascript.build()
    except verifier.NotInstalled as why:
        return str(why)
    return None


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory, npm_missing: str | None) -> Iterator[Scene]:
    folder, parameters = tmp_path_factory.mktemp("lifecycle") / "net", Parameters(window_ms=1_000)
    with ExitStack() as stack:
        net = stack.enter_context(running_network(folder, members=1, parameters=parameters))
        keys, config = folder / "books" / "keys", folder / "books" / "books.toml"
        receiver = stack.enter_context(WebhookReceiver(keys))
        settings = re.sub(r"(?m)^webhooks\b.*", "", config.read_text())
        config.write_text(f'webhooks = ["{receiver.address}"]\n{settings}')
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(delivery, "TRUST", ssl.create_default_context(cafile=keys / "tls.crt"))
        net.start_books()
        played = Scene(net, stack, receiver)
        names = [name for name in SENDERS if not (name == "javascript" and npm_missing)]
        played.play({name: SENDERS[name](played) for name in names}, READ)
        yield played


@pytest.fixture(autouse=True)
def javascript_needs_npm(interface: str, npm_missing: str | None) -> None:
    if interface == "javascript" and npm_missing:
        pytest.skip(f"the npm package was not built: {npm_missing}")


@pytest.mark.parametrize(
    ("interface", "history"),
    [(name, row.name) for name in SENDERS for row in HISTORIES if SENDERS[name].supports(row)],
)
def test_a_sender_reports_the_response_and_the_outcome_and_pays_once(
    scene: Scene, interface: str, history: str
) -> None:
    payment, sender = scene.payments[interface, history], scene.senders[interface]
    omitted = dict.fromkeys(sender.omits)
    assert payment.response == payment.first_outcome._replace(**omitted)
    assert sender.outcome(payment) == payment.outcome._replace(**omitted)
    for account in payment.accounts:
        assert http_books_balance(scene, account) == account.balance


@pytest.mark.parametrize("history", [row.name for row in HISTORIES])
@pytest.mark.parametrize("interface", READERS)
def test_a_reader_reports_status_amounts_and_balances(
    scene: Scene, interface: str, history: str
) -> None:
    payment, reader = scene.payments[READ, history], READERS[interface]
    for subject in [payment] if reader.view == "outcome" else payment.accounts:
        assert reader.read(scene, subject) == reader.reduce(getattr(subject, reader.view))
