"""Creates the relay's two Kafka topics, for events and for the position, if they are missing."""

from collections.abc import Mapping
from typing import Any, Final

from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.errors import TopicAlreadyExistsError, for_code

from tallystick.common.time_units import DAY_MS
from tallystick.services.relay.broker_connection import close_kafka_client
from tallystick.services.relay.config import RelayConfig
from tallystick.services.relay.errors import RelayMisconfigured

POSITION_SETTINGS: Final = {"cleanup.policy": "compact", "segment.bytes": "16777216"}
"""Settings for the position topic, in which only the latest record matters. Segments are small
because Kafka compacts only full segments.
"""


def event_topic_settings(config: RelayConfig) -> dict[str, str]:
    """Return the retention settings for the Kafka event topic.

    Without them, Kafka's default retention (normally seven days) would delete events, and balances
    computed from the topic would be wrong.
    """
    retention_ms = config.keep_days * DAY_MS or -1
    return {"cleanup.policy": "delete", "retention.ms": str(retention_ms), "retention.bytes": "-1"}


def position_topic(topic: str) -> str:
    return f"{topic}.position"


async def ensure_topics(config: RelayConfig, options: dict[str, Any]) -> None:
    """Ensure that both topics exist. If one is missing and `create_topics` is off, raise
    `RelayMisconfigured` with the commands that create them.
    """
    admin = AIOKafkaAdminClient(**options)
    await admin.start()
    try:
        existing_names = set(await admin.list_topics())
        missing_topics = [
            topic for topic in _required_topics(config) if topic.name not in existing_names
        ]
        if missing_topics and not config.create_topics:
            commands = "\n".join(format_create_commands(config))
            raise RelayMisconfigured(
                f"the relay's topics are missing; create them with:\n{commands}"
            )
        if missing_topics:
            response = await admin.create_topics(missing_topics)
            for name, error_code, *_ in response.topic_errors:
                if error_code and for_code(error_code) is not TopicAlreadyExistsError:
                    raise for_code(error_code)(name)
    finally:
        await close_kafka_client(admin.close)


def _required_topics(config: RelayConfig) -> list[NewTopic]:
    """Describe the event topic and the single-partition topic that stores the relay's position."""
    # aiokafka needs empty assignments to use the broker's default replication.
    replica_assignments: dict[int, list[int]] | None = {} if config.replicas == -1 else None
    return [
        NewTopic(
            config.topic,
            config.partitions,
            config.replicas,
            replica_assignments,
            event_topic_settings(config),
        ),
        NewTopic(
            position_topic(config.topic), 1, config.replicas, replica_assignments, POSITION_SETTINGS
        ),
    ]


def _format_config_flags(settings: Mapping[str, object]) -> str:
    return "".join(f" --config {key}={value}" for key, value in settings.items())


def format_create_commands(config: RelayConfig) -> list[str]:
    """Return the `kafka-topics.sh` commands that create both topics."""
    prefix = (
        f"kafka-topics.sh --bootstrap-server {config.brokers[0]} --create --if-not-exists --topic"
    )
    replication = "" if config.replicas == -1 else f" --replication-factor {config.replicas}"
    event_options = _format_config_flags(event_topic_settings(config))
    position_options = _format_config_flags(POSITION_SETTINGS)
    return [
        f"  {prefix} {config.topic} --partitions {config.partitions}{replication}{event_options}",
        f"  {prefix} {position_topic(config.topic)} --partitions 1{replication}{position_options}",
    ]
