"""Runs a single Kafka broker in KRaft mode on loopback, for `tallystick relay` and its consumers.

This module sets the listeners, heap size and retention. Kafka is downloaded from Maven Central
(`servers.maven`).
"""

import base64
import json
import os
import secrets
import shutil
import socket
import subprocess
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from localnet.network import ScriptError, wait_until
from servers.maven import packages
from servers.server_folder import ServerDirectory, as_user, make_user, servers_root
from tallystick.network.transport.tls import make_identity

if TYPE_CHECKING:
    from cloudevents.core.base import BaseCloudEvent

PORT: Final = 9092
"""The first of three ports: plaintext, controller, and TLS with a password."""
VERSION: Final = "4.3.1"
LOG_VERSION: Final = "1.7.36"
"""The SLF4J version that Kafka uses. Without a logging back end, Kafka would not report why it
exits.
"""
TOPIC: Final = "tallystick.entries"
"""The relay's default topic, which relay.toml can override."""
USER: Final = "kafka"
HEAP_MB: Final = 384

_SETTINGS: Final = """\
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller},SASL_SSL://127.0.0.1:{secure}
advertised.listeners=PLAINTEXT://127.0.0.1:{port},SASL_SSL://127.0.0.1:{secure}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL
ssl.keystore.type=PEM
ssl.keystore.location={folder}/tls.pem
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:{controller}
log.dirs={folder}/data
# One broker holds the only copy of everything.
default.replication.factor=1
offsets.topic.replication.factor=1
offsets.topic.num.partitions=4
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=4
# A mistyped name is an error, not a new topic.
auto.create.topics.enable=false
group.initial.rebalance.delay.ms=0
# Events stay for two days, and at most 512 MB in each partition.
log.retention.hours=48
log.retention.bytes=536870912
log.segment.bytes=67108864
"""


@dataclass(frozen=True, slots=True)
class Broker:
    """A running Kafka broker. Authenticated clients connect to `port` + 2."""

    kept: ServerDirectory
    port: int

    @property
    def address(self) -> str:
        """The address for a client's `bootstrap.servers`."""
        return f"127.0.0.1:{self.port}"

    @property
    def secure_settings(self) -> tuple[str, ...]:
        """The relay.toml lines for an authenticated TLS connection."""
        folder = self.kept.folder
        return (
            f'brokers = ["127.0.0.1:{self.port + 2}"]',
            f'tls_ca = "{folder}/tls.crt"',
            'sasl = "SCRAM-SHA-512"',
            f'user = "{USER}"',
            f'password = "{folder}/password"',
        )

    def relay_settings(self, folder: Path, books: Path, *more: str) -> Path:
        """Write relay.toml into `folder` and return its path, for use with
        `tallystick relay run --config FILE`.

        `books` is the path of books.toml, and `more` holds additional lines.
        """
        file = folder / "relay.toml"
        brokers = (
            ()
            if any(each.startswith("brokers") for each in more)
            else (f'brokers = ["{self.address}"]',)
        )
        file.write_text(
            "\n".join((f"books = {json.dumps(str(books.resolve()))}", *brokers, *more, ""))
        )
        return file

    async def events(self, topic: str = TOPIC) -> "list[BaseCloudEvent]":
        """Return all committed events in the topic, or an empty list if the topic does not exist.

        The events of each account are in order, and `event.get_data()` returns the entry.
        """
        from aiokafka import AIOKafkaConsumer, TopicPartition
        from aiokafka.admin import AIOKafkaAdminClient
        from cloudevents.core.bindings.kafka import KafkaMessage, from_binary
        from cloudevents.core.formats.json import JSONFormat

        found, words = [], JSONFormat()
        async with AsyncExitStack() as afterwards:
            admin = AIOKafkaAdminClient(bootstrap_servers=self.address)
            afterwards.push_async_callback(admin.close)
            await admin.start()
            (described,) = await admin.describe_topics([topic])
            partitions = [
                TopicPartition(topic, each["partition"]) for each in described["partitions"]
            ]
            if not partitions:
                return []
            consumer = AIOKafkaConsumer(
                bootstrap_servers=self.address,
                isolation_level="read_committed",
                auto_offset_reset="earliest",
            )
            afterwards.push_async_callback(consumer.stop)
            await consumer.start()
            consumer.assign(partitions)
            ends = await consumer.end_offsets(partitions)
            while any([await consumer.position(each) < end for each, end in ends.items()]):
                for records in (await consumer.getmany(timeout_ms=200)).values():
                    found += [
                        from_binary(KafkaMessage(dict(each.headers), each.key, each.value), words)
                        for each in records
                    ]
        return found


