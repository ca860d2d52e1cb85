"""The client side of the protocol, without I/O. Shared by the SDK and the simulator's clients."""
