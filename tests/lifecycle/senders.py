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
from tests.lifecycle.clients import Document, JavaScriptDriver, connect_erc20
from tests.lifecycle.drafts import single_leg_args
from tests.lifecycle.harness import PAYER_BANK, LifecycleHarness
from tests.lifecycle.histories import ASSET, History
from tests.lifecycle.views import Account, Outcome, Payment, parse_minor

INSTRUCTION_FEATURES = {"split", "authorization", "deal", "queue", "redemption"}
ALL_FEATURES = {"hold", "deadline", "short authorization", "seizure", *INSTRUCTION_FEATURES}


class Sender:
    """Base class. A sender plays the histories whose orders need only its `features`."""

    features: ClassVar[set[str]] = {"hold"}
    omitted_fields: ClassVar[tuple[str, ...]] = ()
    """Fields of `Outcome` that the interface does not report."""
    conceals: ClassVar[dict[str, str]] = {}
    """Reasons that the interface must not reveal, and those that it reports instead."""
    has_shared_payer: ClassVar = False
    """Whether all of its payments leave from one account."""

    def __init__(self, harness: LifecycleHarness) -> None:
        self.harness = harness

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
        assert (
            self.harness.get_wallet(payment.payees[0])
            .capture(self._resolve_reference(payment), amount)
            .paid
        )

    def void(self, payment: Payment) -> None:
        outcome = self.harness.get_wallet(payment.payees[0]).void(self._resolve_reference(payment))
        assert (bool(outcome), outcome.paid, outcome.reserved) == (True, False, False)

    def _resolve_reference(self, payment: Payment) -> outcomes.Reference:
        return (
            self.harness.get_wallet(payment.payer)
            .fetch_outcome(payment.payer.id, payment.id)
            .reference
        )


class SdkSender(Sender):
    features: ClassVar = ALL_FEATURES

    def send(self, payment: Payment) -> Outcome:
        outcome = self._send_order(payment)
        payment.id, payment.digest = outcome.reference.id, outcome.reference.digest
        return self._convert_outcome(outcome)

    def _send_order(self, payment: Payment) -> outcomes.Outcome:
        order, wallet = payment.history.order, self.harness.get_wallet(payment.sender)
        lifetime = drafts.pending_lifetime(payment)
        if order.is_overdue:  # `pay` refuses a deadline that has already passed
            return wallet.send(
                wallet.sign(drafts.build_unsigned_transaction(self.harness, payment))
            )
        if len(order.amounts) > 1:
            until = lifetime if order.may_wait else None
            return wallet.pay_split(
                drafts.split_shares(payment), ASSET, id=payment.id, review_until=until
            )
        calls = {
            "authorization": lambda leg: wallet.authorize(*leg, until=lifetime, id=payment.id),
            "queue": lambda leg: wallet.queue_payment(*leg, latest=lifetime, id=payment.id),
            "deal": lambda _: wallet.commit(drafts.get_deal(self.harness, payment)),
            "seizure": lambda _: wallet.seize(
                drafts.build_unsigned_transaction(self.harness, payment)
            ),
            "redemption": lambda leg: wallet.redeem(*leg[1:], id=payment.id),
            "payment": lambda leg: wallet.pay(
                *leg, id=payment.id, allow_hold=order.may_wait, valid_for_s=order.valid_for_s
            ),
        }
        return calls[order.kind](single_leg_args(payment))

    def cancel(self, payment: Payment) -> None:
        wallet = self.harness.get_wallet(payment.payer)
        is_queued = payment.history.order.kind == "queue"
        assert wallet.cancel_queued(payment.id) if is_queued else wallet.cancel(payment.digest)

    def outcome(self, payment: Payment) -> Outcome:
        return self._convert_outcome(
            self.harness.get_wallet(payment.sender).fetch_outcome(payment.sender.id, payment.id)
        )

    def _convert_outcome(self, outcome: outcomes.ReceiptOutcome) -> Outcome:
        status = getattr(outcome, "state", type(outcome).__name__.lower())
        assert bool(outcome) == (status == "settled")
        assert outcome.reserved == (status == "held")
        reason = None if outcome else outcome.reason.code
        if outcome.payment is not None:
            return Outcome(status, reason, outcome.payment.amount_minor)
        if not outcome.legs:  # a redemption has no payee
            return Outcome(status, reason, decode(outcome.receipt.transaction).amount_minor)
        own_legs = (leg for leg in outcome.legs if leg.payer == outcome.reference.account)
        return Outcome(status, reason, sum(leg.amount_minor for leg in own_legs))


