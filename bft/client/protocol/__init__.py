"""The client side of the protocol, including retries, without I/O. Shared by the SDK and the simulator's clients."""
