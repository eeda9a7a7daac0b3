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
from prometheus_client import CollectorRegistry, ProcessCollector
from structlog.testing import capture_logs

from tallystick.common.background_tasks import in_background
from tallystick.network.transport.tls import make_identity, spki_hash
from tallystick.network.wire.errors import InvariantError, OperationalError
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import BadBody, BodyVerdict
from tallystick.node.runtime.checkpoint_key import FileCheckpointSigner, write_checkpoint_key
from tallystick.node.runtime.signature_workers import (
    SLICE,
    WORKERS_MAX,
    InlineVerifiers,
    PoolVerifiers,
    Verifiers,
    process_verifiers,
    thread_verifiers,
)
from tallystick.node.runtime.telemetry import Telemetry
from tallystick.node.runtime.vote_signer import FileVoteSigner, write_vote_key
from tallystick.server.process.log_redaction import BYTES_SHOWN_MAX, ITEMS_MAX, REDACTED, plain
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
def test_a_vote_key_signs_what_its_public_half_verifies(
    tmp_path: Path, password: bytes | None
) -> None:
    path = tmp_path / "vote.key"
    public_key = write_vote_key(path, password)
    signer = FileVoteSigner(NodeId(3), path, password)
    assert (signer.node, signer.public_key) == (3, public_key)
    assert verify_vote(public_key, b"message", signer.sign(b"message"))
    openssl = load_pem_private_key(path.read_bytes(), password)
    assert signer.sign(b"message") == openssl.sign(b"message")
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_sealed_signer_never_signs_again(tmp_path: Path) -> None:
    write_vote_key(tmp_path / "vote.key")
    signer = FileVoteSigner(NodeId(1), tmp_path / "vote.key")
    signer.seal()
    with pytest.raises(InvariantError, match="halted node"):
        signer.sign(b"message")


@pytest.mark.control("PCI 3.6.1.3", "a node does not start if other users can read its key file")
@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o601])
def test_a_key_file_that_others_may_touch_is_refused_with_the_command_that_helps(
    tmp_path: Path, mode: int
) -> None:
    path = tmp_path / "vote.key"
    write_vote_key(path)
    path.chmod(mode)
    with pytest.raises(OperationalError, match="chmod 600"):
        FileVoteSigner(NodeId(1), path)


def test_a_key_file_that_is_none_says_what_is_wrong(tmp_path: Path) -> None:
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


@pytest.mark.parametrize("spoil", [lambda data: b"\xef\xbb\xbf" + data, lambda data: data.replace(b"\n", b"\r\n"), bytes.strip])  # fmt: skip
def test_keys_that_an_editor_has_saved_again_are_the_same_keys(
    tmp_path: Path, spoil: Callable[[bytes], bytes]
) -> None:
    path = tmp_path / "key"
    for write, load in (
        (write_vote_key, lambda path: FileVoteSigner(NodeId(1), path)),
        (lambda path: write_checkpoint_key(path)[0], FileCheckpointSigner),
    ):
        public_key = write(path)
        path.write_bytes(spoil(path.read_bytes()))
        assert load(path).public_key == public_key
        path.unlink()
    pinned = make_identity("bank-a", path, tmp_path / "crt")
    assert spki_hash(spoil((tmp_path / "crt").read_bytes())) == pinned


# -- verifiers --


class Length:
    """A fake checker that rejects every transaction and reports its length as the detail."""

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        return [
            BadBody(body_id, RejectReason.MALFORMED, str(len(raw)))
            for raw, body_id in zip(raws, ids, strict=True)
        ]


def _bodies(count: int) -> tuple[list[bytes], list[BodyId]]:
    return [b"x"] * count, [BodyId(b"x")] * count


def _made(kind: str) -> Verifiers:
    match kind:
        case "inline":
            return InlineVerifiers(Length())
        case "threads":
            return thread_verifiers(Length(), 2)
        case _:
            return process_verifiers(Length, 1)


@pytest.mark.parametrize("kind", ["inline", "threads", "processes"])
async def test_verdicts_come_in_the_order_of_the_bodies_and_are_counted(kind: str) -> None:
    verifiers = _made(kind)
    bodies = [bytes(number % 200) for number in range(2 * SLICE + 3)]
    ids = [BodyId(b"%d" % at) for at in range(len(bodies))]
    verdicts = await verifiers.check(bodies, ids)
    assert [verdict.body_id for verdict in verdicts] == ids
    assert [verdict.detail for verdict in verdicts] == [str(len(raw)) for raw in bodies]  # type: ignore[union-attr]
    assert verifiers.counters.checked_total == len(bodies)
    assert verifiers.counters.check_cpu_seconds > 0
    assert await verifiers.check([], []) == ()
    await verifiers.close()


