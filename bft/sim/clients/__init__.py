"""The simulator's correct clients, and the operations, queries and watches that they send."""
