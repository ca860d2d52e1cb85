"""The `bft` command: options and printing only. `bft.ops` and the SDK do the work.

Each group of commands has a module, and `main` assembles the groups.  The modules share `calls`, `options`, `output`
and `hints`.
"""
