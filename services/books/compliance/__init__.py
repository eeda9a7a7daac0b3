"""The routes, pages and exports of `services.compliance`."""