class CliSender(Sender):
    features: ClassVar = {"hold", *INSTRUCTION_FEATURES}
    EXIT_CODES: ClassVar = {"settled": 0, "rejected": 1, "expired": 1, "held": 3, "queued": 3}

    def send(self, payment: Payment) -> Outcome:
        return self._run_for_outcome(
            payment, *self._build_args(payment), "--account", payment.payer.id.hex()
        )

    def _build_args(self, payment: Payment) -> list[object]:
        order, id_args = payment.history.order, ["--id", payment.id.hex()]
        if len(order.amounts) > 1:
            shares = (f"{payee}={amount}" for payee, amount in drafts.split_shares(payment).items())
            return [
                "split",
                ASSET,
                *shares,
                *id_args,
                *(["--review-days", 1] if order.may_wait else []),
            ]
        leg = single_leg_args(payment)
        match order.kind:
            case "authorization":
                return ["authorize", *leg, *id_args]
            case "queue":
                latest = f"{drafts.pending_lifetime(payment) // timedelta(seconds=1)}s"
                return ["queue", "pay", *leg, "--latest", latest, *id_args]
            case "deal":
                return ["deal", "commit", drafts.get_deal(self.harness, payment), "--yes"]
            case "redemption":
                return ["redeem", *leg[1:], *id_args]
        validity = ["--valid-for", order.valid_for_s] if order.valid_for_s else []
        return ["pay", *leg, *id_args, *(["--allow-hold"] if order.may_wait else []), *validity]

    def cancel(self, payment: Payment) -> None:
        if payment.history.order.kind == "queue":
            self._run_successfully(payment.payer, "queue", "cancel", payment.id.hex())
        else:
            self._run_successfully(payment.payer, "holds", "cancel", payment.digest.hex())

    def capture(self, payment: Payment, amount: str) -> None:
        args = "capture", self._find_authorization(payment), amount
        assert self._run_successfully(payment.payees[0], *args)["paid"]

    def void(self, payment: Payment) -> None:
        result = self._run_successfully(
            payment.payees[0], "void", self._find_authorization(payment)
        )
        assert (result["action"], result["paid"], result["reserved"]) == ("void", False, False)

    def outcome(self, payment: Payment) -> Outcome:
        return self._run_for_outcome(
            payment, "receipt", "show", payment.sender.id.hex(), payment.id.hex()
        )

    def _find_authorization(self, payment: Payment) -> str:
        (entry,) = self._run_successfully(payment.payees[0], "authorizations")["authorizations"]
        return entry["authorization"]

    def _run_successfully(self, account: Account, *args: object) -> Document:
        result = self.harness.run_cli(account, *args, "--account", account.id.hex())
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    def _run_for_outcome(self, payment: Payment, *args: object) -> Outcome:
        result = self.harness.run_cli(payment.sender, *args)
        assert '"outcome"' in result.stdout, (result.output, result.exception)
        document = json.loads(result.stdout)
        status = document.get("state", document["outcome"])
        assert result.exit_code == self.EXIT_CODES[status]
        assert document["reserved"] == (status == "held")
        payment.id = bytes.fromhex(document["id"])  # a deal derives its own
        own_legs = [leg for leg in document.get("legs", ()) if leg["payer"] == document["account"]]
        amount = sum(parse_minor(item["amount"]) for item in own_legs or [document])
        return Outcome(status, document.get("reason"), amount)


