"""What at least two higher folders use: the wire `codec`, `config` files, `net`, `proofs` and a service's `releases`.

A module that only one folder uses belongs in that folder.  This package may import `bft.execution` and the folders
below it, except `bft.service`.
"""