async def test_between_two_slices_others_have_their_turn() -> None:
    turns: list[str] = []

    class Noting:
        def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
            turns.extend(["body"] * len(raws))
            return [BadBody(body_id, RejectReason.MALFORMED) for body_id in ids]

    checking = asyncio.create_task(InlineVerifiers(Noting()).check(*_bodies(2 * SLICE)))
    await asyncio.sleep(0)
    asyncio.get_running_loop().call_soon(turns.append, "vote")
    await checking
    assert turns.index("vote") == SLICE


async def test_a_verifier_process_that_dies_is_an_operational_error() -> None:
    verifiers = process_verifiers(_Suicidal, 1)
    with pytest.raises(OperationalError, match="verifier process died"):
        await verifiers.check(*_bodies(1))
    await verifiers.close()


class _Suicidal:
    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        os.kill(os.getpid(), signal.SIGKILL)
        raise AssertionError("unreachable")


@pytest.mark.parametrize(
    "make", [lambda n: thread_verifiers(Length(), n), lambda n: process_verifiers(Length, n)]
)
def test_workers_are_bounded(make: Callable[[int], PoolVerifiers]) -> None:
    for number in (0, WORKERS_MAX + 1):
        with pytest.raises(ValueError, match="verifier workers"):
            make(number)


# -- redaction and logs --


