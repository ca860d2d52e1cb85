"""Which request is kept, relayed and proposed: the cost model, the pool, admission and batches.  Pure."""
