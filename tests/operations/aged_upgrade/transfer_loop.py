"""Pays one cent every second until SIGTERM, and prints the time at which each transfer settled.

Usage: transfer_loop.py FOLDER PAYEE. Both releases run this file.
"""

import signal
import sys
import threading
import time
import uuid
from contextlib import suppress
from pathlib import Path

from tallystick import BlockingWallet, LocalSigner, WalletError

INTERVAL_S = 1.0


def send_transfers(folder: Path, payee: str) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    key = folder / "wallets" / folder.name
    password = key.with_suffix(".password").read_text().strip()
    signer = LocalSigner.from_keystore(key.with_suffix(".keystore.json"), password)
    token = (folder / "tokens" / f"{folder.name}.jwt").read_text().strip()
    with BlockingWallet.connect(folder, signer, token=token) as wallet:
        unpaid_id = None
        while not stop.is_set() or unpaid_id:
            time.sleep(INTERVAL_S)  # paces the load
            unpaid_id = unpaid_id or str(uuid.uuid4())
            with suppress(WalletError):  # the party's node is down
                if wallet.pay(payee, "0.01", "EUR", id=unpaid_id).paid:
                    print(time.time(), flush=True)
                    unpaid_id = None


if __name__ == "__main__":
    send_transfers(Path(sys.argv[1]), sys.argv[2])
