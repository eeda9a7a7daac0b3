"""The page that creates a payment request and shows it as text, a link and a QR code.

The request is not stored. Its secret and creation time derive from the form, so a reload shows the
same request. The payee signs a split with a browser wallet. `payment_requests` pays requests.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from secrets import token_hex
from typing import Final

from aiohttp import web
from msgspec import DecodeError, json, msgpack, structs

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries.active_limits import protocol_level
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import (
    json_safe_typed_data,
    read_submit_form,
    recover_signer,
)
from tallystick.services.books.web.payment_form import PAYING, payment_form_options
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.signed_actions import network_terms
from tallystick.wallet.core.instruction_builder import LEVEL, check_leg_count
from tallystick.wallet.core.payee_credential import Badge, check_badge
from tallystick.wallet.core.payment_request import (
    CAPTURE_S_MAX,
    PaymentRequest,
    PaymentRequest2,
    Share,
    check_reference,
)
from tallystick.wallet.core.split_signature import split_typed_data
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import Denied, Unreachable

DAYS_MAX: Final = 3_650
DAY_S: Final = 86_400
FORM_AGE_S_MAX: Final = 3_600
"""For this long, a request counts as created when its form was opened."""
_SECRET: Final = Tag(b"tallystick/request-form")
_SHARE: Final = re.compile(r"([^\s,;:=]+)[\s,;:=]+(.+)")
"""Matches an account and an amount, as typed or as pasted from two columns of a spreadsheet."""


async def form(visit: PageRequest) -> web.StreamResponse:
    """Render the form for creating a payment request."""
    return await _render(visit, {})


async def make(visit: PageRequest) -> web.StreamResponse:
    """Create a payment request and show it. For a split, first render the signing page."""
    said = await read_submit_form(visit)
    try:
        terms = await network_terms(visit)
        made = _with_terms(_plain_request(visit, terms, said), terms, said)
        if made.form > 1 and (level := await visit.ask(protocol_level)) < LEVEL:
            raise _invalid(
                f"Manual capture and splits require protocol level {LEVEL}, but the network is at "
                f"level {level}. Ask for a plain payment instead."
            )
        with suppress(Unreachable, Denied):  # the payer verifies the credential anyway
            await visit.request.app[PAYING].check_badge(made.badge, visit.identity.token)
    except Refused as refused:
        return await _render(visit, said, refused.detail)
    if not made.split:
        return await _render(visit, said, made=made)
    shares = [(each.account, each.amount_minor) for each in made.split]
    typed = split_typed_data(made.chain, made.asset, shares, made.commitment)
    return visit.page(
        "split_sign.html",
        made=made,
        unsigned=msgpack.encode(made).hex(),
        typed=json.encode(json_safe_typed_data(typed)).decode(),
        chain=hex(made.chain),
    )


async def add_signature(visit: PageRequest) -> web.StreamResponse:
    """Complete a split with the payee's signature, and show the request."""
    said = await read_submit_form(visit)
    try:
        unsigned = msgpack.decode(bytes.fromhex(said.get("unsigned", "")), type=PaymentRequest2)
        key, signature = recover_signer(said.get("signature", ""), unsigned.split_digest)
        signed = structs.replace(unsigned, key=key, signature=signature)
        made = PaymentRequest.read(str(signed))
        with suppress(Unreachable, Denied):  # the payer verifies the key anyway
            await _check_signer(visit, signed)
    except (Refused, DecodeError, ValueError) as refused:
        return await _render(visit, {}, getattr(refused, "detail", "The form data is invalid."))
    return await _render(visit, {"badge": str(made.badge)}, made=made)


async def _check_signer(visit: PageRequest, signed: PaymentRequest2) -> None:
    try:
        await visit.request.app[PAYING].check_split(signed, visit.identity.token)
    except Refused:
        raise _invalid(
            f"The wallet's key does not belong to account {signed.payee.hex()}. Select one of "
            "that account's keys in the wallet, and create the request again."
        ) from None


