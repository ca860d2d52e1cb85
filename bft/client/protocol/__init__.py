"""The client's rules of the protocol, without I/O, shared by the SDK and the simulator's clients."""
