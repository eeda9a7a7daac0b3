"""Tests for key files, signature verifiers, redaction, logging and the supervisor."""

import asyncio
import builtins
import io
import json
import logging
import os
import pty
import signal
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import pytest
import structlog
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from structlog.testing import capture_logs

from localnet.waiting import TIMEOUT_S
from tallystick.common.background_tasks import start_background_task
from tallystick.common.errors import InvariantError, OperationalError
from tallystick.network.transport.tls import create_tls_identity, spki_hash
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import BodyVerdict, InvalidBody
from tallystick.node.runtime.checkpoint_key import FileCheckpointSigner, write_checkpoint_key
from tallystick.node.runtime.signature_workers import (
    SLICE_SIZE,
    WORKERS_MAX,
    InlineVerifiers,
    PoolVerifiers,
    Verifiers,
    create_process_verifiers,
    create_thread_verifiers,
)
from tallystick.node.runtime.telemetry import Telemetry
from tallystick.node.runtime.vote_signer import FileVoteSigner, write_vote_key
from tallystick.server.process.log_redaction import BYTES_SHOWN_MAX, ITEMS_MAX, REDACTED, sanitize
from tallystick.server.process.log_setup import configure_logging
from tallystick.server.process.supervisor import (
    EXIT_DIED,
    EXIT_HALTED,
    EXIT_OK,
    Component,
    Supervisor,
    run_process,
)

# -- key files --


@pytest.mark.parametrize("password", [None, b"correct horse"])
def test_vote_key_signature_verifies_with_public_key(
    tmp_path: Path, password: bytes | None
) -> None:
    path = tmp_path / "vote.key"
    public_key = write_vote_key(path, password)
    signer = FileVoteSigner(NodeId(3), path, password)
    assert (signer.node, signer.public_key) == (3, public_key)
    assert verify_vote(public_key, b"message", signer.sign(b"message"))
    openssl_key = load_pem_private_key(path.read_bytes(), password)
    assert signer.sign(b"message") == openssl_key.sign(b"message")
    assert path.stat().st_mode & 0o777 == 0o600


def test_disabled_signer_refuses_to_sign(tmp_path: Path) -> None:
    write_vote_key(tmp_path / "vote.key")
    signer = FileVoteSigner(NodeId(1), tmp_path / "vote.key")
    signer.seal()
    with pytest.raises(InvariantError, match="halted node"):
        signer.sign(b"message")


@pytest.mark.control("PCI 3.6.1.3", "a node does not start if other users can read its key file")
@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o601])
def test_key_file_with_loose_permissions_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "vote.key"
    write_vote_key(path)
    path.chmod(mode)
    with pytest.raises(OperationalError, match="chmod 600"):
        FileVoteSigner(NodeId(1), path)


def test_invalid_key_file_gives_clear_error(tmp_path: Path) -> None:
    encrypted = tmp_path / "encrypted"
    write_vote_key(encrypted, b"right")
    with pytest.raises(OperationalError, match="Check the password"):
        FileVoteSigner(NodeId(1), encrypted, b"wrong")
    with pytest.raises(OperationalError, match="cannot open the key file"):
        FileVoteSigner(NodeId(1), tmp_path / "missing")
    (tmp_path / "text").write_text("not a key")
    (tmp_path / "text").chmod(0o600)
    with pytest.raises(OperationalError, match="not a private key in PEM form"):
        FileVoteSigner(NodeId(1), tmp_path / "text")
    (tmp_path / "link").symlink_to(encrypted)
    with pytest.raises(OperationalError, match="cannot open the key file"):
        FileVoteSigner(NodeId(1), tmp_path / "link", b"right")
    with pytest.raises(OperationalError, match="never overwritten"):
        write_vote_key(encrypted)


@pytest.mark.parametrize(
    "spoil",
    [lambda data: b"\xef\xbb\xbf" + data, lambda data: data.replace(b"\n", b"\r\n"), bytes.strip],
)
def test_key_files_tolerate_editor_changes(tmp_path: Path, spoil: Callable[[bytes], bytes]) -> None:
    path = tmp_path / "key"
    for write, load in (
        (write_vote_key, lambda path: FileVoteSigner(NodeId(1), path)),
        (lambda path: write_checkpoint_key(path)[0], FileCheckpointSigner),
    ):
        public_key = write(path)
        path.write_bytes(spoil(path.read_bytes()))
        assert load(path).public_key == public_key
        path.unlink()
    pinned = create_tls_identity("bank-a", path, tmp_path / "crt")
    assert spki_hash(spoil((tmp_path / "crt").read_bytes())) == pinned


