"""Adapters for the interfaces through which a payer orders, cancels and checks a payment."""

import json
import time
from typing import ClassVar

from msgspec.structs import replace
from web3 import Web3

from tallystick.network.wire.transactions import Ruling, Transaction
from tallystick.wallet.core import hold_builder, outcomes, tx_builder
from tests.lifecycle.clients import Document, JavaScript, erc20
from tests.lifecycle.histories import ASSET, History
from tests.lifecycle.scene import PAYER_BANK, Scene
from tests.lifecycle.views import Outcome, Payment, decimal, minor


class Sender:
    """Base class. A sender plays the histories whose orders need only its `features`."""

    features: ClassVar[set[str]] = {"hold"}
    omits: ClassVar[tuple[str, ...]] = ()
    """Fields of `Outcome` that the interface does not report."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene

    @classmethod
    def supports(cls, history: History) -> bool:
        return history.order.features <= cls.features

    def send(self, payment: Payment) -> Outcome:
        """Order the payment under `payment.id`, and return the response."""
        raise NotImplementedError

    def cancel(self, payment: Payment) -> None:
        raise NotImplementedError

    def outcome(self, payment: Payment) -> Outcome:
        """Return the current outcome. The payment may have been sent through another interface."""
        raise NotImplementedError


def single_leg(payment: Payment) -> tuple[str, str, str]:
    """Return the payee, amount and asset as most interfaces take them."""
    (payee,), (amount,) = payment.payees, payment.history.order.amounts
    return payee.id.hex(), decimal(amount), ASSET


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _unsigned(scene: Scene, payment: Payment) -> Transaction:
    order, (payee, amount, asset) = payment.history.order, single_leg(payment)
    draft = (hold_builder.payment if order.may_wait else tx_builder.transfer)(
        scene.wallet(payment.payer).wallet.terms,
        account=payment.payer.id,
        creditor=bytes.fromhex(payee),
        amount=amount,
        asset=asset,
        id=payment.id,
        now_ms=_now_ms(),
        valid_for_ms=order.valid_for_s and order.valid_for_s * 1000,
    )
    return replace(draft, settle_by_ms=_now_ms() - 60_000) if order.is_overdue else draft


class Sdk(Sender):
    features: ClassVar = {"hold", "deadline"}

    def send(self, payment: Payment) -> Outcome:
        order, wallet = payment.history.order, self.scene.wallet(payment.payer)
        if order.is_overdue:  # `pay` refuses a deadline that has already passed
            outcome = wallet.send(wallet.sign(_unsigned(self.scene, payment)))
        else:
            options = {"may_wait": order.may_wait, "valid_for_s": order.valid_for_s}
            outcome = wallet.pay(*single_leg(payment), id=payment.id, **options)
        payment.digest = outcome.reference.digest
        return self._read(outcome)

    def cancel(self, payment: Payment) -> None:
        assert self.scene.wallet(payment.payer).cancel(payment.digest)

    def outcome(self, payment: Payment) -> Outcome:
        return self._read(self.scene.wallet(payment.payer).resolve(payment.payer.id, payment.id))

    def _read(self, outcome: outcomes.ReceiptOutcome) -> Outcome:
        status = getattr(outcome, "state", type(outcome).__name__.lower())
        assert bool(outcome) == (status == "settled")
        reason = None if outcome else outcome.reason.code
        return Outcome(status, reason, outcome.payment.amount_minor)


class Cli(Sender):
    EXIT_CODES: ClassVar = {"settled": 0, "rejected": 1, "expired": 1, "held": 3}

    def send(self, payment: Payment) -> Outcome:
        order = payment.history.order
        words = ["pay", *single_leg(payment), "--id", payment.id.hex()]
        words += ["--may-wait"] if order.may_wait else []
        words += ["--valid-for", order.valid_for_s] if order.valid_for_s else []
        return self._run(payment, *words, "--account", payment.payer.id.hex())

    def cancel(self, payment: Payment) -> None:
        words = "waiting", "cancel", payment.digest.hex(), "--account", payment.payer.id.hex()
        result = self.scene.command(payment.payer, *words)
        assert result.exit_code == 0, result.output

    def outcome(self, payment: Payment) -> Outcome:
        return self._run(payment, "receipt", "show", payment.payer.id.hex(), payment.id.hex())

    def _run(self, payment: Payment, *words: object) -> Outcome:
        result = self.scene.command(payment.payer, *words)
        assert '"outcome"' in result.stdout, (result.output, result.exception)
        document = json.loads(result.stdout)
        status = document.get("state", document["outcome"])
        assert result.exit_code == self.EXIT_CODES[status]
        return Outcome(status, document.get("reason"), minor(document["amount"]))


class Http(Sender):
    """A node's HTTP API. The SDK only builds and signs the bytes."""

    features: ClassVar = {"hold", "deadline"}

    def send(self, payment: Payment) -> Outcome:
        result = self._submit(payment, _unsigned(self.scene, payment))
        return self._read(result, result["receipt"])

    def cancel(self, payment: Payment) -> None:
        decision = hold_builder.decide(
            self.scene.wallet(payment.payer).wallet.terms,
            account=payment.payer.id,
            payment=payment.digest,
            creditor=payment.payees[0].id,
            asset=ASSET,
            amount_minor=payment.history.order.amounts[0],
            ruling=Ruling.CANCEL,
            id=payment.digest,
            now_ms=_now_ms(),
        )
        result = self._submit(payment, decision)
        assert result["status"] == "settled"

    def outcome(self, payment: Payment) -> Outcome:
        scene, name = self.scene, f"{payment.payer.id.hex()}/{payment.id.hex()}"
        state = json.loads(scene.get(scene.node, f"/v1/transactions/{name}"))
        return self._read(state, json.loads(scene.get(scene.node, f"/v1/receipts/{name}")))

    def _submit(self, payment: Payment, draft: Transaction) -> Document:
        token, raw = (
            self.scene.net.token(PAYER_BANK),
            self.scene.wallet(payment.payer).sign(draft).raw,
        )
        reply = self.scene.node.submit(token, raw, wait="final")
        assert reply.status == 200, reply.body
        return reply.document["results"][0]

    def _read(self, state: Document, receipt: Document) -> Outcome:
        assert state["state"] == ("final" if receipt["outcome"]["final"] else "waiting")
        return Outcome(
            state["status"], state["reason"], int(receipt["transaction"]["amount_minor"])
        )


