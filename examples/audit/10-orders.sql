-- Which accounts are under an authority's order, and what do they hold?
--
-- There is one row per order, account and asset. available_minor includes the blocked amount, and
-- an order can block more than the account holds.
WITH orders AS (
    SELECT * FROM restrictions WHERE by_authority AND day = (SELECT max(day) FROM assets)
), affected AS (
    SELECT day, account, asset FROM balances SEMI JOIN orders USING (day, account)
    UNION
    SELECT day, account, blocked_asset FROM orders WHERE blocked_asset IS NOT NULL
)
SELECT account, orders.bank, reference, bool_or(no_debits) AS no_debits, asset,
    available_minor, reserved_minor,
    max(CASE WHEN asset = blocked_asset THEN blocked_minor ELSE 0 END) AS blocked_minor
FROM orders
LEFT JOIN affected USING (day, account)
LEFT JOIN balances USING (day, account, asset)
GROUP BY ALL ORDER BY ALL;
