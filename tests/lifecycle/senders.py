"""Adapters for the interfaces through which a payer orders, cancels and checks a payment."""

import json
from datetime import timedelta
from typing import ClassVar

from web3 import Web3

from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.wire.transactions import Instruction, Ruling, Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.wallet.core import hold_builder, outcomes
from tests.lifecycle import drafts
from tests.lifecycle.clients import Document, JavaScript, erc20
from tests.lifecycle.drafts import single_leg
from tests.lifecycle.histories import ASSET, History
from tests.lifecycle.scene import PAYER_BANK, Scene
from tests.lifecycle.views import Account, Outcome, Payment, minor

INSTRUCTIONS = {"split", "authorization", "deal", "queue", "redemption"}
EVERYTHING = {"hold", "deadline", "short authorization", "seizure", *INSTRUCTIONS}


class Sender:
    """Base class. A sender plays the histories whose orders need only its `features`."""

    features: ClassVar[set[str]] = {"hold"}
    omits: ClassVar[tuple[str, ...]] = ()
    """Fields of `Outcome` that the interface does not report."""
    conceals: ClassVar[dict[str, str]] = {}
    """Reasons that the interface must not reveal, and those that it reports instead."""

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

    def capture(self, payment: Payment, amount: str) -> None:
        """Capture as the payee. An interface that cannot leaves this to the SDK."""
        assert self.scene.wallet(payment.payees[0]).capture(self._reference(payment), amount).paid

    def void(self, payment: Payment) -> None:
        void = self.scene.wallet(payment.payees[0]).void(self._reference(payment))
        assert (bool(void), void.paid, void.reserved) == (True, False, False)

    def _reference(self, payment: Payment) -> outcomes.Reference:
        return self.scene.wallet(payment.payer).resolve(payment.payer.id, payment.id).reference


class Sdk(Sender):
    features: ClassVar = EVERYTHING

    def send(self, payment: Payment) -> Outcome:
        outcome = self._order(payment)
        payment.id, payment.digest = outcome.reference.id, outcome.reference.digest
        return self._read(outcome)

    def _order(self, payment: Payment) -> outcomes.Outcome:
        order, wallet = payment.history.order, self.scene.wallet(payment.sender)
        lifetime = drafts.lifetime(payment)
        if order.is_overdue:  # `pay` refuses a deadline that has already passed
            return wallet.send(wallet.sign(drafts.unsigned(self.scene, payment)))
        if len(order.amounts) > 1:
            until = lifetime if order.may_wait else None
            return wallet.pay_split(
                drafts.shares(payment), ASSET, id=payment.id, review_until=until
            )
        calls = {
            "authorization": lambda leg: wallet.authorize(*leg, until=lifetime, id=payment.id),
            "queue": lambda leg: wallet.queue_payment(*leg, latest=lifetime, id=payment.id),
            "deal": lambda _: wallet.commit(drafts.deal(self.scene, payment)),
            "seizure": lambda _: wallet.seize(drafts.unsigned(self.scene, payment)),
            "redemption": lambda leg: wallet.redeem(*leg[1:], id=payment.id),
            "payment": lambda leg: wallet.pay(
                *leg, id=payment.id, may_wait=order.may_wait, valid_for_s=order.valid_for_s
            ),
        }
        return calls[order.kind](single_leg(payment))

    def cancel(self, payment: Payment) -> None:
        wallet = self.scene.wallet(payment.payer)
        is_queued = payment.history.order.kind == "queue"
        assert wallet.cancel_queued(payment.id) if is_queued else wallet.cancel(payment.digest)

    def outcome(self, payment: Payment) -> Outcome:
        return self._read(self.scene.wallet(payment.sender).resolve(payment.sender.id, payment.id))

    def _read(self, outcome: outcomes.ReceiptOutcome) -> Outcome:
        status = getattr(outcome, "state", type(outcome).__name__.lower())
        assert bool(outcome) == (status == "settled")
        assert outcome.reserved == (status == "held")
        reason = None if outcome else outcome.reason.code
        if outcome.payment is not None:
            return Outcome(status, reason, outcome.payment.amount_minor)
        if not outcome.legs:  # a redemption has no payee
            return Outcome(status, reason, decode(outcome.receipt.transaction).amount_minor)
        own = (leg for leg in outcome.legs if leg.payer == outcome.reference.account)
        return Outcome(status, reason, sum(leg.amount_minor for leg in own))


