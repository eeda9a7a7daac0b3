"""The npm package, in a Node.js process that is already connected."""

import json
import subprocess
from pathlib import Path
from typing import Final

import javascript
import verifier
from benches.interfaces import cases
from benches.interfaces.site import AMOUNT, PAID_ASSET, Site
from tallystick.common.errors import require_present

NPM: Final = cases.Interface("npm", verifier.find_missing_requirement)


@NPM.add(cases.PAY)
def pay(site: Site, size: int) -> int:
    return _call(site, "pay", [[site.payee, AMOUNT, PAID_ASSET]] * size)


@NPM.add(cases.PAY_TOGETHER)
def pay_together(site: Site, size: int) -> int:
    return _call(site, "payTogether", [[site.payee, AMOUNT, PAID_ASSET]] * size)


@NPM.add(cases.PAY_REQUEST)
def pay_requests(site: Site, size: int) -> int:
    return _call(site, "payRequest", site.create_requests(size))


@NPM.add(cases.VERIFY)
def verify(site: Site, size: int) -> int:
    return _call(site, "verify", [str(site.receipt_file)] * size)


def _call(site: Site, function: str, items: list[str] | list[list[str]]) -> int:
    """Start the client, let it handle one payment to connect, and time the next call."""
    bundle = javascript.build_package() / "node.mjs"
    command = ["node", str(Path(__file__).with_name("client.mjs")), bundle.as_uri(), site.payer]
    with subprocess.Popen(
        command, cwd=site.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as client:

        def ask(*request: object) -> int:
            print(json.dumps(request), file=client.stdin, flush=True)
            return int(require_present(client.stdout, "started without a pipe").readline() or 0)

        ask("pay", [[site.payee, AMOUNT, PAID_ASSET]])
        with site.stopwatch:
            return ask(function, items)
