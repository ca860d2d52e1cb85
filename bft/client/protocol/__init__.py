"""The client's rules of the protocol, without I/O: the SDK and the simulator's clients both follow them."""
