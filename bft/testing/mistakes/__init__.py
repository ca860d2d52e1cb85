"""Explains an author's mistakes in the harness and in `bft dev`.  A replica runs none of this; see `watcher`."""