class Cli(Sender):
    features: ClassVar = {"hold", *INSTRUCTIONS}
    EXIT_CODES: ClassVar = {"settled": 0, "rejected": 1, "expired": 1, "held": 3, "queued": 3}

    def send(self, payment: Payment) -> Outcome:
        return self._run(payment, *self._words(payment), "--account", payment.payer.id.hex())

    def _words(self, payment: Payment) -> list[object]:
        order, named = payment.history.order, ["--id", payment.id.hex()]
        if len(order.amounts) > 1:
            shares = (f"{payee}={amount}" for payee, amount in drafts.shares(payment).items())
            return ["split", ASSET, *shares, *named, *["--review-days", 1] * order.may_wait]
        leg = single_leg(payment)
        match order.kind:
            case "authorization":
                return ["authorize", *leg, *named]
            case "queue":
                latest = f"{drafts.lifetime(payment) // timedelta(seconds=1)}s"
                return ["queue", "pay", *leg, "--latest", latest, *named]
            case "deal":
                return ["deal", "commit", drafts.deal(self.scene, payment), "--yes"]
            case "redemption":
                return ["redeem", *leg[1:], *named]
        validity = ["--valid-for", order.valid_for_s] if order.valid_for_s else []
        return ["pay", *leg, *named, *["--may-wait"] * order.may_wait, *validity]

    def cancel(self, payment: Payment) -> None:
        if payment.history.order.kind == "queue":
            self._succeed(payment.payer, "queue", "cancel", payment.id.hex())
        else:
            self._succeed(payment.payer, "waiting", "cancel", payment.digest.hex())

    def capture(self, payment: Payment, amount: str) -> None:
        words = "capture", self._authorization(payment), amount
        assert self._succeed(payment.payees[0], *words)["paid"]

    def void(self, payment: Payment) -> None:
        void = self._succeed(payment.payees[0], "void", self._authorization(payment))
        assert (void["action"], void["paid"], void["reserved"]) == ("void", False, False)

    def outcome(self, payment: Payment) -> Outcome:
        return self._run(payment, "receipt", "show", payment.sender.id.hex(), payment.id.hex())

    def _authorization(self, payment: Payment) -> str:
        (found,) = self._succeed(payment.payees[0], "authorizations")["authorizations"]
        return found["authorization"]

    def _succeed(self, account: Account, *words: object) -> Document:
        result = self.scene.command(account, *words, "--account", account.id.hex())
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    def _run(self, payment: Payment, *words: object) -> Outcome:
        result = self.scene.command(payment.sender, *words)
        assert '"outcome"' in result.stdout, (result.output, result.exception)
        document = json.loads(result.stdout)
        status = document.get("state", document["outcome"])
        assert result.exit_code == self.EXIT_CODES[status]
        assert document["reserved"] == (status == "held")
        payment.id = bytes.fromhex(document["id"])  # a deal derives its own
        own = [leg for leg in document.get("legs", ()) if leg["payer"] == document["account"]]
        amount = sum(minor(each["amount"]) for each in own or [document])
        return Outcome(status, document.get("reason"), amount)


