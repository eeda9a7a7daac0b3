"""Compare keys in SoftHSM with keys in files: one signature, a gateway and the validators.

Two networks of four validators and one gateway run side by side and take turns. In one, the vote
keys and the gateway's key are in a SoftHSM token. SoftHSM runs inside the calling process, so its
work counts as that process's CPU time. A network HSM adds a round trip to each signature.
"""

import argparse
import os
import re
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from rich.table import Table

from benches.iso import measure_file, run_gateways
from benches.runner import BenchParser, run_and_report
from localnet.errors import ScriptError
from localnet.gateway import LocalGateway, open_root_wallet
from localnet.network import LocalNetwork
from servers.softhsm import SoftHsm
from tallystick import LocalSigner, open_signer
from tallystick.common.key_source import ExternalKey
from tallystick.network.pkcs11_session import TokenUri
from tallystick.network.pkcs11_signing import SECP256K1, generate_token_key
from tallystick.network.wire.ids import TxDigest
from tallystick.node.config import load_config
from tallystick.node.node_keys import KeyFiles, open_vote_signer

TOKEN = "bench"  # noqa: S105  # a PKCS#11 label
SIGNATURES = 500
"""Signatures per sample."""
MEASURES = {
    "account_signature_us": "CPU per account signature, µs",
    "vote_signature_us": "CPU per vote signature, µs",
    "gateway_us": "gateway's CPU per payment, µs",
    "validator_us": "a validator's CPU per payment, µs",
    "per_s": "payments/s through the gateway",
}


def start_bank(stack: ExitStack, folder: Path, hsm: SoftHsm | None) -> LocalGateway:
    """Start a network and bank-a's gateway, with their signing keys in `hsm` if it is given."""
    vote_key = hsm.uri(TOKEN, "vote-NAME").replace("NAME", "{name}") if hsm else ""
    network = LocalNetwork.init(folder, vote_key=vote_key)
    for name in network.members if hsm else ():  # a busy machine must not stop a validator
        config = network.node_folder(name) / "node.toml"
        config.write_text("vote_key_timeout_ms = 10000\n" + config.read_text())
    (gateway,) = stack.enter_context(run_gateways(network, ["bank-a"]))
    if hsm:
        uri = hsm.uri(TOKEN, "gateway")
        generate_token_key(TokenUri.parse(ExternalKey(uri)), SECP256K1)
        with open_root_wallet(network, "bank-a") as bank:
            if not (outcome := bank.replace_keys([open_signer(uri).key])):
                raise ScriptError(f"the bank's key was not replaced: {outcome}")
        settings = re.sub(r"(?m)^(keystore|password) .*\n", "", gateway.config.read_text())
        gateway.config.write_text(f'keystore = "{uri}"\n{settings}')
    gateway.start()
    return gateway


def measure_cpu_us(sign: Callable[[], bytes]) -> float:
    """Return the CPU time of one call, over all threads of this process."""
    started_s = time.process_time()
    for _ in range(SIGNATURES):
        sign()
    return 1e6 * (time.process_time() - started_s) / SIGNATURES


def measure_round(gateway: LocalGateway, hsm: SoftHsm | None, payments: int) -> dict[str, float]:
    """Return one sample of each of `MEASURES`."""
    config = load_config(gateway.network.node_folder("bank-a") / "node.toml")
    vote_signer = open_vote_signer(config, KeyFiles.from_config(config))
    signer = open_signer(hsm.uri(TOKEN, "gateway")) if hsm else LocalSigner.generate()
    result = measure_file([gateway], "pacs.008", payments)
    validators_ms = result["all_ms_per_payment"] - result["hub_ms_per_payment"]
    return {
        "account_signature_us": measure_cpu_us(partial(signer.sign, TxDigest(os.urandom(32)))),
        "vote_signature_us": measure_cpu_us(partial(vote_signer.sign, b"benchmark")),
        "gateway_us": 1_000 * result["hub_ms_per_payment"],
        "validator_us": 1_000 * validators_ms / len(gateway.network.members),
        "per_s": result["per_s"],
    }


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    hsm = SoftHsm.create(folder / "hsm")
    hsm.create_token(TOKEN)
    os.environ.update(hsm.environment)
    setups = {"files": None, "softhsm": hsm}
    samples: dict[str, list[dict[str, float]]] = {name: [] for name in setups}
    with ExitStack() as stack:
        gateways = {name: start_bank(stack, folder / name, setups[name]) for name in setups}
        for gateway in gateways.values():  # warm-up
            measure_file([gateway], "pacs.008", max(1, options.payments // 10))
        for number in range(options.rounds):
            for name in sorted(setups, reverse=bool(number % 2)):
                samples[name].append(measure_round(gateways[name], setups[name], options.payments))
    return {"payments": options.payments, **samples}


def build_table(result: dict[str, Any]) -> Table:
    title = f"medians of {len(result['files'])} rounds of {result['payments']:,} payments"
    table = Table("", "files", "SoftHSM", "ratio", "range", title=title, title_justify="left")
    for key, label in MEASURES.items():
        files, token = ([sample[key] for sample in result[name]] for name in ("files", "softhsm"))
        ratios = [in_token / in_file for in_file, in_token in zip(files, token, strict=True)]
        table.add_row(
            label,
            *(f"{statistics.median(values):,.0f}" for values in (files, token)),
            f"{statistics.median(ratios):.2f}",
            f"{min(ratios):.2f} to {max(ratios):.2f}",
        )
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("signers", __doc__)
    parser.add_number("--payments", 2_000, "payments per round", 1)
    parser.add_number("--rounds", 3, "rounds for each kind of key", 1)
    return run_and_report(run_benchmark, build_table, parser.parse_args(words))
