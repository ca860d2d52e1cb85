"""Print the share of branches that the tests took, from the JSON report of coverage.py that the argument names."""

import json
import sys
from pathlib import Path
from typing import Any


def share(report: dict[str, Any], folder: str) -> float:
    summaries = [file["summary"] for name, file in report["files"].items() if name.startswith(folder)]
    covered: int = sum(summary["covered_branches"] for summary in summaries)
    branches: int = sum(summary["num_branches"] for summary in summaries)
    return covered / branches


def main() -> None:
    report = json.loads(Path(sys.argv[1]).read_text())
    overall = share(report, "")
    core = share(report, "bft/consensus/")
    sys.stdout.write(f"{overall:.1%} of the branches of `bft` and `crypto`, {core:.1%} of `bft/consensus`\n")


if __name__ == "__main__":
    main()