def _plain_request(visit: PageRequest, terms: Terms, said: Mapping[str, str]) -> PaymentRequest:
    badge = Badge.read(said.get("badge", ""))
    check_badge(badge, visit.pages.books.genesis, visit.now_ms)
    days = _days(said.get("days", ""), DAYS_MAX, "a validity period")
    asset, now_s = terms.known_asset(said.get("asset", "")), visit.now_ms // 1_000
    amount = said.get("amount", "").strip()
    opened, _, random = said.get("occasion", "").partition("-")
    is_recent = re.fullmatch("[0-9]{1,12}", opened) and 0 <= now_s - int(opened) <= FORM_AGE_S_MAX
    made_s = int(opened) if is_recent else now_s
    return PaymentRequest(
        1,
        terms.chain,
        badge,
        asset,
        _minor(terms, amount, asset) if amount else 0,
        "several" in said,
        made_s,
        min(made_s + days * DAY_S, badge.until_s),
        _SECRET.hash(msgpack.encode((random or token_hex(32), sorted(said.items()))))[:16],
        check_reference(said.get("reference", "").strip()),
    )


def _with_terms(plain: PaymentRequest, terms: Terms, said: Mapping[str, str]) -> PaymentRequest:
    """Add manual capture or an unsigned split if the form asks for one."""
    is_manual, split = said.get("capture") == "manual", said.get("split", "").strip()
    if not (is_manual or split):
        return plain
    if is_manual and split:
        raise _invalid("An authorization has one payee. Choose either manual capture or a split.")
    days_max = CAPTURE_S_MAX // DAY_S
    days = _days(said.get("capture_days", ""), days_max, "a capture period") if is_manual else 0
    shares = _shares(plain, terms, split) if split else ()
    fields = structs.asdict(plain) | {"form": 2, "capture_s": days * DAY_S}
    return PaymentRequest2(**fields, shares=shares, key=b"", signature=b"")


def _shares(plain: PaymentRequest, terms: Terms, text: str) -> tuple[Share, ...]:
    """Parse the other payees' shares. The requesting account receives the rest of the amount."""
    amounts: dict[bytes, int] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip():
            continue
        try:
            found = _SHARE.fullmatch(line.strip())
            if found is None:
                raise _invalid("Enter an account and an amount, separated by a space.")
            account = parse_account(found[1])
            if account in amounts or account == plain.payee:
                raise _invalid("List each other payee once. Your own account receives the rest.")
            amounts[account] = _minor(terms, found[2], plain.asset)
        except Refused as refused:
            raise _invalid(f"Line {number} of the split: {refused.detail}") from None
    check_leg_count(len(amounts) + 1)
    others_minor = sum(amounts.values())
    if others_minor >= plain.amount_minor:
        raise _invalid(
            f"The other payees' shares add up to {terms.text(others_minor, plain.asset)} "
            f"{plain.asset}. Request a larger amount, because your own account receives the rest."
        )
    amounts[plain.payee] = plain.amount_minor - others_minor
    return tuple(Share(AccountId(payee), minor) for payee, minor in sorted(amounts.items()))


def _minor(terms: Terms, typed: str, asset: str) -> int:
    return terms.minor(normalize_typed_amount(typed, asset, terms.decimals(asset)), asset)


def _days(typed: str, most: int, what: str) -> int:
    if not (re.fullmatch("[0-9]{1,5}", typed.strip()) and 1 <= int(typed) <= most):
        raise _invalid(f"Enter {what} of 1 to {most} days.")
    return int(typed)


def _invalid(detail: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, detail)


async def _render(
    visit: PageRequest, said: Mapping[str, str], fault: str = "", made: PaymentRequest | None = None
) -> web.Response:
    as_of, _, assets = await visit.ask(payment_form_options)
    origin = f"https://{visit.request.host}"
    return visit.page(
        "ask.html",
        as_of,
        400 if fault else 200,
        said=said,
        assets=assets,
        fault=fault,
        occasion=f"{visit.now_ms // 1_000}-{token_hex(32)}",
        made=made,
        link=made and made.link(origin),
        picture=made and made.svg(origin),
    )
