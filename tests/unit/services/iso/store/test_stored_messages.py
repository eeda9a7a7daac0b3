"""Tests of decoding the messages that the gateway has stored."""

import subprocess
import sys

CONCURRENT_FIRST_DECODE = """
import sys, threading, msgspec
from tallystick.services.iso.store.stored_messages import decode_content

def decode():
    print(decode_content("pacs.008.001.08", msgspec.msgpack.encode({"debtor": {}}), b""))

second = threading.Thread(target=decode)

def interrupt(frame, event, _):
    names = [getattr(value, "__name__", "") for value in frame.f_locals.values()]
    if event == "call" and "PaymentIds" in names and frame.f_back.f_code is decode_content.__code__:
        sys.setprofile(None)
        second.start()
        second.join(1)

sys.setprofile(interrupt)
decode()
second.join()
"""
"""Decodes in a second thread while msgspec inspects a field's type for the first one."""


def test_two_threads_can_decode_the_first_messages_of_a_process():
    """Before 0.23, msgspec cached a type's fields before they were complete, and crashed."""
    command = [sys.executable, "-c", CONCURRENT_FIRST_DECODE]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr, result.stdout.split()) == (0, "", ["None", "None"])
