"""The `bft` command. Options and printing only; the work is done by `bft.ops` and the SDK.

One module for each group of commands, which `main` assembles.  They share `options`, `asking`, `output` and `hints`.
"""