@pytest.mark.control("PCI 8.3.2", "secrets are redacted from logs")
def test_secrets_are_blotted_out_by_name_and_by_form() -> None:
    shown = plain(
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
    assert shown == {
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


def test_what_is_shown_is_bounded() -> None:
    assert plain(bytes(BYTES_SHOWN_MAX)) == "00" * BYTES_SHOWN_MAX
    assert str(plain(bytes(BYTES_SHOWN_MAX + 1))).endswith(f"({BYTES_SHOWN_MAX + 1} bytes)")
    many = plain(list(range(ITEMS_MAX + 5)))
    assert isinstance(many, list)
    assert len(many) == ITEMS_MAX
    deep: list[object] = []
    deep.append(deep)
    assert "…" in json.dumps(plain(deep), ensure_ascii=False)
    assert plain(object()) == "<object>"


def test_a_log_line_is_json_with_its_node_and_without_its_secrets() -> None:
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


def test_a_watched_number_is_read_when_somebody_looks() -> None:
    telemetry = Telemetry()
    height = 3
    telemetry.watch("height_seen", "Height.", lambda: height)
    telemetry.watch("garbage", "By peer.", lambda: {"1": 2.0}, label="peer", kind="counter")
    height = 4
    text = telemetry.exposition().decode()
    assert "tallystick_height_seen 4.0" in text
    assert 'tallystick_garbage_total{peer="1"} 2.0' in text
    assert "process_cpu_seconds_total" in text


def test_a_start_is_told_where_a_service_sees_nothing_of_the_machine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """systemd's ProcSubset=pid hides /proc/stat. The NodeRestarts alert depends on this metric."""

    def open_as_there(file: object, *more: Any, **named: Any) -> Any:
        if str(file) == "/proc/stat":
            raise FileNotFoundError(file)
        return opened(file, *more, **named)

    opened = builtins.open
    usual = CollectorRegistry()
    ProcessCollector(registry=usual)
    monkeypatch.setattr("builtins.open", open_as_there)
    hidden = Telemetry().registry
    began, seen = (each.get_sample_value("process_start_time_seconds") for each in (usual, hidden))
    assert seen == pytest.approx(began, abs=1.5)


# -- the supervisor --


def _part(name: str, story: list[str], fails: str = "") -> Component:
    def act(verb: str) -> Callable[[], Awaitable[None]]:
        async def run() -> None:
            story.append(f"{verb} {name}")
            if fails == verb:
                raise OperationalError(f"{name} cannot {verb}")

        return run

    return Component(name, act("start"), act("stop"))


async def _never() -> str:
    await asyncio.Event().wait()
    return ""


async def test_parts_start_in_order_and_stop_in_reverse_on_sigterm() -> None:
    story: list[str] = []
    supervisor = Supervisor([_part("disk", story), _part("links", story)], _never)
    code = await supervisor.run(ready=lambda: os.kill(os.getpid(), signal.SIGTERM))
    assert code == EXIT_OK
    assert story == ["start disk", "start links", "stop links", "stop disk"]


async def test_a_node_that_answers_hears_sigterm_while_it_still_asks_for_large_pages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def signalled() -> int:
        assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL, "it would be killed"
        os.kill(os.getpid(), signal.SIGTERM)
        return 0

    monkeypatch.setattr("tallystick.server.process.supervisor.use_large_pages", signalled)
    story: list[str] = []
    assert await Supervisor([_part("api", story)], _never).run() == EXIT_OK
    assert story == ["start api", "stop api"]


async def test_a_halt_stops_the_parts_and_leaves_with_its_own_code() -> None:
    story: list[str] = []

    async def halted() -> str:
        return "internal invariant violated"

    assert await Supervisor([_part("disk", story)], halted).run() == EXIT_HALTED
    assert story == ["start disk", "stop disk"]


async def test_a_background_task_that_dies_ends_the_node_in_order() -> None:
    story: list[str] = []

    async def work() -> None:
        raise KeyError("nobody thought of this")

    async def start() -> None:
        in_background(work(), "looking")

    async def stop() -> None:
        story.append("stop looking")

    parts = [_part("disk", story), Component("looking", start, stop)]
    with capture_logs() as logs:
        assert await Supervisor(parts, _never).run() == EXIT_DIED
    assert story == ["start disk", "stop looking", "stop disk"]
    (told,) = (each for each in logs if each["event"] == "a part has died")
    assert (told["task"], repr(told["exc_info"])) == (
        "looking",
        "KeyError('nobody thought of this')",
    )


async def test_a_background_task_may_end_and_may_be_cancelled() -> None:
    errors: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: errors.append(context))

    async def work(seconds: float) -> None:
        await asyncio.sleep(seconds)

    endless = in_background(work(1_000), "endless")
    await in_background(work(0), "short")
    endless.cancel()
    await asyncio.wait([endless])
    assert errors == []


async def test_a_hang_up_has_the_configuration_read_again_and_ends_nothing() -> None:
    story: list[str] = []

    def reread() -> None:
        story.append("read again")
        os.kill(os.getpid(), signal.SIGTERM)

    supervisor = Supervisor([_part("disk", story)], _never, reread)
    assert await supervisor.run(lambda: os.kill(os.getpid(), signal.SIGHUP)) == EXIT_OK
    assert story == ["start disk", "read again", "stop disk"]


def test_a_node_whose_terminal_is_closed_ends_in_order() -> None:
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
    read, write = os.pipe()
    pid, terminal = pty.fork()
    if pid == 0:
        os.set_inheritable(write, True)
        os.execv(sys.executable, [sys.executable, "-c", script, str(write)])
    os.close(write)
    try:
        assert os.read(read, 100) == b"ready "
        os.close(terminal)
        assert os.read(read, 100) == b"stopped"
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == EXIT_OK
    finally:
        os.close(read)


@pytest.mark.parametrize(("halts", "code"), [(True, EXIT_HALTED), (False, EXIT_DIED)])
def test_a_part_that_holds_up_the_loop_does_not_hold_up_the_end(halts: bool, code: int) -> None:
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


def test_a_node_that_could_not_be_built_leaves_nobody_who_ends_the_process():
    async def build():
        raise OperationalError("no")

    with pytest.raises(OperationalError):
        run_process(build, lambda: None, 0.0)
    watchers = [each for each in threading.enumerate() if each.name == "end"]
    for each in watchers:
        each.join(10)
    assert not any(each.is_alive() for each in watchers)


async def test_a_part_that_cannot_start_stops_those_before_it_and_is_named() -> None:
    story: list[str] = []
    parts = [_part("disk", story), _part("links", story, fails="start"), _part("api", story)]
    with pytest.raises(OperationalError, match="links cannot start"):
        await Supervisor(parts, _never).run()
    assert story == ["start disk", "start links", "stop disk"]


async def test_a_part_that_cannot_stop_does_not_keep_the_others_running() -> None:
    story: list[str] = []
    supervisor = Supervisor([_part("disk", story), _part("links", story, fails="stop")], _never)
    supervisor.ask_to_stop()
    assert await supervisor.run() == EXIT_OK
    assert story == ["start disk", "start links", "stop links", "stop disk"]
