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

from tallystick.common.atomic_files import check_writable, replace_file, write_output

OLD, NEW = b"old\n", b"new\n"


def file_mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def list_names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


@pytest.fixture
def shared_folder() -> Iterator[Path]:
    """Yield a temporary directory that other users can access, unlike pytest's own."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        yield Path(folder)


def run_unprivileged(code: str, *arguments: object) -> str:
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
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    assert not process.stderr, process.stderr
    return process.stdout.strip()


def set_owner_and_mode(path: Path, mode: int) -> Path:
    """Give `path` to the user that `run_unprivileged` runs as, set its mode and return it."""
    if os.getuid() == 0:
        os.chown(path, 65534, 65534)
    path.chmod(mode)
    return path


def test_new_file_is_written_without_leftovers(tmp_path: Path) -> None:
    check_writable(tmp_path / "out")
    assert list_names(tmp_path) == []
    write_output(tmp_path / "out", NEW)
    assert (tmp_path / "out").read_bytes() == NEW
    assert list_names(tmp_path) == ["out"]


def test_maximum_length_file_name_is_supported(tmp_path: Path) -> None:
    write_output(tmp_path / ("n" * 255), NEW)
    assert (tmp_path / ("n" * 255)).read_bytes() == NEW


def test_replaced_file_keeps_mode(tmp_path: Path) -> None:
    path = tmp_path / "out"
    path.write_bytes(OLD)
    path.chmod(0o664)
    write_output(path, NEW)
    assert (path.read_bytes(), file_mode(path)) == (NEW, 0o664)


@pytest.mark.skipif(os.getuid() != 0, reason="only root gives files away")
def test_replaced_file_keeps_owner(tmp_path: Path) -> None:
    path = tmp_path / "out"
    path.write_bytes(OLD)
    os.chown(path, 65534, 65533)
    write_output(path, NEW, private=True)
    assert (path.stat().st_uid, path.stat().st_gid) == (65534, 65533)


def test_private_file_always_gets_mode_600(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_output(path, OLD, private=True)
    assert file_mode(path) == 0o600
    path.chmod(0o444)
    write_output(path, NEW, private=True)
    assert (path.read_bytes(), file_mode(path)) == (NEW, 0o600)


def test_existing_file_is_kept_without_replace(tmp_path: Path) -> None:
    path = tmp_path / "out"
    write_output(path, OLD, replace=False)
    for attempt in (
        lambda: check_writable(path, replace=False),
        lambda: write_output(path, NEW, replace=False),
    ):
        with pytest.raises(FileExistsError) as exc_info:
            attempt()
        assert exc_info.value.filename == str(path)
    assert path.read_bytes() == OLD
    assert list_names(tmp_path) == ["out"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a link away")
def test_root_writes_through_no_symlink_of_another_user(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(OLD)
    for name in ("settings", "state.new"):
        (tmp_path / name).symlink_to("secret")
        os.lchown(tmp_path / name, 4_711, 4_711)
    for attempt in (check_writable, lambda path: write_output(path, NEW)):
        with pytest.raises(PermissionError, match="not owned by root"):
            attempt(tmp_path / "settings")
    replace_file(tmp_path / "state", NEW)
    assert (tmp_path / "secret").read_bytes() == OLD
    assert (tmp_path / "state").read_bytes() == NEW


def test_symlink_is_kept_and_target_written(tmp_path: Path) -> None:
    (tmp_path / "far").mkdir()
    (tmp_path / "latest").symlink_to("far/out")
    for content in (OLD, NEW):  # the symlink is dangling on the first pass
        check_writable(tmp_path / "latest")
        write_output(tmp_path / "latest", content)
        assert (tmp_path / "latest").is_symlink()
        assert (tmp_path / "far/out").read_bytes() == content


def test_named_pipe_is_written_in_place(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path)
    check_writable(path)  # must not block although there is no reader yet
    content = NEW * 50_000  # larger than the pipe buffer
    copy = tmp_path / "copy"
    with copy.open("wb") as output, subprocess.Popen(["cat", str(path)], stdout=output):
        write_output(path, content, replace=False)
    assert copy.read_bytes() == content
    assert stat.S_ISFIFO(path.stat().st_mode)


def test_open_descriptor_paths_are_writable() -> None:
    reader, writer = os.pipe()
    check_writable(Path(f"/dev/fd/{writer}"))
    write_output(Path(f"/dev/fd/{writer}"), OLD)
    write_output(Path(f"/proc/self/fd/{writer}"), NEW)
    os.close(writer)
    with os.fdopen(reader, "rb") as file:
        assert file.read() == OLD + NEW


def test_read_only_and_closed_descriptors_are_refused() -> None:
    reader, writer = os.pipe()
    os.close(writer)
    for descriptor in (reader, writer):
        with pytest.raises(OSError, match="Bad file descriptor"):
            check_writable(Path(f"/dev/fd/{descriptor}"))
    os.close(reader)


def test_redirected_stdout_is_appended_not_truncated(tmp_path: Path) -> None:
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


def test_unix_socket_receives_output(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(tmp_path / "socket"))
        server.listen()
        write_output(tmp_path / "socket", NEW)
        connection = server.accept()[0]
        with connection:
            assert connection.recv(100) == NEW


def test_device_is_written_in_place() -> None:
    write_output(Path("/dev/null"), NEW)
    assert stat.S_ISCHR(Path("/dev/null").stat().st_mode)
    with pytest.raises(OSError, match="No space left on device: '/dev/full'"):
        write_output(Path("/dev/full"), NEW)


@pytest.mark.parametrize("attempt", [check_writable, lambda path: write_output(path, NEW)])
def test_invalid_path_errors_report_original_path(tmp_path: Path, attempt: object) -> None:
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
        with pytest.raises(OSError, match=error) as exc_info:
            attempt(tmp_path / name)
        assert exc_info.value.filename == str(tmp_path / name)
    assert list_names(tmp_path) == ["file", "folder", "loop"]


def test_check_and_write_report_same_permission_error(shared_folder: Path) -> None:
    (shared_folder / "locked").mkdir()
    (shared_folder / "file").write_bytes(OLD)
    set_owner_and_mode(shared_folder / "locked", 0o555)
    set_owner_and_mode(shared_folder / "file", 0o444)
    code = (
        "for attempt in (check_writable, lambda path: write_output(path, b'new')):\n"
        "    try: attempt(path)\n"
        "    except PermissionError as error: print(error.strerror, error.filename == str(path))\n"
    )
    for path in (shared_folder / "locked/out", shared_folder / "file"):
        assert run_unprivileged(code, path).splitlines() == ["Permission denied True"] * 2
    assert (shared_folder / "file").read_bytes() == OLD


def test_file_in_read_only_folder_is_written_in_place(shared_folder: Path) -> None:
    folder = shared_folder / "locked"
    folder.mkdir()
    (folder / "out").write_bytes(OLD * 100)
    inode = (folder / "out").stat().st_ino
    set_owner_and_mode(folder / "out", 0o644)
    set_owner_and_mode(folder, 0o555)
    assert (
        run_unprivileged("check_writable(path); write_output(path, b'new\\n')", folder / "out")
        == ""
    )
    assert (folder / "out").read_bytes() == NEW
    assert (folder / "out").stat().st_ino == inode


@pytest.mark.parametrize("folder_mode", [0o755, 0o555])
def test_full_disk_leaves_old_file_intact(shared_folder: Path, folder_mode: int) -> None:
    folder = shared_folder / "folder"
    folder.mkdir()
    (folder / "out").write_bytes(OLD)
    set_owner_and_mode(folder / "out", 0o644)
    set_owner_and_mode(folder, folder_mode)
    code = (
        "import resource\n"
        "resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))\n"
        "try: write_output(path, b'x' * 5000)\n"
        "except OSError as error: print(error.strerror)\n"
    )
    assert run_unprivileged(code, folder / "out") == "File too large"
    assert (folder / "out").read_bytes() == OLD
    assert list_names(folder) == ["out"]
