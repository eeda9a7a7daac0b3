"""Routes and pages for fraud alerts and their dispositions."""
