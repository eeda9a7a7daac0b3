-- How much flows between each pair of banks?
SELECT asset, payer_bank, payee_bank, sum(moved_minor) AS value_minor
FROM payments
WHERE status = 'settled' AND payer_bank <> payee_bank
GROUP BY ALL ORDER BY ALL;
