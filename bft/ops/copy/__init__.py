"""Keeps a copy of a service's tables in an SQL database.  docs/coding/reporting.md describes it for users.

`copier` fetches each certified state into a `cache`, `writer` applies its differences from the previous one in a single
transaction, and `tables` and `columns` turn the stored bytes into rows.  No code of the service is ever run.
"""
