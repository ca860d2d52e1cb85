"""A user's service whose code a test changes, and clusters that run it."""

import os
from collections.abc import Callable
from pathlib import Path

from bft.errors import ExitCode
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ProcessCluster

SERVICE = "shop:Shop"
WINDOW = 8
DISCOUNT = "SHOP_DISCOUNT"  # an environment variable, which is not part of the release
DISCOUNTED = f"100 - int(library.getenv({DISCOUNT!r}, 0))"
_CODE = """\
import json, os, re, time
from bft.service import ApplicationError, Context, ReadContext, Service, Table, operation, query, timer

class Shop(Service):
    version = {version}
    sold = Table[str, int]()
    refunded = Table[str, int]()

    @operation
    def sell(self, ctx: Context, item: str) -> int:
        self.sold.put(ctx, item, self.sold.get(ctx, item, 0) + {price})
        return self.sold.get(ctx, item, 0)

    @operation
    def refund(self, ctx: Context, item: str) -> None:
        {refund}

    @operation
    def order(self, ctx: Context) -> None:
        self.remind.schedule(ctx, ctx.time_ns)

    @timer
    def remind(self, ctx: Context) -> None:
        {remind}

    @operation
    def parse(self, ctx: Context, text: str, times: int = 1) -> int:
        return len(json.loads(text * times))

    @query
    def rules(self, ctx: ReadContext) -> int:
        return ctx.version
"""
REFUND_LINE, REMIND_LINE = [_CODE.splitlines().index(" " * 8 + each) + 1 for each in ("{refund}", "{remind}")]

Found = Callable[[], ProcessCluster]
FoundMembers = Callable[[], list[ProcessCluster]]


class ShopCode:
    """The module `shop` in a directory, which the test puts on the PYTHONPATH."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._installed = 0
        directory.mkdir()
        self.install()

    def install(self, *, version: int = 1, price: int | str = 100, refund: str = "pass", remind: str = "pass") -> None:
        """Replicas that start from now on run this code, which may use `tests.helpers.library`."""
        path = self.directory / "shop.py"
        source = _CODE.format(version=version, price=price, refund=refund, remind=remind)
        if "library." in source:  # other machines and older installations do not have it
            source = source.replace("import json,", "from tests.helpers import library; import json,")
        path.write_text(source)
        self._installed += 1
        os.utime(path, (self._installed, self._installed))  # Python reuses bytecode if the size and mtime match


def make_shop(directory: Path, versions: Versions | None = None, *, n: int = 4) -> ProcessCluster:
    """Create a cluster without starting it, by default with the newest versions."""
    plan = MemberPlan(replicas=n, base_port=free_base_port(7))
    create_cluster(directory, plan, Terms(service=SERVICE, versions=versions, policy=Policy()))
    return ProcessCluster(directory, n)


def call(cluster: ProcessCluster, *words: str, code: int = 0) -> str:
    """A call that is expected to get no answer waits only briefly."""
    timeout = "2" if code == ExitCode.UNAVAILABLE else "60"
    return cluster.bft("call", *words, "--timeout", timeout, "--cluster", cluster.directory, code=code).strip()
