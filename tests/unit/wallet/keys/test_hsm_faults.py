"""Tests PIN lockout, lost sessions and URI matching, with `faulty_hsm.c` in front of SoftHSM."""

import ctypes
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from localnet.waiting import TIMEOUT_S, wait_until
from servers import softhsm
from tallystick import open_signer
from tallystick.common.errors import OperationalError
from tallystick.common.key_source import ExternalKey
from tallystick.errors import SignerUnavailable
from tallystick.network import pin_guard
from tallystick.network.pkcs11_module import load_module
from tallystick.network.pkcs11_session import TokenSession, TokenUri
from tallystick.node.storage.key_sources import open_key
from tests.unit.wallet.key_files import create_key

pkcs11 = pytest.importorskip("pkcs11", reason="python-pkcs11 is not installed")

DIGEST = bytes(range(32))
GENERAL_ERROR, DEVICE_ERROR, PIN_INCORRECT, NOT_LOGGED_IN = 0x5, 0x30, 0xA0, 0x101


@pytest.fixture(scope="module")
def module_path(tmp_path_factory):
    if not (softhsm.is_installed() and shutil.which("gcc")):
        pytest.skip("SoftHSM or gcc is not installed")
    folder = tmp_path_factory.mktemp("module")
    # A copy has its own state, so that other tests' sessions are unaffected.
    inner = shutil.copy(softhsm.MODULE, folder / "softhsm.so")
    source, path = Path(__file__).with_name("faulty_hsm.c"), folder / "faulty.so"
    command = ["gcc", "-shared", "-fPIC", f'-DSOFTHSM="{inner}"', source, "-o", path, "-ldl"]
    subprocess.run(command, check=True)
    return path


class Device:
    """The module's variables as items, and the URI of a key."""

    def __init__(self, hsm, path):
        self._library = ctypes.CDLL(str(path))
        self.path, self.pin_file = path, hsm.pin_file("bank")
        self.uri = hsm.uri("bank", "key").replace(str(softhsm.MODULE), str(path))
        for name in ("failures", "reports_failures", "session_error", "finalize_stage"):
            self[name] = 0
        self["wrong_pin_error"] = PIN_INCORRECT
        self.restart()

    def __getitem__(self, name):
        return ctypes.c_ulong.in_dll(self._library, name).value

    def __setitem__(self, name, value):
        ctypes.c_ulong.in_dll(self._library, name).value = value

    def restart(self):
        load_module(str(self.path)).initialize(reload=True)

    def with_attribute(self, attribute):
        return self.uri.replace("?", f";{attribute}?")


@pytest.fixture
def device(hsm, module_path):
    device = Device(hsm, module_path)
    create_key(device.uri)
    device.restart()
    return device


@pytest.mark.parametrize(
    ("error", "attempts"), [(PIN_INCORRECT, 1), (GENERAL_ERROR, 2), (0x8000_0001, 2)]
)
def test_restarts_do_not_lock_a_token_without_failure_flags(device, error, attempts):
    pin = device.pin_file.read_text()
    device.pin_file.write_text("outdated")
    device["wrong_pin_error"] = error
    for _ in range(4):
        with pytest.raises(SignerUnavailable, match="PIN"):
            open_signer(device.uri)
    assert (device["failures"], pin_guard._volatile_records) == (attempts, {})
    device.pin_file.write_text(pin)
    assert open_signer(device.uri).sign(DIGEST)


@pytest.mark.parametrize(("state", "attempts"), [("state", 2), ("hsm/bank.pin", 1)])
def test_services_with_separate_or_unwritable_state_leave_the_last_attempt(
    device, tmp_path, monkeypatch, state, attempts
):
    device.pin_file.write_text("outdated")
    device["reports_failures"] = 1
    for service in range(4):
        monkeypatch.setattr(pin_guard, "_volatile_records", {})
        monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / state / str(service)))
        with pytest.raises(SignerUnavailable, match="PIN"):
            open_signer(device.uri)
    assert device["failures"] == attempts