def start(kept: ServerDirectory, port: int = 0, _network: Path | None = None) -> list[str]:
    """Start Kafka and return the settings to add to relay.toml. A `port` of 0 reuses the previous
    port.
    """
    broker = start_broker(kept, port)
    return [
        f"Kafka is running at {broker.address}. Add to relay.toml:",
        f'  brokers = ["{broker.address}"]',
        "Or with TLS and a password:",
        *(f"  {each}" for each in broker.secure_settings),
        f"To stop it: ./scripts/services stop kafka --folder {kept.folder.parent}",
    ]


def start_broker(kept: ServerDirectory, port: int = 0) -> Broker:
    """Start Kafka if it is not running, and wait until it accepts requests."""
    programs = _programs()
    make_user(USER)
    folder = kept.make(USER)
    port = kept.choose_port(port, PORT, 3)
    broker = Broker(kept, port)
    settings = folder / "server.properties"
    if not kept.running():
        settings.write_text(
            _SETTINGS.format(port=port, controller=port + 1, secure=port + 2, folder=folder)
        )
        settings.chmod(0o644)
        if not (folder / "data" / "meta.properties").exists():
            _found(kept, programs, settings)
        kept.start("kafka", [*_java(programs), "kafka.Kafka", str(settings)], USER)
    wait_until(lambda: _answers(broker), f"Kafka is not responding; see {folder}/kafka.log")
    return broker


def _programs() -> str:
    """Return the class path for Kafka and its logging back end. All server directories share one
    copy.
    """
    folder = servers_root(None) / "packages"
    found = (
        packages(folder, "org.apache.kafka", "kafka_2.13", VERSION),
        packages(folder, "org.slf4j", "slf4j-simple", LOG_VERSION),
    )
    return os.pathsep.join(f"{each}/*" for each in found)


def _java(programs: str) -> list[str]:
    return [
        "java", f"-Xmx{HEAP_MB}m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:+ExitOnOutOfMemoryError",
        "-Djava.net.preferIPv4Stack=true", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        "-Dorg.slf4j.simpleLogger.showDateTime=true", "-cp", programs,
    ]  # fmt: skip


def _found(kept: ServerDirectory, programs: str, settings: Path) -> None:
    """Create the certificate, the password and an empty data directory, removing anything left by
    an interrupted attempt.
    """
    folder = kept.folder
    shutil.rmtree(folder / "data", ignore_errors=True)
    key, certificate, both = folder / "tls.key", folder / "tls.crt", folder / "tls.pem"
    key.unlink(missing_ok=True)
    make_identity("kafka", key, certificate)
    password = secrets.token_hex(16)
    for file, content in (
        (both, key.read_text() + certificate.read_text()),
        (folder / "password", password),
    ):
        file.touch(0o600)
        file.write_text(content)
        if os.getuid() == 0:
            shutil.chown(file, USER)
    cluster = base64.urlsafe_b64encode(secrets.token_bytes(16)).decode().rstrip("=")
    run = subprocess.run(
        [
            *_java(programs), "kafka.tools.StorageTool", "format", "--config", str(settings),
            f"--cluster-id={cluster}", "--add-scram", f"SCRAM-SHA-512=[name={USER},password={password}]",
        ],
        capture_output=True,
        text=True,
        check=False,
        cwd=folder,
        **as_user(USER),
    )  # fmt: skip
    if run.returncode:
        raise ScriptError(f"Kafka could not format its data directory: {run.stderr.strip()[-500:]}")


def _answers(broker: Broker) -> bool:
    """Return whether Kafka accepts connections. Raise `ScriptError` if it has exited."""
    if not broker.kept.running():
        log = (broker.kept.folder / "kafka.log").read_text(errors="replace")
        raise ScriptError(f"Kafka exited unexpectedly: {log.strip()[-500:]}")
    with socket.socket() as probe:
        probe.settimeout(1.0)
        return probe.connect_ex(("127.0.0.1", broker.port)) == 0
