"""Exports spans to otel-tui, a viewer around the OpenTelemetry Collector's OTLP receiver."""

import os
import pty
import socket
import subprocess
import termios
from contextlib import suppress

from localnet.waiting import wait_until
from servers.conda import install_conda_packages
from tallystick.common import tracing
from tallystick.server.process.trace_export import export_traces
from tallystick.testing import free_base_port
from tests.traces import TRACEPARENT, require_sdk


def test_collector_receiver_accepts_a_token_and_compressed_spans(monkeypatch, tmp_path):
    require_sdk()
    program, port = install_conda_packages("otel-tui=0.7.1") / "otel-tui", free_base_port(2)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{port}")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Bearer%20example")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip")
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "20")
    terminal, device = pty.openpty()
    termios.tcsetwinsize(device, (50, 300))
    os.set_blocking(terminal, False)
    screen = bytearray()

    def read_screen() -> bytes:
        with suppress(BlockingIOError):
            screen.extend(os.read(terminal, 1 << 16))
        return bytes(screen)

    def is_listening() -> bool:
        read_screen()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    addresses = "--host", "127.0.0.1", "--http", str(port), "--grpc", str(port + 1)
    with subprocess.Popen(
        ["setsid", "--ctty", program, *addresses, "--disable-internal-metrics"],
        env={"AUTH_TOKEN": "example", "TERM": "xterm", "HOME": str(tmp_path)},
        stdin=device,
        stdout=device,
    ) as viewer:
        try:
            wait_until(is_listening, "the receiver does not listen")
            with export_traces("gateway"):
                with tracing.trace_payments("settlement", {b"1": TRACEPARENT, b"2": ""}):
                    pass
                wait_until(
                    lambda: b"tallystick-gateway" in read_screen() and b"settlement" in screen,
                    "the viewer does not show the spans",
                )
        finally:
            viewer.kill()
            os.close(terminal)
            os.close(device)
