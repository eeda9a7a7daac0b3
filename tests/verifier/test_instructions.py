"""Tests that the npm package pays requests for manual capture and splits on real nodes."""

import json
from pathlib import Path

from eth_account.messages import encode_typed_data
from eth_utils.crypto import keccak
from msgspec.structs import replace

from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.wallet.core.payment_request import Share
from tests.networks import run_network
from tests.verifier.npm_package import CALLS_SCRIPT, app, run_command
from vectors.examples import sign_digest

__all__ = ["app"]  # pytest fixture

TYPED_DATA_SCRIPT = """
import { open } from "tallystick";
const sign = ({ digest, typedData }) => {
  console.log(JSON.stringify([Buffer.from(digest).toString("hex"), typedData]));
  throw new Error("not signed");
};
const bank = await open("tallystick-demo", { as: "bank-a", signer: { sign }, account: process.argv[2] });
await bank.payRequest(process.argv[3]).catch(() => null);
"""
MAY_WAIT = {"mayWait": True}


def test_manual_capture_and_splits_are_paid_once(app: Path) -> None:
    (app / "calls.js").write_text(CALLS_SCRIPT)
    (app / "typed.js").write_text(TYPED_DATA_SCRIPT)

    def run_calls(*method_calls: tuple[object, ...], user: str = "bank-a") -> list[dict]:
        return json.loads(
            run_command("node", "calls.js", user, json.dumps(method_calls), folder=app)
        )

    with run_network(app / "tallystick-demo") as network:
        payer, seller = network.account("bank-a"), network.account("bank-c")
        network.fund(payer, "500.00")
        with (
            network.blocking_wallet("bank-b") as shop,
            network.blocking_wallet("bank-a") as python_wallet,
        ):
            manual = str(shop.request("120.00", "USD", "order-1", capture="manual"))
            split = shop.request(
                "100.00", "USD", "order-2", split={seller: "90.00", shop.account: "10.00"}
            )
            digest, typed = json.loads(
                run_command("node", "typed.js", payer.hex(), str(split), folder=app)
            )
            message = encode_typed_data(full_message=typed)
            assert keccak(b"\x19\x01" + message.header + message.body).hex() == digest

            altered = replace(
                split, shares=tuple(Share(share.account, 50_00) for share in split.shares)
            )
            foreign_signature = sign_digest(77, altered.split_digest)
            resigned = replace(
                altered, key=foreign_signature.key, signature=foreign_signature.signature
            )
            *refused, terms, held, held_again, paid, repeated = run_calls(
                *(("payRequest", str(request)) for request in (manual, altered, resigned)),
                ("confirmRequest", manual),
                *[("payRequest", manual, None, MAY_WAIT)] * 2,
                *[("payRequest", str(split))] * 2,
            )
            assert [refusal["code"] for refusal in refused] == [
                "BAD_FIELD",
                "BAD_FIELD",
                "BAD_SIGNATURE",
            ]
            assert (terms["capture"], terms["split"]) == ("manual", [])
            assert (held["reason"], held["moved"], held["paid"]) == ("AWAITING_CAPTURE", "0.00", [])
            assert (paid["status"], paid["moved"], len(paid["paid"])) == ("SETTLED", "100.00", 2)
            for first, second in ((held, held_again), (paid, repeated)):
                assert (second["before"], second["place"]) == (True, first["place"])
            receipt = receipt_from_bytes(paid["receipt"].encode())
            assert verify_receipt(receipt, network.file.genesis, payee=seller, amount="90.00")
            assert python_wallet.pay_request(str(split)).settled_before

            (cancelled,) = run_calls(("cancel", held["id"]))
            assert cancelled["code"] == "NOT_CANCELLABLE"
            shop.capture(python_wallet.pay_request(manual), "95.00", id="parcel-1")
            (captured,) = run_calls(("payRequest", manual, None, MAY_WAIT))
            assert (captured["status"], captured["authorized"]) == ("SETTLED", "120.00")
            assert (
                captured["amount"] == captured["moved"] == captured["paid"][0]["amount"] == "95.00"
            )

            withdrawn = str(shop.request("30.00", "USD", "order-3", capture="manual"))
            pay_call = "payRequest", withdrawn, None, MAY_WAIT
            assert run_calls(pay_call)[0]["reserved"]
            assert shop.void(python_wallet.pay_request(withdrawn))
            retry, second, latest = run_calls(
                pay_call, (*pay_call[:3], MAY_WAIT | {"again": True}), pay_call
            )
            assert (retry["reason"], retry["reserved"], retry["before"]) == ("VOIDED", False, True)
            assert (second["reserved"], second["before"]) == (True, False)
            assert (latest["place"], latest["before"]) == (second["place"], True)
