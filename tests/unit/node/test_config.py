"""Tests for the node configuration, which is loaded from one file and reports all errors
together.
"""

from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import pytest

from tallystick.node import verifier_defaults
from tallystick.node.config import (
    PEERS_MAX,
    NodeConfig,
    PeerConfig,
    StorageConfig,
    changes,
    load_config,
)
from tallystick.server.config import CONFIG_BYTES_MAX, ConfigError

MEMBER = """
id = 0
name = "bank-a"
genesis = "genesis.json"
tls_key = "tls.key"
tls_certificate = "tls.crt"
vote_key = "vote.key"
guard = "guard"
data = "data"
"""
PEER = """
[[peers]]
id = 1
name = "bank-b"
tls_key_hash = "{hash}"
certificate = "peer.crt"
host = "127.0.0.1"
port = 7602
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in ("genesis.json", "tls.key", "tls.crt", "vote.key", "peer.crt", "jwks.json"):
        (tmp_path / name).touch()
    return tmp_path


def load(folder: Path, text: str) -> NodeConfig:
    path = folder / "node.toml"
    path.write_text(text)
    return load_config(path)


def faults(folder: Path, text: str) -> list[str]:
    with pytest.raises(ConfigError) as error:
        load(folder, text)
    return error.value.errors


def good(folder: Path) -> NodeConfig:
    return load(folder, MEMBER + PEER.format(hash="ab" * 32))


def test_the_settings_reference_lists_every_setting() -> None:
    page = (Path(__file__).resolve().parents[3] / "docs/reference/settings.md").read_text("utf-8")
    section = page.split("\n## `node.toml`")[1].split("\n## ")[0]
    settings = [each.name for kind in (NodeConfig, StorageConfig, PeerConfig) for each in fields(kind)]  # fmt: skip
    missing = {name for name in settings if f"| `{name}` |" not in section}
    assert missing == {"source", "storage", "peers"}  # the file's own path and two TOML tables


@pytest.mark.parametrize(
    ("cores", "text", "expected"),
    [
        (2, "", ("inline", 1)),
        (3, "", ("inline", 1)),
        (4, "", ("processes", 2)),
        (64, "", ("processes", 3)),
        (8, "verifier_count = 6", ("processes", 6)),
        (8, 'verifiers = "inline"', ("inline", 1)),
        (8, 'verifiers = "threads"', ("threads", 1)),
        (2, 'verifiers = "processes"', ("processes", 1)),
    ],
)
def test_workers_are_chosen_on_four_cores_unless_the_file_sets_verifiers(
    folder: Path, monkeypatch: pytest.MonkeyPatch, cores: int, text: str, expected: tuple[str, int]
) -> None:
    monkeypatch.setattr(verifier_defaults, "usable_cores", lambda: cores)
    config = load(folder, MEMBER + text)
    assert (config.verifiers, config.verifier_count) == expected
    assert {each.name: each.default for each in fields(NodeConfig)}["verifiers"] == "inline"


def test_a_small_file_is_enough_and_paths_are_relative_to_it(folder: Path) -> None:
    config = good(folder)
    assert config.data == folder / "data"
    assert config.peers[0].certificate == folder / "peer.crt"
    assert config.api_host == "127.0.0.1"
    assert config.source == folder / "node.toml"


def test_the_archive_is_a_path_like_the_others(folder: Path) -> None:
    text = MEMBER + PEER.format(hash="ab" * 32) + "[storage]\narchive = {}\n"
    assert load(folder, text.format('"old"')).storage.archive == folder / "old"
    assert good(folder).storage.archive is None
    assert faults(folder, text.format("7")) == ["storage.archive: expected a quoted path"]


def test_an_absolute_path_stays(folder: Path) -> None:
    config = load(folder, MEMBER.replace('"data"', '"/var/lib/tallystick"'))
    assert config.data == Path("/var/lib/tallystick")


def test_all_faults_are_named_at_once(folder: Path) -> None:
    text = MEMBER.replace("id = 0", 'id = "zero"').replace('name = "bank-a"\n', "")
    found = faults(folder, text + 'colour = "red"\nverifiers = "magic"\nlog_level = 3\n')
    assert found == [
        "colour: unknown setting",
        "id: is 'zero', expected an integer",
        "name: is missing",
        "verifiers: is 'magic', expected one of inline, threads, processes",
        "log_level: is 3, expected one of debug, info, warning, error",
    ]


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ("id = true", "id: is True, expected an integer"),
        ("id = 1.5", "id: is 1.5, expected an integer"),
        ('data = ""', "data: expected a quoted path"),
        ("metrics_open_on_loopback = 2", "metrics_open_on_loopback: is 2, expected true or false"),
        ("peers = 3", "peers: expected [[peers]] tables"),
    ],
)
def test_a_wrong_type_is_named(folder: Path, line: str, sentence: str) -> None:
    name = line.split(" ", maxsplit=1)[0]
    kept = "\n".join(each for each in MEMBER.splitlines() if not each.startswith(f"{name} "))
    assert faults(folder, f"{kept}\n{line}\n") == [sentence]


def test_a_fault_inside_a_peer_says_which_peer(folder: Path) -> None:
    text = (
        MEMBER + PEER.format(hash="ab" * 32) + PEER.format(hash="cd" * 32).replace("id = 1\n", "")
    )
    assert faults(folder, text) == ["peers[1].id: is missing"]


@pytest.mark.parametrize(
    ("name", "low", "high"),
    [
        ("peer_port", 0, 65_535),
        ("api_port", 0, 65_535),
        ("requests_per_s", 1, 1_000_000),
        ("transactions_per_s", 1, 10_000_000),
        ("participant_transactions_per_s", 1, 10_000_000),
        ("verifier_count", 1, 64),
        ("ready_lag_ms", 100, 3_600_000),
        ("observer_lag_alarm_ms", 100, 3_600_000),
    ],
)
def test_numbers_are_taken_at_their_bounds_and_refused_beyond(
    folder: Path, name: str, low: int, high: int
) -> None:
    config = good(folder)
    for value in (low, high):
        assert replace(config, **changed(name, value)).validate() == []
    for value in (low - 1, high + 1):
        (fault,) = replace(config, **changed(name, value)).validate()
        assert fault == f"{name} is {value}; it must be between {low} and {high}"


def test_a_member_votes_and_an_observer_holds_no_key_that_does(folder: Path) -> None:
    config = good(folder)
    assert replace(config, vote_key=None, guard=None).validate() == [
        "vote_key is missing; it is required for a validator (role member)",
        "guard is missing; it is required for a validator (role member)",
    ]
    observer = replace(config, role="observer", id=1_000)
    assert observer.validate() == [
        "vote_key must not be set for an observer",
        "guard must not be set for an observer",
    ]
    keyless = replace(observer, vote_key=None, guard=None)
    assert keyless.validate() == []
    assert replace(keyless, peer_port=1).validate() == [
        "peer_port must not be set for an observer, which only makes outgoing peer connections"
    ]
    assert replace(keyless, peers=()).validate() == [
        "peers: an observer needs at least one peer with a host to connect to"
    ]


@pytest.mark.parametrize(("role", "id_"), [("member", 1_000), ("observer", 999)])
def test_the_id_says_the_role(folder: Path, role: str, id_: int) -> None:
    config = replace(good(folder), role=role, id=id_)  # type: ignore[arg-type]
    assert any(
        each.startswith(f"id {id_} is not valid for role {role}") for each in config.validate()
    )


def changed(name: str, value: object) -> Any:
    return {name: value}


def peer(number: int, **changes: object) -> PeerConfig:
    usual = PeerConfig(number, f"n{number}", "ab" * 32, Path("/dev/null"), "127.0.0.1", 1)
    return replace(usual, certificate=Path(__file__), **changes)  # type: ignore[arg-type]


def test_peers_are_checked_one_by_one(folder: Path) -> None:
    config = good(folder)
    assert replace(config, peers=(peer(0),)).validate() == ["peer 0 (n0): has this node's own id"]
    assert replace(config, peers=(peer(1), peer(1))).validate() == [
        "peers: an id is listed more than once"
    ]
    for change, sentence in (
        ({"tls_key_hash": "ab" * 31}, "tls_key_hash must be 64 hex digits"),
        ({"tls_key_hash": "xy" * 32}, "tls_key_hash must be 64 hex digits"),
        ({"port": 0}, "set both host and a valid port, or neither"),
        ({"host": ""}, "set both host and a valid port, or neither"),
        ({"port": 65_536}, "set both host and a valid port, or neither"),
    ):
        (fault,) = replace(config, peers=(peer(1, **change),)).validate()
        assert fault == f"peer 1 (n1): {sentence}"


def test_the_number_of_peers_has_a_bound(folder: Path) -> None:
    config = good(folder)
    at = tuple(peer(number) for number in range(1, PEERS_MAX + 1))
    assert replace(config, peers=at).validate() == []
    over = replace(config, peers=(*at, peer(60_000))).validate()
    assert over == [f"peers: {PEERS_MAX + 1} are listed, but the limit is {PEERS_MAX}"]


def test_missing_files_are_named(folder: Path) -> None:
    (folder / "vote.key").unlink()
    text = MEMBER + PEER.format(hash="ab" * 32)
    assert faults(folder, text) == [f"vote_key: file not found: {folder / 'vote.key'}"]
    assert load_config(folder / "node.toml", files=False).name == "bank-a"


def test_a_missing_certificate_of_a_peer_stops_no_start(folder: Path) -> None:
    (folder / "peer.crt").unlink()
    assert good(folder).peers[0].certificate == folder / "peer.crt"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ends", ["\n", "\r\n"])
def test_a_file_is_read_as_editors_save_it(folder: Path, encoding: str, ends: str) -> None:
    text = MEMBER.replace("bank-a", "Zürich") + PEER.format(hash="ab" * 32)
    (folder / "node.toml").write_bytes(text.replace("\n", ends).encode(encoding))
    assert load_config(folder / "node.toml").name == "Zürich"


def test_a_setting_below_the_last_table_is_told_where_it_belongs(folder: Path) -> None:
    text = MEMBER + PEER.format(hash="ab" * 32)
    sentence = (
        "{}: is a top-level setting, but it appears inside {}: move it above the first table header"
    )
    for added, name, table in (
        ('log_level = "debug"', "peers[0].log_level", "[[peers]]"),
        ("[storage]\nready_lag_ms = 5_000", "storage.ready_lag_ms", "[storage]"),
    ):
        assert faults(folder, f"{text}{added}\n") == [sentence.format(name, table)]
    for at_end in (MEMBER, text):
        (fault,) = faults(folder, at_end + "keep_days = 3\n")
        assert fault.endswith("keep_days: belongs in the [storage] table")


def test_what_a_running_node_takes_over_is_told_from_what_waits_for_a_restart(folder: Path) -> None:
    before = good(folder)
    assert changes(before, before) == ([], [])
    moved = replace(before.peers[0], host="10.0.0.2")
    now = replace(
        before,
        api_port=7_700,
        tls_certificate=folder / "new.crt",
        peers=(moved, peer(2)),
        storage=StorageConfig(key="env:KEY", keep_days=3),
    )
    assert changes(before, now) == (
        ["peer 2 (n2) was added", "peer 1 (bank-b): host", "tls_certificate"],
        ["api_port", "storage.keep_days"],
    )
    assert changes(now, before)[0][0] == "peer 2 (n2) was removed"


def test_one_port_is_not_used_twice_and_an_address_is_an_address(folder: Path) -> None:
    config = replace(good(folder), peer_port=7_600, api_port=7_600)
    assert config.validate() == ["peer_port and api_port are both 7600"]
    (fault,) = replace(good(folder), api_host="my.bank").validate()
    assert fault.startswith("api_host is 'my.bank'")


def test_a_file_that_is_none_says_so(folder: Path) -> None:
    assert faults(folder, "id = ")[0].startswith("is not valid TOML")
    assert faults(folder, "#" * (CONFIG_BYTES_MAX + 1)) == [
        f"is larger than {CONFIG_BYTES_MAX} bytes"
    ]
    load(folder, MEMBER + "#" * (CONFIG_BYTES_MAX - len(MEMBER)))
    with pytest.raises(ConfigError, match="cannot be read"):
        load_config(folder / "absent.toml")
    (folder / "node.toml").write_bytes(b"\xff")
    with pytest.raises(ConfigError, match="is not valid TOML"):
        load_config(folder / "node.toml")


def test_a_line_pasted_below_one_that_sets_the_same_is_said_to_stand_there_twice(
    folder: Path,
) -> None:
    (fault,) = faults(folder, MEMBER + 'data = "elsewhere"\n')
    assert fault == "is not valid TOML: a setting is defined twice (at line 10, column 19)"


def test_every_setting_says_what_it_is() -> None:
    """Each field's docstring gives its unit, default and rationale. Only self-explanatory fields
    are exempt.
    """
    source = Path(__file__).resolve().parents[3] / "node" / "config.py"
    text = source.read_text()
    body = text[text.index("class NodeConfig") : text.index("def validate")]
    unexplained = [
        entry.name
        for entry in fields(NodeConfig)
        if '"""' not in body.split(f"    {entry.name}:", 1)[1].split("\n    ", 2)[1]
    ]
    assert unexplained == []
