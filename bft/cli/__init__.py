"""The `bft` command line.  This package only parses options and prints results; `bft.ops` and the SDK do the work.

Each group of commands has its own module, and `main` assembles the groups.  Code that several groups need is in
`calls`, `options`, `output` and `hints`.  `dev` is `bft dev`.  This package may import every other folder.
"""
