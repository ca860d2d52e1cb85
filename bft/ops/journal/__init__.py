"""Tools for auditors to keep an archive of the journal, and to verify, search, export and replay it."""
