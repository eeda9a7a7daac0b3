"""Protocol level 6: the banks' payment queues, netting and the business day.

`admission` queues a payment, `management` reorders it, and `netting_pass` settles or ends it
when `schedule` says so. `netting` is the algorithm, and knows nothing about the ledger.
"""