# -- verifiers --


class LengthChecker:
    """A fake checker that rejects every transaction and reports its length as the detail."""

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        return [
            InvalidBody(body_id, RejectReason.MALFORMED, str(len(raw)))
            for raw, body_id in zip(raws, ids, strict=True)
        ]


def _make_bodies(count: int) -> tuple[list[bytes], list[BodyId]]:
    return [b"x"] * count, [BodyId(b"x")] * count


def _make_verifiers(kind: str) -> Verifiers:
    match kind:
        case "inline":
            return InlineVerifiers(LengthChecker())
        case "threads":
            return create_thread_verifiers(LengthChecker(), 2)
        case _:
            return create_process_verifiers(LengthChecker, 1)


@pytest.mark.parametrize("kind", ["inline", "threads", "processes"])
async def test_verification_results_keep_input_order_and_are_counted(kind: str) -> None:
    verifiers = _make_verifiers(kind)
    bodies = [bytes(number % 200) for number in range(2 * SLICE_SIZE + 3)]
    ids = [BodyId(b"%d" % index) for index in range(len(bodies))]
    verdicts = await verifiers.check(bodies, ids)
    assert [verdict.body_id for verdict in verdicts] == ids
    assert [verdict.detail for verdict in verdicts] == [str(len(raw)) for raw in bodies]  # type: ignore[union-attr]
    assert verifiers.counters.checked_total == len(bodies)
    assert verifiers.counters.check_cpu_seconds > 0
    assert await verifiers.check([], []) == ()
    await verifiers.close()


async def test_inline_verifier_yields_to_event_loop_between_chunks() -> None:
    turns: list[str] = []

    class RecordingChecker:
        def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
            turns.extend(["body"] * len(raws))
            return [InvalidBody(body_id, RejectReason.MALFORMED) for body_id in ids]

    checking = asyncio.create_task(
        InlineVerifiers(RecordingChecker()).check(*_make_bodies(2 * SLICE_SIZE))
    )
    await asyncio.sleep(0)
    asyncio.get_running_loop().call_soon(turns.append, "vote")
    await checking
    assert turns.index("vote") == SLICE_SIZE


async def test_dead_verifier_process_raises_operational_error() -> None:
    verifiers = create_process_verifiers(_CrashingChecker, 1)
    with pytest.raises(OperationalError, match="verifier process died"):
        await verifiers.check(*_make_bodies(1))
    await verifiers.close()


class _CrashingChecker:
    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        os.kill(os.getpid(), signal.SIGKILL)
        raise AssertionError("unreachable")


@pytest.mark.parametrize(
    "make",
    [
        lambda n: create_thread_verifiers(LengthChecker(), n),
        lambda n: create_process_verifiers(LengthChecker, n),
    ],
)
def test_worker_count_is_limited(make: Callable[[int], PoolVerifiers]) -> None:
    for number in (0, WORKERS_MAX + 1):
        with pytest.raises(ValueError, match="verifier workers"):
            make(number)


# -- redaction and logs --


@pytest.mark.control("PCI 8.3.2", "secrets are redacted from logs")
def test_secrets_are_redacted_by_name_and_pattern() -> None:
    redacted = sanitize(
        {
            "password": "x",
            "vote_key": b"k",
            "Authorization": "Bearer abc",
            "seed": b"s",
            "nested": [{"tls_key": "y", "height": 3}],
            "note": "-----BEGIN PRIVATE KEY-----",
            "header": "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJ4In0.sig",
            "token": 17,
            "tls_key_hash": b"\x01",
        }
    )
    assert redacted == {
        "password": REDACTED,
        "vote_key": REDACTED,
        "Authorization": REDACTED,
        "seed": REDACTED,
        "nested": [{"tls_key": REDACTED, "height": 3}],
        "note": REDACTED,
        "header": REDACTED,
        "token": 17,
        "tls_key_hash": "01",
    }


def test_logged_values_are_truncated() -> None:
    assert sanitize(bytes(BYTES_SHOWN_MAX)) == "00" * BYTES_SHOWN_MAX
    assert str(sanitize(bytes(BYTES_SHOWN_MAX + 1))).endswith(f"({BYTES_SHOWN_MAX + 1} bytes)")
    truncated = sanitize(list(range(ITEMS_MAX + 5)))
    assert isinstance(truncated, list)
    assert len(truncated) == ITEMS_MAX
    cyclic: list[object] = []
    cyclic.append(cyclic)
    assert "…" in json.dumps(sanitize(cyclic), ensure_ascii=False)
    assert sanitize(object()) == "<object>"