class Npm(Sender):
    def send(self, payment: Payment) -> Outcome:
        order = payment.history.order
        options = {"id": payment.id.hex(), "mayWait": order.may_wait}
        options["validForMs"] = order.valid_for_s and order.valid_for_s * 1000
        return self._call(payment, "pay", *single_leg(payment), options)

    def cancel(self, payment: Payment) -> None:
        assert self._call(payment, "cancel", payment.id.hex()).reason == "CANCELLED"

    def outcome(self, payment: Payment) -> Outcome:
        return self._call(payment, "outcomeOf", payment.id.hex())

    def _call(self, payment: Payment, method: str, *arguments: object) -> Outcome:
        found = self.scene.shared(JavaScript).call(payment.payer, method, *arguments)
        status, reason, paid = found["status"], found["reason"], found["status"] == "SETTLED"
        assert found["final"] == (status not in ("HELD", "QUEUED"))
        verdict = {"ok": found["final"], "paid": paid, "status": status, "reason": reason}
        assert found["verdict"] == verdict
        assert minor(found["moved"]) == (minor(found["amount"]) if paid else 0)
        return Outcome(status.lower(), reason, minor(found["amount"]))


class Erc20(Sender):
    """web3.py. ERC-20's `transfer` has no way to consent to a hold, and receipts have no reason."""

    features: ClassVar = set()
    omits = ("reason",)

    def send(self, payment: Payment) -> Outcome:
        contract = self.scene.shared(erc20, PAYER_BANK, payment.payer.id)
        payee = Web3.to_checksum_address(payment.payees[0].id)
        transfer = contract.functions.transfer(payee, *payment.history.order.amounts)
        payment.digest = bytes(transfer.transact({"gas": 1}))  # an estimate would fail in advance
        contract.w3.eth.wait_for_transaction_receipt(payment.digest)
        return self.outcome(payment)

    def outcome(self, payment: Payment) -> Outcome:
        contract = self.scene.shared(erc20, PAYER_BANK, payment.payer.id)
        receipt = contract.w3.eth.get_transaction_receipt(payment.digest)
        _, call = contract.decode_function_input(
            contract.w3.eth.get_transaction(payment.digest).input
        )
        return Outcome("settled" if receipt.status else "rejected", None, list(call.values())[1])
