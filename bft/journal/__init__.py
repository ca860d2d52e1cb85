"""The journal: one RFC 9162 tree over all executed batches.  Pure; docs/concepts/journal.md has the design."""
