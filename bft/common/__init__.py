"""What clients and replicas both use: the wire `codec`, `config` files, `net` and `proofs`.

A module that only one folder uses belongs in that folder.  This package may import `bft.governance`, `bft.journal` and
the folders below them, except `bft.consensus` and `bft.service`.
"""
