"""`make golden`: record what the golden files do not contain yet.  Only `--overwrite` replaces anything.

Clusters and the fields of `--json` are recorded once the version no longer ends in `.0.dev0`.
"""

import argparse
import shutil
import sys

import bft
from tests.golden import clusters, history, interface, rules
from tests.golden.examples import examples
from tests.golden.executions import compare
from tests.golden.files import GOLDEN, PRESENT, RELEASES, is_released, newest


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--overwrite", action="store_true", help=f"record all again: only until {PRESENT.name} is released"
    )
    parser.add_argument("--benchmarks", action="store_true", help="also record `bft bench`: takes minutes, needs etcd")
    arguments = parser.parse_args()
    if arguments.overwrite:
        if is_released(bft.__version__):
            parser.error(f"{PRESENT.name} is released, and its files stay as they are: raise bft's minor version")
        shutil.rmtree(PRESENT, ignore_errors=True)
    if not history.CERTIFICATES.exists():
        history.make_certificates()

    recorded, code = newest(RELEASES), 0
    for name, example in examples().items():
        path = PRESENT / "formats" / name
        if name in recorded and recorded[name].read_bytes() == example.written:
            continue
        if path.exists():
            advice = (
                "raise bft's minor version" if is_released(bft.__version__) else "run `make golden ARGS=--overwrite`"
            )
            sys.stderr.write(f"{path.relative_to(GOLDEN)} differs and stays as it is: {advice}\n")
            code = 1
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(example.written)
    compare.record_missing()
    if rules.unrecorded() and not (PRESENT / rules.NAME).exists():
        PRESENT.mkdir(exist_ok=True)
        (PRESENT / rules.NAME).write_text("".join([f"{line}\n" for line in rules.lines()]))
    if is_released(bft.__version__):
        _record_release(with_benchmarks=arguments.benchmarks)
    else:
        interface.record_additions(PRESENT)
    return code


def _record_release(*, with_benchmarks: bool) -> None:
    PRESENT.mkdir(exist_ok=True)
    for name, record in (("key-value", clusters.record_key_value), ("own-service", clusters.record_own_service)):
        if not (archive := PRESENT / f"{name}.tar.xz").exists():
            record(archive)
    interface.record_missing(PRESENT, with_benchmarks=with_benchmarks)


if __name__ == "__main__":
    sys.exit(main())
