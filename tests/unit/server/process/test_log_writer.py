"""Tests that an unwritable log loses lines but has no other effect on the process."""

import errno
import json
import os
import subprocess
import sys
import threading

import pytest

from tallystick.server.process.log_writer import WAITING_BYTES_MAX, LogOutput


class Disk:
    """A fake disk that accepts `room` bytes and then reports that it is full."""

    def __init__(self, room: int) -> None:
        self.room = room
        self.text = b""

    def write(self, data: bytes) -> int:
        if not self.room:
            raise OSError(errno.ENOSPC, "No space left on device")
        taken = data[: self.room]
        self.room -= len(taken)
        self.text += taken
        return len(taken)


def test_lines_are_written_whole_and_in_their_order() -> None:
    disk = Disk(10**6)
    output = LogOutput(disk.write)
    for number in range(1_000):
        output.write(f"line {number}\n")
    assert output.finish(60)
    assert disk.text.decode().splitlines() == [f"line {number}" for number in range(1_000)]
    assert output.dropped == 0


def test_a_full_disk_loses_lines_and_the_log_says_how_many_once_there_is_room() -> None:
    disk = Disk(len("first\nsec"))
    output = LogOutput(disk.write, now=lambda: "2026-01-05T12:00:00Z")
    for line in ("first\n", "second\n", "third\n"):
        output.write(line)
        assert output.finish(60)
    assert (disk.text, output.dropped) == (b"first\nsec", 2)
    disk.room = 10**6
    output.write("fourth\n")
    output.write("fifth\n")
    assert output.finish(60)
    assert disk.text.decode().splitlines() == [
        "first",
        "sec",
        '{"event": "log lines dropped", "level": "warning", "dropped": 2, "timestamp": "2026-01-05T12:00:00Z"}',
        "fourth",
        "fifth",
    ]


def test_a_reader_that_has_gone_is_no_error() -> None:
    read, write = os.pipe()
    os.close(read)
    output = LogOutput(lambda data: os.write(write, data))
    output.write("nobody hears this\n")
    assert output.finish(60)
    assert output.dropped == 1
    os.close(write)


def test_a_reader_that_sleeps_holds_nobody_up_and_what_waits_for_it_is_bounded() -> None:
    awake = threading.Event()
    heard: list[bytes] = []

    def write(data: bytes) -> int:
        awake.wait()
        heard.append(data)
        return len(data)

    output = LogOutput(write)
    line = "x" * 1023 + "\n"
    lines = 2 * WAITING_BYTES_MAX // len(line)
    for _ in range(lines):
        output.write(line)
    assert not output.finish(0)
    lost = output.dropped
    # Lines that the writer thread has already dequeued, from one line to a whole chunk, do not
    # count toward the limit.
    assert lines // 2 - 64 <= lost <= lines // 2
    awake.set()
    assert output.finish(60)
    assert b"".join(heard).count(line.encode()) == lines - lost
    assert output.dropped == lost


@pytest.mark.parametrize("reads", [True, False], ids=["the reader sleeps", "the reader has gone"])
def test_the_exit_code_is_the_nodes_own_whatever_becomes_of_its_output(reads: bool) -> None:
    """By default, Python would exit with code 120 or block forever."""
    story = (
        "import os, sys\n"
        "from tallystick.server.process.log_writer import LogOutput, detach_output\n"
        "log = LogOutput()\n"
        "log.write('x' * 500_000 + chr(10))\n"
        "sys.stdout.write('left in the buffer')\n"
        "log.finish(0.01)\n"
        "detach_output()\n"
        "sys.exit(70)\n"
    )
    read, write = os.pipe()
    buffered = {**os.environ, "PYTHONUNBUFFERED": ""}
    command = [sys.executable, "-c", story]
    process = subprocess.Popen(command, stdout=write, stderr=write, env=buffered)
    os.close(write)
    if not reads:
        os.close(read)
    try:
        assert process.wait(60) == 70
    finally:
        process.kill()
        if reads:
            os.close(read)


def test_a_process_whose_first_line_comes_while_the_interpreter_ends_does_end() -> None:
    program = """
from tallystick.server.process.log_writer import LogOutput

class Late:
    def __init__(self):
        self.log, self.itself = LogOutput(), self

    def __del__(self):
        self.log.write("an error that nobody waited for\\n")
        print("ended")

late = Late()
"""
    run = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=60, check=True
    )
    assert run.stdout == b"ended\n"


def test_errors_that_nobody_caught_are_lines_of_json_too() -> None:
    script = """
import threading
from tallystick.server.process.log_setup import configure_logging
configure_logging("bank-a")
def fail(): raise ValueError("in a thread")
thread = threading.Thread(target=fail, name="worker")
thread.start()
thread.join()
raise ValueError("in the end")
"""
    run = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=False
    )
    first, second = (json.loads(line) for line in run.stderr.splitlines())
    assert (first["event"], first["thread"], first["node"]) == ("not caught", "worker", "bank-a")
    assert "ValueError: in a thread" in first["exception"]
    assert "ValueError: in the end" in second["exception"]
    assert run.returncode == 1
