"""Clients that the adapters share. Each is started once, through `Scene.shared`."""

import json
import os
import shutil
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import mkdtemp
from types import SimpleNamespace
from typing import Any

from web3 import Web3

import javascript
import tallystick.web3
from servers.kafka import start_broker
from servers.server_folder import ServerDirectory
from tallystick.network.wire.ids import AccountId
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.relay.cloud_events import common_headers, message_of
from tallystick.services.relay.event_reader import EventFilter, events_after
from tallystick.testing import free_base_port
from tests.books.process import ended, started
from tests.books.visitor import Visitor
from tests.lifecycle.histories import ASSET
from tests.lifecycle.scene import PATIENCE_S, Scene, until
from tests.lifecycle.views import Account

Document = dict[str, Any]


class JavaScript:
    """The built npm package, in one Node process."""

    def __init__(self, scene: Scene) -> None:
        module = (javascript.build() / "node.mjs").as_uri()
        words = [
            "node",
            Path(__file__).with_name("driver.mjs"),
            module,
            scene.net.folder,
        ]
        node = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._node = scene.stack.enter_context(node)
        scene.stack.callback(node.kill)

    def call(self, account: Account, method: str, *arguments: object) -> Document:
        line = json.dumps([account.bank, account.id.hex(), method, *arguments])
        print(line, file=self._node.stdin, flush=True)
        result = json.loads(self._node.stdout.readline())
        assert "error" not in result, result["error"]
        return result


def erc20(scene: Scene, bank: str, payer: AccountId | None = None) -> Any:
    """Return the asset's web3.py contract. It can pay if a `payer` is given."""
    signer = scene.signer if payer else None
    provider = tallystick.web3.Provider(
        scene.net.file, signer, scene.net.token(bank), account=payer
    )
    w3 = Web3(scene.stack.enter_context(provider))
    return w3.eth.contract(provider.assets[ASSET], abi=tallystick.web3.ERC20)


def visitor(scene: Scene, bank: str) -> Visitor:
    """Return a browser session on the books' pages."""
    return Visitor(SimpleNamespace(edge=scene.indexer)).signed_in(scene.net.token(bank))


class WebhookReceiver(ThreadingHTTPServer):
    """An HTTPS server that keeps every event. It must exist before the books service starts."""

    def __init__(self, keys: Path) -> None:
        self.events: dict[str, Document] = {}
        super().__init__(("127.0.0.1", 0), _Delivery)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(keys / "tls.crt", keys / "tls.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    request_queue_size = 64


class _Delivery(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.events[self.path + self.headers["webhook-id"]] = body["data"]
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None: ...


def webhook_events(scene: Scene, bank: str) -> list[Document]:
    """Register a webhook for all of a bank's accounts, and return its events in ledger order."""
    receiver, path = scene.webhook_receiver, f"/{bank}/"
    body = json.dumps({"url": f"https://{receiver.address}{path}", "after": "0-0"}).encode()
    kind = {"Content-Type": "application/json"}
    reply = scene.indexer.call("POST", "/v1/webhooks", body, scene.net.token(bank), kind)
    assert reply.status == 200, reply.body

    def is_delivered() -> bool:
        (webhook,) = json.loads(scene.get(scene.indexer, "/v1/webhooks", bank))["webhooks"]
        return parse_place(webhook["told_up_to"]).height > scene.height and not webhook["waiting"]

    until(is_delivered)
    events = [event for key, event in list(receiver.events.items()) if key.startswith(path)]
    return sorted(events, key=lambda event: (parse_place(event["place"]), event.get("leg", 0)))


def kafka_events(scene: Scene) -> list[Document]:
    """Return the relay's events: through a real broker in the services stage, else as encoded."""
    if "TALLYSTICK_SERVICES" not in os.environ:
        wanted, headers = EventFilter(None, for_bank=True), common_headers("lifecycle")
        read = scene.run(scene.books.ask(events_after, wanted, Place(0, 0), 100_000))
        return [json.loads(message_of(event, headers).value) for event in read.events]
    folder = Path(mkdtemp(prefix="tallystick-services-"))
    folder.chmod(0o755)  # the broker runs as another user
    scene.stack.callback(shutil.rmtree, folder, ignore_errors=True)
    kept = ServerDirectory(folder / "kafka")
    scene.stack.callback(kept.stop)
    broker = start_broker(kept, free_base_port(3))
    settings = broker.relay_settings(folder, scene.books_config, 'listen = ""', 'readers = "bank"')
    relay = started("relay", "run", "--config", str(settings), "--once")
    scene.stack.callback(ended, relay)
    assert relay.wait(PATIENCE_S) == 0
    return [event.get_data() for event in scene.run(broker.events())]
