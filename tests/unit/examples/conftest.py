"""Makes the worked examples importable as a user would: by adding their directory to the path."""

import sys

from tests.helpers.repository import ROOT

EXAMPLES = ROOT / "docs" / "examples"
if str(EXAMPLES) not in sys.path:
    sys.path.insert(0, str(EXAMPLES))
