"""Signers in a PKCS#11 token and behind a command, and how they fail."""

import asyncio
import base64
import threading
from hashlib import sha256
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils
from typer.testing import CliRunner

from localnet.waiting import TIMEOUT_S
from servers.softhsm import SoftHsm
from tallystick import ExternalSigner, LocalSigner, open_signer
from tallystick.cli.keys.commands import app
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.common.key_source import parse_key_source
from tallystick.errors import BadFile, BadKeystore, SignerUnavailable
from tallystick.network.pkcs11_session import TOKEN_LOCK
from tallystick.network.wire.keys import SECP256K1_ORDER, verify_spend_signature
from tallystick.wallet.keys import external
from tallystick.wallet.keys.external import find_signer_problem, run_signing
from tallystick.wallet.web3.session import to_signer
from tests.unit.wallet.key_files import create_key

DIGEST = sha256(b"payment").digest()
LOCAL = LocalSigner(bytes(31) + b"\7")
PUBLIC_KEY = ec.derive_private_key(7, ec.SECP256K1()).public_key()
SPKI = serialization.PublicFormat.SubjectPublicKeyInfo
LOW_S = LOCAL.sign(DIGEST)
R, HIGH_S = int.from_bytes(LOW_S[:32]), SECP256K1_ORDER - int.from_bytes(LOW_S[32:])
DER = utils.encode_dss_signature(R, HIGH_S)


def write_command(folder: Path, public_key: str, sign: str) -> str:
    script = folder / "key service"
    script.write_text(
        f"#!/bin/sh\n[ \"$1\" = 'https://kms/key 1' ] || exit 9\n"
        f"if [ $2 = public-key ]; then echo '{public_key}'; else {sign}; fi\n"
    )
    script.chmod(0o700)
    return f"command:'{script}' 'https://kms/key 1'"


def test_hardware_token_key_produces_low_s_signatures(hsm: SoftHsm) -> None:
    uri = hsm.uri("bank", "payments")
    key, signer = create_key(uri), open_signer(uri)
    digests = [sha256(bytes([number])).digest() for number in range(40)]
    assert signer.key == key == to_signer(uri).key
    assert all(verify_spend_signature(key, digest, signer.sign(digest)) for digest in digests)


def test_hardware_token_key_is_never_overwritten_or_exported(hsm: SoftHsm) -> None:
    uri = hsm.uri("bank", "payments")
    key = create_key(uri)
    assert "already exists" in CliRunner().invoke(app, ["new", uri, "--force"]).output
    assert "cannot leave" in CliRunner().invoke(app, ["export", uri, "--private"]).output
    assert key.hex() in CliRunner().invoke(app, ["export", uri]).output


@pytest.mark.parametrize("command", ["new", "export"])
def test_prompt_for_token_key_asks_for_pin(command: str) -> None:
    uri = "pkcs11:token=bank;object=payments?module-path=module.so"
    output = CliRunner().invoke(app, [command, uri], input="").output
    assert "PIN:" in output
    assert "Password" not in output


def test_offline_root_key_hint_does_not_suggest_another_bank(tmp_path: Path) -> None:
    for name in ("wallets/bank-a.keystore.json", "tokens/bank-b.jwt"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).touch()
    for bank, hint in {"bank-b": "Pass the key with --keystore", "bank-x": "bank-a"}.items():
        with pytest.raises(BadFile) as error:
            WalletOptions(tmp_path, bank).load_signer()
        assert hint in error.value.hint


def test_password_is_used_as_pin_if_uri_has_no_pin_source(hsm: SoftHsm) -> None:
    uri = hsm.uri("bank", "payments").partition("&")[0]
    with pytest.raises(SignerUnavailable, match="the PIN is wrong"):
        open_signer(uri, "0000")
    with pytest.raises(SignerUnavailable, match="has no pin-source"):
        open_signer(uri)
    with pytest.raises(SignerUnavailable, match="must not contain the PIN") as error:
        open_signer(uri + "&pin-value=4711")
    assert "4711" not in str(error.value)
    key = create_key(hsm.uri("bank", "payments"))
    assert open_signer(uri, hsm.pin_file("bank").read_text()).key == key


def test_signing_fails_until_removed_token_is_reinserted(hsm: SoftHsm) -> None:
    hsm.create_token("root")
    create_key(hsm.uri("root", "key")), create_key(hsm.uri("bank", "key"))
    root, other = open_signer(hsm.uri("root", "key")), open_signer(hsm.uri("bank", "key"))
    hsm.remove_token("root")
    with pytest.raises(SignerUnavailable, match="token 'root': the token is not present"):
        root.sign(DIGEST)
    assert verify_spend_signature(other.key, DIGEST, other.sign(DIGEST))
    hsm.insert_token("root")
    assert verify_spend_signature(root.key, DIGEST, root.sign(DIGEST))


def test_key_that_was_replaced_under_its_label_is_refused(hsm: SoftHsm) -> None:
    uri = hsm.uri("bank", "payments")
    create_key(uri)
    signer = open_signer(uri)
    hsm.remove_token("bank")
    hsm.pin_file("bank").unlink()
    hsm.create_token("bank")
    create_key(uri)
    with pytest.raises(SignerUnavailable, match="replaced by a different key"):
        signer.sign(DIGEST)


