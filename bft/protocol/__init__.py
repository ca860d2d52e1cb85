"""The vocabulary that replicas and clients share: the messages and the parameters.  The rules are in `bft.core`."""