def test_log_line_is_json_with_node_and_redacted_secrets() -> None:
    stream = io.StringIO()
    try:
        configure_logging("bank-a", "info", stream)
        log = structlog.get_logger()
        log.info("link up", peer=3, password="hunter2")
        log.debug("unheard")
        logging.getLogger("aiohttp").error("broken %s", "pipe")
    finally:
        structlog.reset_defaults()
        structlog.contextvars.clear_contextvars()
        logging.getLogger().handlers.clear()
    first, second = (json.loads(line) for line in stream.getvalue().splitlines())
    assert (first["event"], first["node"], first["peer"], first["password"]) == (
        "link up",
        "bank-a",
        3,
        REDACTED,
    )
    assert second["event"] == "broken pipe"


def test_watched_metric_is_read_at_scrape_time() -> None:
    telemetry = Telemetry()
    height = 3
    telemetry.watch("height_seen", "Height.", lambda: height)
    telemetry.watch("garbage", "By peer.", lambda: {"1": 2.0}, label="peer", kind="counter")
    height = 4
    text = generate_latest(telemetry.registry).decode()
    assert "tallystick_height_seen 4.0" in text
    assert 'tallystick_garbage_total{peer="1"} 2.0' in text
    assert "process_cpu_seconds_total" in text


def test_start_time_metric_works_without_proc_stat(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """systemd's ProcSubset=pid hides /proc/stat. The NodeRestarts alert depends on this metric."""

    def open_without_proc_stat(file: object, *args: Any, **kwargs: Any) -> Any:
        if str(file) == "/proc/stat":
            raise FileNotFoundError(file)
        return original_open(file, *args, **kwargs)

    original_open = builtins.open
    default_registry = CollectorRegistry()
    ProcessCollector(registry=default_registry)
    monkeypatch.setattr("builtins.open", open_without_proc_stat)
    restricted_registry = Telemetry().registry
    expected, actual = (
        registry.get_sample_value("process_start_time_seconds")
        for registry in (default_registry, restricted_registry)
    )
    assert actual == pytest.approx(expected, abs=1.5)


# -- the supervisor --


def _make_component(name: str, calls: list[str], failing_action: str = "") -> Component:
    def make_action(verb: str) -> Callable[[], Awaitable[None]]:
        async def run() -> None:
            calls.append(f"{verb} {name}")
            if failing_action == verb:
                raise OperationalError(f"{name} cannot {verb}")

        return run

    return Component(name, make_action("start"), make_action("stop"))


async def _wait_forever() -> str:
    await asyncio.Event().wait()
    return ""


async def test_components_start_in_order_and_stop_in_reverse() -> None:
    calls: list[str] = []
    supervisor = Supervisor(
        [_make_component("disk", calls), _make_component("links", calls)], _wait_forever
    )
    code = await supervisor.run(ready=lambda: os.kill(os.getpid(), signal.SIGTERM))
    assert code == EXIT_OK
    assert calls == ["start disk", "start links", "stop links", "stop disk"]


async def test_sigterm_is_handled_during_large_page_setup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def send_sigterm() -> int:
        assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL, "it would be killed"
        os.kill(os.getpid(), signal.SIGTERM)
        return 0

    monkeypatch.setattr("tallystick.server.process.supervisor.request_huge_pages", send_sigterm)
    calls: list[str] = []
    assert await Supervisor([_make_component("api", calls)], _wait_forever).run() == EXIT_OK
    assert calls == ["start api", "stop api"]


async def test_halt_stops_components_with_halt_exit_code() -> None:
    calls: list[str] = []

    async def report_halt() -> str:
        return "internal invariant violated"

    assert await Supervisor([_make_component("disk", calls)], report_halt).run() == EXIT_HALTED
    assert calls == ["start disk", "stop disk"]


async def test_failed_background_task_stops_node_cleanly() -> None:
    calls: list[str] = []

    async def work() -> None:
        raise KeyError("nobody thought of this")

    async def start() -> None:
        start_background_task(work(), "looking")

    async def stop() -> None:
        calls.append("stop looking")

    components = [_make_component("disk", calls), Component("looking", start, stop)]
    with capture_logs() as logs:
        assert await Supervisor(components, _wait_forever).run() == EXIT_DIED
    assert calls == ["start disk", "stop looking", "stop disk"]
    (log_entry,) = (entry for entry in logs if entry["event"] == "a part has died")
    assert (log_entry["task"], repr(log_entry["exc_info"])) == (
        "looking",
        "KeyError('nobody thought of this')",
    )


async def test_background_task_may_finish_or_be_cancelled() -> None:
    errors: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: errors.append(context))

    async def work(seconds: float) -> None:
        await asyncio.sleep(seconds)

    endless_task = start_background_task(work(1_000), "endless")
    await start_background_task(work(0), "short")
    endless_task.cancel()
    await asyncio.wait([endless_task])
    assert errors == []


