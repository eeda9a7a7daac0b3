"""Tables that leave as files for spreadsheets: one set of rows, as CSV or as a workbook of Excel."""
