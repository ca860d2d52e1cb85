"""Which request is kept, relayed and proposed: the cost model, the pool, admission, batches and fair shares.  Pure."""
