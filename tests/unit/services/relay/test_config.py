"""Tests the parsing and validation of relay.toml."""

from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.relay.broker_connection import connection_options
from tallystick.services.relay.config import load_config
from tallystick.services.relay.topics import _wanted, commands

LEAST = 'books = "books/books.toml"\nbrokers = ["kafka-1:9092", "kafka-2", "[::1]:9092"]\n'


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "relay.toml"


def test_two_lines_are_enough(file: Path) -> None:
    file.write_text(LEAST)
    config = load_config(file)
    assert config.books == file.parent / "books/books.toml"
    options = connection_options(config)
    assert options["bootstrap_servers"] == ["kafka-1:9092", "kafka-2:9092", "[::1]:9092"]
    assert options["security_protocol"] == "PLAINTEXT"


def test_every_fault_is_named_at_once(file: Path) -> None:
    file.write_text(
        'brokers = ["kafka:9092", "http://kafka"]\ntopic = "a b"\nprefix = 3\nsasl = "MD5"'
    )
    with pytest.raises(OperationalError) as said:
        load_config(file)
    for part in ("books: is missing", "prefix: unknown setting", "sasl: "):
        assert part in str(said.value)
    file.write_text(LEAST + 'topic = "a b"\npartitions = 0\nsasl = "PLAIN"\nlisten = "here"\n')
    with pytest.raises(OperationalError) as said:
        load_config(file)
    for part in ("topic: 'a b'", "partitions", "sasl, user and password", "listen: 'here'"):
        assert part in str(said.value)


def test_a_password_comes_from_its_file_and_tls_from_its_names(file: Path) -> None:
    (file.parent / "secret").write_text("hunter2\n")
    file.write_text(
        LEAST + 'tls = true\nsasl = "SCRAM-SHA-512"\nuser = "relay"\npassword = "secret"\n'
    )
    options = connection_options(load_config(file))
    assert options["security_protocol"] == "SASL_SSL"
    assert options["sasl_plain_password"] == "hunter2"
    (file.parent / "secret").unlink()
    with pytest.raises(OperationalError, match=r"password: .*secret: No such file"):
        connection_options(load_config(file))


def test_the_commands_make_both_topics(file: Path) -> None:
    file.write_text(LEAST + 'topic = "bank.entries"\nreplicas = 3\n')
    events, position = commands(load_config(file))
    assert "--topic bank.entries --partitions 6 --replication-factor 3" in events
    assert "--topic bank.entries.position --partitions 1" in position
    assert "cleanup.policy=compact" in position


def test_a_topic_keeps_its_events_unless_somebody_names_a_time(file: Path) -> None:
    """Kafka's default retention is seven days, after which balances could no longer be computed
    from the topic.
    """
    file.write_text(LEAST)
    assert "retention.ms=-1 --config retention.bytes=-1" in commands(load_config(file))[0]
    events, _ = _wanted(load_config(file))
    assert events.topic_configs["retention.ms"] == "-1"
    file.write_text(LEAST + "keep_days = 30\n")
    assert f"retention.ms={30 * 86_400_000}" in commands(load_config(file))[0]
    file.write_text(LEAST + "keep_days = -1\n")
    with pytest.raises(OperationalError, match="keep_days must not be negative"):
        load_config(file)


def test_a_value_of_another_kind_is_told_in_words_for_people(file: Path) -> None:
    file.write_text('books = "books.toml"\nbrokers = "kafka:9092"\nparticipant = "bank-a"\n')
    with pytest.raises(OperationalError) as said:
        load_config(file)
    assert "brokers: is 'kafka:9092', expected a list, such as" in str(said.value)
    assert "participant: is 'bank-a', expected an integer" in str(said.value)