def test_login_that_a_crash_interrupts_is_counted(tmp_path, monkeypatch):
    def crash():
        raise SystemExit

    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path))
    for expected in (SystemExit, SystemExit, OperationalError):
        with pytest.raises(expected) as error:
            pin_guard.log_in_guarded("token", b"1234", None, int, crash)
    Path(str(error.value).rpartition("delete ")[2]).unlink()
    pin_guard.log_in_guarded("token", b"1234", None, int, lambda: 0)


def test_signing_and_storage_keys_recover_from_any_session_error(device):
    def create_storage_key(session, _):
        use = {pkcs11.Attribute.WRAP: True, pkcs11.Attribute.UNWRAP: True}
        session.generate_key(pkcs11.KeyType.AES, 256, label="key", store=True, template=use)

    uri = TokenUri.parse(ExternalKey(device.uri))
    TokenSession(uri, lambda session: session, writable=True).call(create_storage_key)
    signer, storage_key = open_signer(device.uri), open_key(device.uri, Path())
    wrapped = storage_key.wrap(DIGEST)
    for error in (GENERAL_ERROR, DEVICE_ERROR, NOT_LOGGED_IN, 0x60, 0x90, 0xB3, 0x190):
        device["session_error"] = error
        assert signer.sign(DIGEST)
        device["session_error"] = error
        assert storage_key.unwrap(wrapped) == DIGEST
    assert storage_key.unwrap(bytes(40)) is None


def test_other_threads_run_while_the_module_finalizes(device):
    signer = open_signer(device.uri, timeout_s=TIMEOUT_S)
    device["session_error"], device["finalize_stage"] = DEVICE_ERROR, 1
    with ThreadPoolExecutor(1) as executor:
        signature = executor.submit(signer.sign, DIGEST)
        wait_until(lambda: device["finalize_stage"] == 2 or signature.done())
        device["finalize_stage"] = 0  # the module recovers only if this happens during the call
        assert signature.result()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_signs_at_its_first_attempt(device):
    signer = open_signer(device.uri)
    if (pid := os.fork()) == 0:
        try:
            load_module(str(device.path))._call(2, None)  # a child's module is not initialized
            os._exit(0 if signer.sign(DIGEST) else 1)
        finally:
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0


def test_every_uri_attribute_is_matched_or_refused(device):
    token = load_module(str(device.path)).library.get_token(token_label="bank")
    matching = f"serial={token.serial.decode()};model=SoftHSM%20v2;slot-id={token.slot.slot_id}"
    uri = device.with_attribute(f"{matching};type=private;id=%00%FF").replace("=key", "=second")
    portable = TokenUri.parse(ExternalKey(uri)).to_portable_uri()
    assert create_key(uri) == open_signer(portable).key
    assert "id=%00%FF" in portable
    texts = ("serial", "model", "manufacturer", "slot-id", "slot-description", "slot-manufacturer")
    library = ("library-version", "library-description", "library-manufacturer")
    for attribute, message in {
        **{f"{name}=77": "does not match the URI" for name in (*texts, *library)},
        "id=%01": "no such key",
        "type=cert": "type must be private",
        "module-name=other": "unsupported attribute",
        "token=bank": "repeated",
        "pin-value=1234": "must not contain the PIN",
    }.items():
        with pytest.raises(SignerUnavailable, match=message):
            open_signer(device.with_attribute(attribute))


def test_paths_and_pins_work_as_operators_write_them(device, tmp_path):
    link = tmp_path / "c++.so"
    link.symlink_to(device.path)
    uri = device.uri.replace(str(device.path), str(link)).replace("file:", "file://localhost")
    assert open_signer(uri).sign(DIGEST)
    device.restart()
    assert open_signer(uri.partition("&")[0], device.pin_file.read_text() + "  ").sign(DIGEST)
