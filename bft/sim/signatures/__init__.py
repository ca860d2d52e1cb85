"""Two implementations of signatures for the simulator: `symbolic` is fast, `keyed` uses Ed25519 and the real codec."""
