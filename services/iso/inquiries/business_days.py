"""Answers a camt.018 from the currencies' calendars, which are read from the nodes with a proof."""

from datetime import date
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.business_day_writer import DayError, DayReport
from tallystick.network.iso20022.identifier_codes import find_currency_error
from tallystick.network.iso20022.values import BusinessDayCriteria, BusinessDayRequest
from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.network.wire.transactions.queues import date_from_number, date_to_number
from tallystick.services.iso.identity import is_invalid_token
from tallystick.services.iso.payment.network_rules import NetworkRules
from tallystick.services.iso.reports.report_entries import ledger_time_to_datetime
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied, WalletError

REPORTS_MAX: Final = 1_000
"""Maximum number of combinations of date and currency in one request."""

_EVENTS: Final = ("OPEN", "CUSTOMER_CUTOFF", "INTERBANK_CUTOFF", "CLOSE")
_NOT_READABLE: Final = DayError(
    "NARR", "The gateway's token may not read calendars. Give it the scope read:own."
)


async def business_days(
    wallet: Wallet, rules: NetworkRules, request: BusinessDayRequest, now_ms: int, zone: ZoneInfo
) -> list[DayReport | DayError]:
    """Return a report or an error for each requested date and currency.

    Raises:
        OperationalError: The nodes cannot be reached.
    """
    try:
        await wallet.learn_assets()
    except WalletError as error:
        if isinstance(error, Denied) and not is_invalid_token(error):
            return [_NOT_READABLE]
        raise OperationalError(f"cannot read the list of assets: {error.message}") from None
    currencies = sorted(
        code for code in wallet.terms.exponents if len(code) == 3 and not find_currency_error(code)
    )
    requested = dict.fromkeys(
        (criteria.day, currency)
        for criteria in dict.fromkeys(request.criteria) or [BusinessDayCriteria(None, ())]
        for currency in criteria.currencies or currencies
    )
    if len(requested) > REPORTS_MAX:
        return [DayError("NARR", f"Request at most {REPORTS_MAX} dates and currencies at a time.")]
    requested_currencies = {currency for _, currency in requested}
    calendars: dict[str, CalendarRecord] = {}
    for currency in requested_currencies.intersection(currencies):
        if (calendar := await rules.calendar(currency, since_ms=now_ms)) is None:
            return [_NOT_READABLE]
        calendars[currency] = calendar
    if not requested:
        return [DayError("AM03", "The network has no currencies.")]
    return [
        build_day_report(currency, calendars[currency], day, now_ms, zone)
        if currency in calendars
        else DayError("AM03", f"Currency {currency} is not supported on this network.")
        for day, currency in requested
    ]


def build_day_report(
    currency: str,
    calendar: CalendarRecord,
    requested_date: date | None,
    now_ms: int,
    zone: ZoneInfo,
) -> DayReport | DayError:
    """Report a business date of a currency. By default it is the one that is open or opens next."""
    current_day = calendar.planned_day_at(now_ms)
    today = ledger_time_to_datetime(now_ms, zone).date()
    day = current_day
    if requested_date is not None:
        date_number = date_to_number(requested_date)
        day = next((entry for entry in calendar.planned_days if entry.date == date_number), None)
    if day is None and current_day is None and requested_date in (None, today):
        return DayReport(currency, today, "CLSD" if calendar.has_run_out(now_ms) else "ACTV")
    if day is None:
        return DayError(
            "DT01", f"The current calendar of {currency} has no business day {requested_date}."
        )
    status = "CLSD"
    if day.open_ms <= now_ms < day.close_ms:
        status = "ACTV" if now_ms < day.customer_cutoff_ms else "CLSG"
    instants = day.open_ms, day.customer_cutoff_ms, day.interbank_cutoff_ms, day.close_ms
    events = [
        (name, ledger_time_to_datetime(time_ms, zone))
        for name, time_ms in zip(_EVENTS, instants, strict=True)
    ]
    return DayReport(currency, date_from_number(day.date), status, events)