class Http(Sender):
    """A node's HTTP API. The SDK only builds and signs the bytes."""

    features: ClassVar = EVERYTHING

    def send(self, payment: Payment) -> Outcome:
        result = self._submit(payment.sender, drafts.unsigned(self.scene, payment))
        return self._read(result, result["receipt"])

    def capture(self, payment: Payment, amount: str) -> None:
        self._resolve(payment, payment.payees[0], ResolveAction.CAPTURE, minor(amount))

    def void(self, payment: Payment) -> None:
        self._resolve(payment, payment.payees[0], ResolveAction.VOID)

    def _resolve(self, payment: Payment, by: Account, action: ResolveAction, part: int = 0) -> None:
        draft = drafts.resolution(self.scene, payment, by, action, part)
        assert self._submit(by, draft)["status"] == "settled"

    def cancel(self, payment: Payment) -> None:
        if payment.history.order.kind == "queue":
            self._resolve(payment, payment.payer, ResolveAction.CANCEL)
            return
        decision = hold_builder.decide(
            self.scene.wallet(payment.payer).wallet.terms,
            account=payment.payer.id,
            payment=payment.digest,
            creditor=payment.payees[0].id,
            asset=ASSET,
            amount_minor=payment.history.order.amounts[0],
            ruling=Ruling.CANCEL,
            id=payment.digest,
            now_ms=drafts.now_ms(),
        )
        result = self._submit(payment.payer, decision)
        assert result["status"] == "settled"

    def outcome(self, payment: Payment) -> Outcome:
        scene, name = self.scene, f"{payment.sender.id.hex()}/{payment.id.hex()}"
        state, receipt = (
            json.loads(scene.get(scene.node, f"/v1/{route}/{name}", payment.sender.bank))
            for route in ("transactions", "receipts")
        )
        return self._read(state, receipt)

    def _submit(self, account: Account, draft: Transaction) -> Document:
        token, raw = self.scene.net.token(account.bank), self.scene.wallet(account).sign(draft).raw
        reply = self.scene.node.submit(token, raw, wait="final")
        assert reply.status == 200, reply.body
        return reply.document["results"][0]

    def _read(self, state: Document, receipt: Document) -> Outcome:
        assert state["state"] == ("final" if receipt["outcome"]["final"] else "waiting")
        recorded = receipt_from_document(receipt)
        signed, moved = decode(recorded.transaction), sum(recorded.outcome.moved_minor)
        asked = sum(signed.own_amounts) if isinstance(signed, Instruction) else signed.amount_minor
        return Outcome(state["status"], state["reason"], moved or asked)


class Npm(Sender):
    """The npm package. It sends a split or an authorization only in response to a request."""

    features: ClassVar = {"hold", "split", "authorization", "short authorization"}

    def send(self, payment: Payment) -> Outcome:
        order = payment.history.order
        if order.features - {"hold"}:
            options = {"mayWait": order.may_wait or order.kind == "authorization"}
            text = drafts.request(self.scene, payment)
            return self._call(payment, "payRequest", text, None, options)
        options = {"id": payment.id.hex(), "mayWait": order.may_wait}
        options["validForMs"] = order.valid_for_s and order.valid_for_s * 1000
        return self._call(payment, "pay", *single_leg(payment), options)

    def cancel(self, payment: Payment) -> None:
        assert self._call(payment, "cancel", payment.id.hex()).reason == "CANCELLED"

    def outcome(self, payment: Payment) -> Outcome:
        return self._call(payment, "outcomeOf", payment.id.hex())

    def _call(self, payment: Payment, method: str, *arguments: object) -> Outcome:
        found = self.scene.shared(JavaScript).call(payment.sender, method, *arguments)
        payment.id = bytes.fromhex(found["id"])  # a request derives its own
        status, reason, paid = found["status"], found["reason"], found["status"] == "SETTLED"
        assert found["final"] == (status not in ("HELD", "QUEUED"))
        shared = {"paid": paid, "reserved": status == "HELD", "status": status, "reason": reason}
        assert found["verdict"] == {"ok": found["final"], **shared}
        assert {name: found[name] for name in shared} == shared
        assert minor(found["moved"]) == (minor(found["amount"]) if paid else 0)
        if found["capturer"]:
            assert minor(found["authorized"]) == payment.first_outcome.amount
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
