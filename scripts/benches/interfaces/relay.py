"""The relay, which publishes to a new topic. Each time includes the start of its process."""

import asyncio
from secrets import token_hex
from typing import Final

from benches.interfaces import cases
from benches.interfaces.site import PAID_ASSET, Site
from benches.sandbox_runs import write_payment_file
from localnet.network import run_tallystick
from localnet.waiting import wait_until
from servers.kafka import Broker
from servers.server_folder import ServerDirectory
from tallystick.common.errors import require_present

_NO_BROKER: Final = "start a broker with `./scripts/services kafka`, and pass --kafka-port"
RELAY: Final = cases.Interface("relay", lambda site: None if site.kafka_port else _NO_BROKER)


@RELAY.add(cases.EVENTS)
def publish(site: Site, size: int) -> int:
    first_height = require_present(site.pay().height, "a settled payment has no height") + 1
    file = write_payment_file(site.folder, site.payee, size, PAID_ASSET)
    site.run("pay", f"--file={file}", f"--batch={file.stem}", "--as=alice")
    wait_until(
        lambda: int(site.alice.history(limit=size)[-1].place.partition("-")[0]) >= first_height,
        "the books service lacks payments",
    )
    broker, topic = Broker(ServerDirectory(site.folder), site.kafka_port), f"bench-{token_hex(4)}"
    books = site.folder / "books/books.toml"
    config = broker.write_relay_settings(site.folder, books, f'topic = "{topic}"')
    options = f"--config={config}", f"--from={first_height}", "--once"
    with site.stopwatch:
        run_tallystick(site.folder, "relay", "run", *options)
    events = asyncio.run(broker.read_events(topic))
    return sum(site.payer in str(event.get_subject()) for event in events)
