"""`python -m tests.campaigns.attacks.endless_trial DIR`: a correct replica that never gets a par.

It complains only about a request that is overdue.  With a par, it would also depose a correct primary whenever the
machine gets busier, and a test could not tell that from the effect of an attack.
"""

import math
import sys
from pathlib import Path
from unittest.mock import patch

from bft.consensus.liveness import terms
from bft.replica.run import run

if __name__ == "__main__":
    with patch.object(terms, "_TRIAL", math.inf):
        sys.exit(run(Path(sys.argv[1])))
