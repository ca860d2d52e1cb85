"""Writes to SQLite or PostgreSQL, for the copy of the tables and for the export of the journal."""
