"""Tests for writing command output to files, symlinks, pipes and devices, either completely or not
at all.
"""

import os
import socket
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallystick.common.atomic_files import check_writable, write_output

OLD, NEW = b"old\n", b"new\n"


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def names_in(folder: Path) -> list[str]:
    return sorted(each.name for each in folder.iterdir())


@pytest.fixture
def shared() -> Iterator[Path]:
    """Yield a temporary directory that other users can access, unlike pytest's own."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        yield Path(folder)


def as_nobody(code: str, *arguments: object) -> str:
    """Run `code` in an unprivileged process and return its output. Root would bypass the
    permissions under test.
    """
    program = (
        "import os, sys\n"
        "from pathlib import Path\n"
        "from tallystick.common.atomic_files import check_writable, write_output\n"
        "os.getuid() or os.setgroups([])\n"
        "os.getuid() or (os.setgid(65534), os.setuid(65534))\n"
        "path = Path(sys.argv[1])\n" + code
    )
    command = [sys.executable, "-c", program, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert not done.stderr, done.stderr
    return done.stdout.strip()


def owned(path: Path, mode: int) -> Path:
    """Give `path` to the user that `as_nobody` runs as, set its mode and return it."""
    if os.getuid() == 0:
        os.chown(path, 65534, 65534)
    path.chmod(mode)
    return path


def test_a_new_file_is_there_whole_and_nothing_else_is(tmp_path: Path) -> None:
    check_writable(tmp_path / "out")
    assert names_in(tmp_path) == []
    write_output(tmp_path / "out", NEW)
    assert (tmp_path / "out").read_bytes() == NEW
    assert names_in(tmp_path) == ["out"]


def test_a_name_as_long_as_names_can_be_is_written(tmp_path: Path) -> None:
    write_output(tmp_path / ("n" * 255), NEW)
    assert (tmp_path / ("n" * 255)).read_bytes() == NEW


def test_a_replaced_file_keeps_its_mode(tmp_path: Path) -> None:
    path = tmp_path / "out"
    path.write_bytes(OLD)
    path.chmod(0o664)
    write_output(path, NEW)
    assert (path.read_bytes(), mode_of(path)) == (NEW, 0o664)


@pytest.mark.skipif(os.getuid() != 0, reason="only root gives files away")
def test_a_replaced_file_keeps_its_owner(tmp_path: Path) -> None:
    path = tmp_path / "out"
    path.write_bytes(OLD)
    os.chown(path, 65534, 65533)
    write_output(path, NEW, private=True)
    assert (path.stat().st_uid, path.stat().st_gid) == (65534, 65533)


def test_a_private_file_is_its_owners_alone_even_if_it_was_not(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_output(path, OLD, private=True)
    assert mode_of(path) == 0o600
    path.chmod(0o444)
    write_output(path, NEW, private=True)
    assert (path.read_bytes(), mode_of(path)) == (NEW, 0o600)


def test_an_existing_file_stays_unless_it_may_be_replaced(tmp_path: Path) -> None:
    path = tmp_path / "out"
    write_output(path, OLD, replace=False)
    for attempt in (
        lambda: check_writable(path, replace=False),
        lambda: write_output(path, NEW, replace=False),
    ):
        with pytest.raises(FileExistsError) as caught:
            attempt()
        assert caught.value.filename == str(path)
    assert path.read_bytes() == OLD
    assert names_in(tmp_path) == ["out"]


def test_a_link_stays_and_its_target_is_written(tmp_path: Path) -> None:
    (tmp_path / "far").mkdir()
    (tmp_path / "latest").symlink_to("far/out")
    for content in (OLD, NEW):  # the symlink is dangling on the first pass
        check_writable(tmp_path / "latest")
        write_output(tmp_path / "latest", content)
        assert (tmp_path / "latest").is_symlink()
        assert (tmp_path / "far/out").read_bytes() == content


def test_a_pipe_gets_the_bytes_and_stays_a_pipe(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path)
    check_writable(path)  # must not block although there is no reader yet
    content = NEW * 50_000  # larger than the pipe buffer
    copy = tmp_path / "copy"
    with copy.open("wb") as output, subprocess.Popen(["cat", str(path)], stdout=output):
        write_output(path, content, replace=False)
    assert copy.read_bytes() == content
    assert stat.S_ISFIFO(path.stat().st_mode)


def test_an_open_pipe_and_a_process_substitution_are_written_into() -> None:
    reader, writer = os.pipe()
    check_writable(Path(f"/dev/fd/{writer}"))
    write_output(Path(f"/dev/fd/{writer}"), OLD)
    write_output(Path(f"/proc/self/fd/{writer}"), NEW)
    os.close(writer)
    with os.fdopen(reader, "rb") as file:
        assert file.read() == OLD + NEW


def test_the_reading_end_and_a_closed_number_are_refused_before_anything_is_sent() -> None:
    reader, writer = os.pipe()
    os.close(writer)
    for number in (reader, writer):
        with pytest.raises(OSError, match="Bad file descriptor"):
            check_writable(Path(f"/dev/fd/{number}"))
    os.close(reader)


def test_standard_output_in_a_file_is_continued_not_begun_anew(tmp_path: Path) -> None:
    program = (
        "from pathlib import Path\n"
        "from tallystick.common.atomic_files import write_output\n"
        "print('before')\n"
        "write_output(Path('/dev/stdout'), b'here\\n')\n"
        "print('after')\n"
    )
    with (tmp_path / "log").open("wb") as log:
        subprocess.run([sys.executable, "-c", program], stdout=log, check=True)
    assert (tmp_path / "log").read_text() == "before\nhere\nafter\n"


def test_a_socket_gets_the_bytes(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(tmp_path / "socket"))
        server.listen()
        write_output(tmp_path / "socket", NEW)
        connection = server.accept()[0]
        with connection:
            assert connection.recv(100) == NEW


def test_a_device_stays_a_device() -> None:
    write_output(Path("/dev/null"), NEW)
    assert stat.S_ISCHR(Path("/dev/null").stat().st_mode)
    with pytest.raises(OSError, match="No space left on device: '/dev/full'"):
        write_output(Path("/dev/full"), NEW)


@pytest.mark.parametrize("attempt", [check_writable, lambda path: write_output(path, NEW)])
def test_a_missing_folder_and_a_folder_as_file_are_told_by_the_name_that_was_typed(
    tmp_path: Path, attempt: object
) -> None:
    assert callable(attempt)
    (tmp_path / "folder").mkdir()
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    for name, error in (
        ("missing/out", "No such file or directory"),
        ("folder", "Is a directory"),
        ("file/out", "Not a directory"),
        ("loop", "Too many levels of symbolic links"),
    ):
        with pytest.raises(OSError, match=error) as caught:
            attempt(tmp_path / name)
        assert caught.value.filename == str(tmp_path / name)
    assert names_in(tmp_path) == ["file", "folder", "loop"]


def test_without_rights_the_check_says_what_the_write_would(shared: Path) -> None:
    (shared / "locked").mkdir()
    (shared / "file").write_bytes(OLD)
    owned(shared / "locked", 0o555)
    owned(shared / "file", 0o444)
    code = (
        "for attempt in (check_writable, lambda path: write_output(path, b'new')):\n"
        "    try: attempt(path)\n"
        "    except PermissionError as error: print(error.strerror, error.filename == str(path))\n"
    )
    for path in (shared / "locked/out", shared / "file"):
        assert as_nobody(code, path).splitlines() == ["Permission denied True"] * 2
    assert (shared / "file").read_bytes() == OLD


def test_a_file_in_a_folder_that_takes_no_new_names_is_written_in_place(shared: Path) -> None:
    folder = shared / "locked"
    folder.mkdir()
    (folder / "out").write_bytes(OLD * 100)
    number = (folder / "out").stat().st_ino
    owned(folder / "out", 0o644)
    owned(folder, 0o555)
    assert as_nobody("check_writable(path); write_output(path, b'new\\n')", folder / "out") == ""
    assert (folder / "out").read_bytes() == NEW
    assert (folder / "out").stat().st_ino == number


@pytest.mark.parametrize("folder_mode", [0o755, 0o555])
def test_a_disk_without_room_leaves_the_old_file_whole(shared: Path, folder_mode: int) -> None:
    folder = shared / "folder"
    folder.mkdir()
    (folder / "out").write_bytes(OLD)
    owned(folder / "out", 0o644)
    owned(folder, folder_mode)
    code = (
        "import resource\n"
        "resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))\n"
        "try: write_output(path, b'x' * 5000)\n"
        "except OSError as error: print(error.strerror)\n"
    )
    assert as_nobody(code, folder / "out") == "File too large"
    assert (folder / "out").read_bytes() == OLD
    assert names_in(folder) == ["out"]