class HttpSender(Sender):
    """A node's HTTP API. The SDK only builds and signs the bytes."""

    features: ClassVar = ALL_FEATURES

    def send(self, payment: Payment) -> Outcome:
        result = self._submit(
            payment.sender, drafts.build_unsigned_transaction(self.harness, payment)
        )
        return self._convert_outcome(result, result["receipt"])

    def capture(self, payment: Payment, amount: str) -> None:
        self._submit_resolve(payment, payment.payees[0], ResolveAction.CAPTURE, parse_minor(amount))

    def void(self, payment: Payment) -> None:
        self._submit_resolve(payment, payment.payees[0], ResolveAction.VOID)

    def _submit_resolve(
        self, payment: Payment, signer: Account, action: ResolveAction, part: int = 0
    ) -> None:
        draft = drafts.build_resolution(self.harness, payment, signer, action, part)
        assert self._submit(signer, draft)["status"] == "settled"

    def cancel(self, payment: Payment) -> None:
        if payment.history.order.kind == "queue":
            self._submit_resolve(payment, payment.payer, ResolveAction.CANCEL)
            return
        decision = hold_builder.build_hold_decision(
            self.harness.get_wallet(payment.payer).wallet.terms,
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
        harness, payment_path = self.harness, f"{payment.sender.id.hex()}/{payment.id.hex()}"
        state, receipt = (
            json.loads(harness.get_from_node(f"/v1/{route}/{payment_path}", payment.sender.bank))
            for route in ("transactions", "receipts")
        )
        return self._convert_outcome(state, receipt)

    def _submit(self, account: Account, draft: Transaction) -> Document:
        token, raw = (
            self.harness.get_token(account.bank),
            self.harness.get_wallet(account).sign(draft).raw,
        )
        reply = self.harness.sites[account.bank].node.submit(token, raw, wait="final")
        assert reply.status == 200, reply.body
        return reply.document["results"][0]

    def _convert_outcome(self, state: Document, receipt: Document) -> Outcome:
        assert state["state"] == ("final" if receipt["outcome"]["final"] else "waiting")
        parsed_receipt = receipt_from_document(receipt)
        transaction, moved_minor = (
            decode(parsed_receipt.transaction),
            sum(parsed_receipt.outcome.moved_minor),
        )
        requested_minor = (
            sum(transaction.sender_leg_amounts)
            if isinstance(transaction, Instruction)
            else transaction.amount_minor
        )
        return Outcome(state["status"], state["reason"], moved_minor or requested_minor)


class NpmSender(Sender):
    """The npm package. It sends a split or an authorization only in response to a request."""

    features: ClassVar = {"hold", "split", "authorization", "short authorization"}

    def send(self, payment: Payment) -> Outcome:
        order = payment.history.order
        if order.features - {"hold"}:
            options = {"mayWait": order.may_wait or order.kind == "authorization"}
            text = drafts.create_request(self.harness, payment)
            return self._call(payment, "payRequest", text, None, options)
        options = {"id": payment.id.hex(), "mayWait": order.may_wait}
        options["validForMs"] = order.valid_for_s and order.valid_for_s * 1000
        return self._call(payment, "pay", *single_leg_args(payment), options)

    def cancel(self, payment: Payment) -> None:
        assert self._call(payment, "cancel", payment.id.hex()).reason == "CANCELLED"

    def outcome(self, payment: Payment) -> Outcome:
        return self._call(payment, "outcomeOf", payment.id.hex())

    def _call(self, payment: Payment, method: str, *arguments: object) -> Outcome:
        result = self.harness.get_or_create(JavaScriptDriver).call(
            payment.sender, method, *arguments
        )
        payment.id = bytes.fromhex(result["id"])  # a request derives its own
        status, reason, is_paid = result["status"], result["reason"], result["status"] == "SETTLED"
        assert result["final"] == (status not in ("HELD", "QUEUED"))
        expected_fields = {
            "paid": is_paid,
            "reserved": status == "HELD",
            "status": status,
            "reason": reason,
        }
        assert result["verdict"] == {"ok": result["final"], **expected_fields}
        assert {name: result[name] for name in expected_fields} == expected_fields
        assert parse_minor(result["moved"]) == (parse_minor(result["amount"]) if is_paid else 0)
        if result["capturer"]:
            assert parse_minor(result["authorized"]) == payment.first_outcome.amount
        return Outcome(status.lower(), reason, parse_minor(result["amount"]))


class Erc20Sender(Sender):
    """web3.py. ERC-20's `transfer` has no way to consent to a hold, and receipts have no reason."""

    features: ClassVar = set()
    omitted_fields = ("reason",)

    def send(self, payment: Payment) -> Outcome:
        contract = self.harness.get_or_create(connect_erc20, PAYER_BANK, payment.payer.id)
        payee = Web3.to_checksum_address(payment.payees[0].id)
        transfer = contract.functions.transfer(payee, *payment.history.order.amounts)
        payment.digest = bytes(transfer.transact({"gas": 1}))  # an estimate would fail in advance
        contract.w3.eth.wait_for_transaction_receipt(payment.digest)
        return self.outcome(payment)

    def outcome(self, payment: Payment) -> Outcome:
        contract = self.harness.get_or_create(connect_erc20, PAYER_BANK, payment.payer.id)
        receipt = contract.w3.eth.get_transaction_receipt(payment.digest)
        _, call = contract.decode_function_input(
            contract.w3.eth.get_transaction(payment.digest).input
        )
        return Outcome("settled" if receipt.status else "rejected", None, list(call.values())[1])
