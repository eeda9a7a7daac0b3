"""The relay, which publishes to a new topic. Each time includes the start of its process."""

import asyncio
import sys
from functools import cache
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory
from typing import Any, Final

import local_services
from benches.interfaces import cases
from benches.interfaces.site import PAID_ASSET, Site
from benches.sandbox_runs import write_payment_file
from localnet.network import find_free_ports, run_tallystick
from localnet.waiting import wait_until
from servers.kafka import Broker
from servers.maven import find_missing_requirement
from servers.server_folder import ServerDirectory, run_program
from tallystick.common.errors import require_present

RELAY: Final = cases.Interface("relay", lambda: find_missing_requirement("java", "mvn"))


@RELAY.add(cases.EVENTS)
def publish(site: Site, size: int) -> int:
    first_height = require_present(site.pay().height, "a settled payment has no height") + 1
    file = write_payment_file(site.folder, site.payee, size, PAID_ASSET)
    site.run("pay", f"--file={file}", f"--batch={file.stem}", "--as=alice")
    wait_until(
        lambda: int(site.alice.history(limit=size)[-1].place.partition("-")[0]) >= first_height,
        "the books service lacks payments",
    )
    broker, topic = _start_broker(site), f"bench-{token_hex(4)}"
    books = site.folder / "books/books.toml"
    config = broker.write_relay_settings(site.folder, books, f'topic = "{topic}"')
    options = f"--config={config}", f"--from={first_height}", "--once"
    with site.stopwatch:
        run_tallystick(site.folder, "relay", "run", *options)
    entries: list[Any] = [event.get_data() for event in asyncio.run(broker.read_events(topic))]
    return sum(entry["account"] == site.payer and entry["status"] == "settled" for entry in entries)


@cache
def _start_broker(site: Site) -> Broker:
    """Start the site's broker. Another process starts it, so that the stopwatch excludes it."""
    folder = Path(site.resources.enter_context(TemporaryDirectory(prefix="tallystick-broker-")))
    folder.chmod(0o755)  # Kafka runs as its own user
    broker = Broker(ServerDirectory(folder / "kafka"), find_free_ports(3))
    site.resources.callback(broker.kept.stop)
    options = f"--folder={folder}", f"--port={broker.port}"
    run_program("Kafka did not start", [sys.executable, local_services.__file__, "kafka", *options])
    return broker
