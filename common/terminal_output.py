"""Wraps standard output so that a write error cannot change a command's exit code.

A closed pipe (`| head -1`), a full disk, a closed standard output or an unencodable character can
make any `print` fail, and fail again at interpreter exit. This module catches and records those
errors. The caller decides how they affect the exit code.
"""

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, TextIO, cast


class SafeStream:
    """A text stream wrapper that suppresses write errors.

    The first error is stored in `write_error`, and later output is discarded.
    """

    buffer = None
    """Hidden, because writing to the underlying buffer would bypass the error handling."""

    def __init__(self, stream: TextIO | None) -> None:
        """Wrap `stream`, which is None if it was already closed when Python started."""
        self._stream = stream
        self.write_error: Exception | None = None

    @property
    def encoding(self) -> str:
        return getattr(self._stream, "encoding", None) or "utf-8"

    def write(self, text: str) -> int:
        """Write `text` and return its length, even if the write failed."""
        if not isinstance(text, str):
            raise TypeError(f"write() argument must be str, not {type(text).__name__}")
        if self._stream is not None and self.write_error is None:
            try:
                self._stream.write(self._escape_unencodable(text))
            except (OSError, ValueError) as error:  # ValueError means that the stream was closed
                self.write_error = error
        return len(text)

    def flush(self) -> None:
        """Flush the underlying stream, recording any error instead of raising it."""
        if self._stream is not None and self.write_error is None:
            try:
                self._stream.flush()
            except (OSError, ValueError) as error:
                self.write_error = error

    def isatty(self) -> bool:
        return self._stream is not None and self.write_error is None and self._stream.isatty()

    @property
    def is_broken_pipe(self) -> bool:
        """Whether the reader closed the pipe, which is not treated as an error."""
        return isinstance(self.write_error, OSError) and self.write_error.errno == errno.EPIPE

    def _escape_unencodable(self, text: str) -> str:
        """Replace characters that the stream cannot encode with backslash escapes."""
        return text.encode(self.encoding, "backslashreplace").decode(self.encoding)

    def redirect_to_null_if_failed(self) -> None:
        """Redirect the stream to the null device if a write to it has failed.

        Otherwise Python's flush at exit would fail too, and change the exit code to 120.
        """
        if self._stream is None or self.write_error is None:
            return
        with suppress(OSError, ValueError):
            null_fd = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
            os.dup2(null_fd, self._stream.fileno())
            os.close(null_fd)
            self._stream.flush()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def safe_output() -> Iterator[SafeStream]:
    """Temporarily wrap stdout and stderr in `SafeStream` streams, and yield the stdout wrapper."""
    _reserve_standard_fds()
    original_streams = sys.stdout, sys.stderr
    safe_stdout = SafeStream(sys.stdout)
    safe_stderr = SafeStream(sys.stderr)
    sys.stdout, sys.stderr = cast("tuple[TextIO, TextIO]", (safe_stdout, safe_stderr))
    try:
        yield safe_stdout
    finally:
        sys.stdout, sys.stderr = original_streams
        for stream in (safe_stdout, safe_stderr):
            stream.flush()
            stream.redirect_to_null_if_failed()


def print_warning(message: str) -> None:
    """Write a warning for the operator to standard error, unless that was closed at start."""
    if sys.stderr:
        sys.stderr.write(f"warning: {message}\n")
        sys.stderr.flush()


def _reserve_standard_fds() -> None:
    """Open the null device on closed standard descriptors, which a socket could otherwise get."""
    for fd in range(3):
        try:
            os.fstat(fd)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest free descriptor, which is this one
