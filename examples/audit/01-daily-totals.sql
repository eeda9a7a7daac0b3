-- How much settled each day?
SELECT business_date, asset, count(DISTINCT digest) AS payments, sum(moved_minor) AS value_minor
FROM payments
WHERE status = 'settled' AND kind NOT IN ('issue', 'redeem')
GROUP BY ALL ORDER BY ALL;
