"""A copy of the depot that a cluster of the old release accepts, although that confines every new release."""

import shutil
from pathlib import Path

from tests.helpers.services import depot
from tests.helpers.services.depot import common, probes

_EVALUATION = 'eval(f"lambda self, ctx: ({probe})", _NAMES_IN_PROBES)'


def copy_depot(code: Path) -> None:
    """Copy the package into `code`, with a function for each probe in place of `eval`."""
    shutil.copytree(Path(depot.__file__).parent, code / "depot")
    source = Path(common.__file__).read_text()
    assert _EVALUATION in source
    functions = "".join([f"        {probe!r}: lambda self, ctx: ({probe}),\n" for probe in sorted(probes.ALL)])
    table = f"\n\ndef _probes({', '.join(common._NAMES_IN_PROBES)}):\n    return {{\n{functions}    }}\n"
    rewritten = source.replace(_EVALUATION, "_PROBES[probe]") + table + "\n\n_PROBES = _probes(**_NAMES_IN_PROBES)\n"
    (code / "depot" / "common.py").write_text(rewritten)
