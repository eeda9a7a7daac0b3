"""Reads an account's restrictions and customer, with proofs, and the usage of its limit rows."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.network.proofs.control_proofs import ProvenControls, build_signed_controls
from tallystick.network.proofs.control_records import ControlsRecord, Restriction
from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.proofs.state_records import SignedRecord
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import AssetCode
from tallystick.network.wire.transactions.controls import Quantity
from tallystick.wallet.core.account_limits import ReportedUsage, RuleUsage
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.transport.endpoints import Endpoint, HttpAnswer
from tallystick.wallet.transport.responses import error_from_http_response, read_json
from tallystick.wallet.verification.response_checks import Checker

_Identifier = Annotated[str, Meta(pattern=r"\A[a-z_]{1,32}\Z")]

_DECIMALS: Final = {"count": 0, "basis_points": 2}


@dataclass(frozen=True, slots=True)
class AccountControls:
    """An account's verified compliance controls as of a specific block.

    Never show an account's compliance controls to the customer.

    Attributes:
        account: The account id.
        height: The height of the block.
        own: The account's restrictions, AML limits, and AML results for incoming payments.
        customer: The linked customer's accounts and restrictions, or None if there is no link.
        proof: The verified proof.
    """

    account: AccountId
    height: int
    own: ControlsRecord
    customer: ControlsRecord | None
    proof: ProvenControls

    __repr__ = format_repr

    @property
    def restrictions(self) -> tuple[Restriction, ...]:
        """The account's restrictions, followed by the customer's restrictions."""
        return self.own.restrictions + (self.customer.restrictions if self.customer else ())


class _UsageRow(Struct, frozen=True):
    asset: AssetCode
    source: _Identifier
    measure: _Identifier
    unit: _Identifier
    period: _Identifier
    per_customer: bool
    threshold: Quantity
    action: _Identifier
    visible: bool
    used: Annotated[int, Meta(ge=0)] | None = None
    headroom: Quantity | None = None
    counted_since_ms: Annotated[int, Meta(ge=0, lt=2**47)] | None = None


class _DeferredAmount(Struct, frozen=True):
    asset: AssetCode
    hour: Annotated[int, Meta(ge=0, lt=2**25)]
    amount_minor: Quantity


class _LimitsResponse(Struct, frozen=True):
    height: int
    limits: tuple[_UsageRow, ...]
    deferred: tuple[_DeferredAmount, ...] = ()


async def read_controls(reader: Reader, checker: Checker, account: AccountId) -> AccountControls:
    """Return an account's verified controls. Only its bank and supervisors may read them."""
    path = f"/v1/accounts/{account.hex()}/controls"

    async def parse_response(endpoint: Endpoint, response: HttpAnswer) -> AccountControls:
        if response.status != 200:
            raise error_from_http_response(response)
        proof, own_controls, customer = await checker.run(
            checker.verify_controls, endpoint.name, response.body, account
        )
        records = await reader.collect_record_cosignatures(endpoint, response, path, proof.records)
        if signed_records := [record for record in records if isinstance(record, SignedRecord)]:
            proof = build_signed_controls(signed_records)
        return AccountControls(
            account, proof.account.block.header.height, own_controls, customer, proof
        )

    return await reader.query_newest(path, parse_response, lambda controls: controls.height)


async def read_usage(reader: Reader, terms: Terms, account: AccountId) -> ReportedUsage:
    """Return the limit rows and deferred amounts that one node reports, without proof.

    A proof would reveal the hidden rows.
    """
    limits = await reader.fetch_newest(
        f"/v1/accounts/{account.hex()}/limits",
        lambda _, response: read_json(response, _LimitsResponse),
        lambda limits: limits.height,
    )
    rules = tuple(_to_rule_usage(row, terms) for row in limits.limits)
    deferred_amounts = tuple((row.asset, row.hour, row.amount_minor) for row in limits.deferred)
    return ReportedUsage(rules, deferred_amounts)


def _to_rule_usage(row: _UsageRow, terms: Terms) -> RuleUsage:
    decimals = terms.decimals(row.asset) if row.unit == "minor" else _DECIMALS.get(row.unit, 0)

    def to_decimal(value: int) -> Decimal:
        return Decimal(f"{value}e-{decimals}")

    return RuleUsage(
        asset=row.asset,
        source=row.source,
        measure=row.measure,
        unit={"minor": row.asset, "basis_points": "%"}.get(row.unit, ""),
        period=row.period,
        per_customer=row.per_customer,
        threshold=to_decimal(row.threshold),
        action=row.action,
        visible=row.visible,
        used=None if row.used is None else to_decimal(row.used),
        headroom=None if row.headroom is None else to_decimal(row.headroom),
        counted_since_ms=row.counted_since_ms,
    )