async def test_sighup_reloads_configuration_without_stopping() -> None:
    calls: list[str] = []

    def reload_config() -> None:
        calls.append("read again")
        os.kill(os.getpid(), signal.SIGTERM)

    supervisor = Supervisor([_make_component("disk", calls)], _wait_forever, reload_config)
    assert await supervisor.run(lambda: os.kill(os.getpid(), signal.SIGHUP)) == EXIT_OK
    assert calls == ["start disk", "read again", "stop disk"]


def test_closed_terminal_stops_node_cleanly() -> None:
    """A SIGHUP from a closed terminal is not a reload request. The node would otherwise keep
    running unnoticed.
    """
    script = """
import asyncio, os, sys
from tallystick.server.process.supervisor import Supervisor, Component
from tallystick.server.process.log_setup import configure_logging
configure_logging("bank-a")
async def wait(): await asyncio.Event().wait()
async def start(): pass
async def stop(): os.write(int(sys.argv[1]), b"stopped")
def ready(): os.write(int(sys.argv[1]), b"ready ")
sys.exit(asyncio.run(Supervisor([Component("disk", start, stop)], wait).run(ready)))
"""
    read_fd, write_fd = os.pipe()
    pid, terminal = pty.fork()
    if pid == 0:
        os.set_inheritable(write_fd, True)
        os.execv(sys.executable, [sys.executable, "-c", script, str(write_fd)])
    os.close(write_fd)
    try:
        assert os.read(read_fd, 100) == b"ready "
        os.close(terminal)
        assert os.read(read_fd, 100) == b"stopped"
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == EXIT_OK
    finally:
        os.close(read_fd)


@pytest.mark.parametrize(("halts", "code"), [(True, EXIT_HALTED), (False, EXIT_DIED)])
def test_blocked_event_loop_does_not_prevent_exit(halts: bool, code: int) -> None:
    script = f"""
import asyncio, os, signal, sys, threading
from tallystick.server.process.supervisor import Component, Supervisor, run_process
async def start(): pass
async def stop(): threading.Event().wait()
async def wait():
    if {halts}: return "internal invariant violated"
    await asyncio.Event().wait()
async def build(): return Supervisor([Component("disk", start, stop)], wait)
sys.exit(run_process(build, lambda: os.kill(os.getpid(), signal.SIGTERM), 0.01))
"""
    if halts:
        script = script.replace("os.kill(os.getpid(), signal.SIGTERM)", "None")
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == code


def test_failed_build_leaves_no_watchdog_thread():
    async def build():
        raise OperationalError("no")

    with pytest.raises(OperationalError):
        run_process(build, lambda: None, 0.0)
    watchers = [thread for thread in threading.enumerate() if thread.name == "end"]
    for thread in watchers:
        thread.join(TIMEOUT_S)
    assert not any(thread.is_alive() for thread in watchers)


async def test_failed_start_stops_earlier_components() -> None:
    calls: list[str] = []
    components = [
        _make_component("disk", calls),
        _make_component("links", calls, failing_action="start"),
        _make_component("api", calls),
    ]
    with pytest.raises(OperationalError, match="links cannot start"):
        await Supervisor(components, _wait_forever).run()
    assert calls == ["start disk", "start links", "stop disk"]


async def test_failed_stop_still_stops_other_components() -> None:
    calls: list[str] = []
    supervisor = Supervisor(
        [_make_component("disk", calls), _make_component("links", calls, failing_action="stop")],
        _wait_forever,
    )
    supervisor.request_stop()
    assert await supervisor.run() == EXIT_OK
    assert calls == ["start disk", "start links", "stop links", "stop disk"]