def test_hung_token_call_times_out(hsm: SoftHsm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(external, "PAUSE_AFTER_TIMEOUT_S", 0)
    create_key(hsm.uri("bank", "payments"))
    signer = open_signer(hsm.uri("bank", "payments"), timeout_s=0.02)
    with TOKEN_LOCK:  # as if another call were stuck in the module
        with pytest.raises(SignerUnavailable, match=r"did not respond within 0\.02 s"):
            signer.sign(DIGEST)
        with pytest.raises(SignerUnavailable, match="has not answered an earlier call"):
            signer.sign(DIGEST)


@pytest.mark.parametrize(
    ("public_key", "signature"),
    [
        (LOCAL.key.hex(), LOW_S.hex()),
        (LOCAL.key.hex(), f"0x{LOW_S.hex()}1b"),
        (
            base64.b64encode(PUBLIC_KEY.public_bytes(serialization.Encoding.DER, SPKI)).decode(),
            base64.b64encode(DER).decode(),
        ),
        (
            PUBLIC_KEY.public_bytes(serialization.Encoding.PEM, SPKI).decode(),
            base64.urlsafe_b64encode(LOW_S[:32] + HIGH_S.to_bytes(32)).decode().rstrip("="),
        ),
    ],
    ids=["hex", "recovery id", "base64 DER", "PEM and base64url"],
)
def test_command_output_is_normalized(tmp_path: Path, public_key: str, signature: str) -> None:
    sign = f"read digest; [ $digest = {DIGEST.hex()} ] && echo '{signature}'"
    signer = open_signer(write_command(tmp_path, public_key, sign))
    assert (signer.key, signer.address) == (LOCAL.key, LOCAL.address)
    assert signer.sign(DIGEST) == LOW_S


@pytest.mark.parametrize(
    ("sign", "message"),
    [
        (f"echo {LocalSigner(bytes(31) + b'8').sign(DIGEST).hex()}", "signed with another key"),
        ("echo AccessDenied >&2; exit 3", "exit code 3: AccessDenied"),
        ("seq 5000 >&2; echo Expired >&2; exit 3", "5000 Expired"),
        ("echo '{}'", "must print only hex, base64 or PEM"),
        ("true", "must print only hex, base64 or PEM"),
    ],
)
def test_failing_command_gives_clear_error(tmp_path: Path, sign: str, message: str) -> None:
    signer = open_signer(write_command(tmp_path, LOCAL.key.hex(), sign))
    with pytest.raises(SignerUnavailable, match=message):
        signer.sign(DIGEST)


def test_hung_command_times_out(tmp_path: Path) -> None:
    with pytest.raises(SignerUnavailable, match=r"did not respond within 0\.05 s"):
        open_signer("command:sh -c 'sleep 600'", timeout_s=0.05)


def test_unusable_key_source_gives_clear_error(tmp_path: Path) -> None:
    p256 = ec.derive_private_key(7, ec.SECP256R1()).public_key()
    pem = p256.public_bytes(serialization.Encoding.PEM, SPKI).decode()
    for source, message in {
        write_command(tmp_path, pem, "true"): "not a secp256k1 key",
        f"command:{tmp_path}/absent": "No such file",
        "command:": "must be followed by a program",
        "command:sign 'unclosed": "not a valid command line",
        "pkcs11:token=bank": "has no object",
    }.items():
        with pytest.raises(SignerUnavailable, match=message):
            open_signer(source)
    with pytest.raises(BadKeystore, match="needs a password"):
        open_signer(tmp_path / "key.json")


def test_signature_over_rehashed_digest_is_refused() -> None:
    private_key = ec.derive_private_key(7, ec.SECP256K1())
    signer = ExternalSigner(
        LOCAL.key, lambda digest: private_key.sign(digest, ec.ECDSA(hashes.SHA256())), "the vault"
    )
    assert "hashed the digest again" in asyncio.run(find_signer_problem(signer))


async def test_slow_signer_does_not_block_the_event_loop() -> None:
    loop, loop_ran = asyncio.get_running_loop(), threading.Event()

    def sign_after_the_loop_ran(digest: bytes) -> bytes:
        loop.call_soon_threadsafe(loop_ran.set)
        assert loop_ran.wait(TIMEOUT_S)
        return LOCAL.sign(digest)

    signer = ExternalSigner(LOCAL.key, sign_after_the_loop_ran, "the vault")
    assert await run_signing(signer, signer.sign, DIGEST) == LOW_S


@pytest.mark.parametrize(
    "source",
    [
        "command:KMS_TOKEN=s3cret ./sign",
        "command:./missing-signer\t--token=s3cret",
        "command:./missing-signer\n--token=s3cret",
        "pkcs11:pin-value=s3cret;token=bank?pin-source=env:PIN",
        "pkcs11:token=bank&pin-value=s3cret",
    ],
)
def test_secret_in_a_key_source_is_never_shown(source: str) -> None:
    with pytest.raises(SignerUnavailable) as error:
        open_signer(source)
    assert "s3cret" not in f"{error.value} {parse_key_source(source)!r}"
    assert "s3cret" not in str(parse_key_source(source))


def test_script_with_windows_line_endings_gives_clear_error(tmp_path: Path) -> None:
    script = tmp_path / "sign"
    script.write_bytes(b"#!/bin/sh\r\necho\r\n")
    script.chmod(0o700)
    with pytest.raises(SignerUnavailable, match="CRLF"):
        open_signer(f"command:{script}")
