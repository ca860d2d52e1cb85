#!/usr/bin/env bash
# schemathesis calls a valid OpenAPI 3.1 document invalid if a response has a tuple, and quotes a definition that the document does not have.
#
# A tuple is written with `prefixItems`.  schemathesis rewrites that to the older form `items: [...]`, and then checks its own rewriting against
# JSON Schema 2020-12, which forbids that form.  A tuple that a property or a list of the response reaches through a $ref passes.
# Way out: run with --exclude-checks response_schema_conformance.
#
# Seen on 2026-12-28 with Python 3.11, schemathesis 4.32.5 and openapi-spec-validator 0.9.0:
#     inline: valid, "Invalid Schema Object in response definition"        behind a $ref: valid, passes
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check schemathesis==4.32.5 openapi-spec-validator==0.9.0

.venv/bin/python - << 'PYTHON'
import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from openapi_spec_validator import validate

PAIR = {"type": "array", "prefixItems": [{"type": "string"}, {"type": "integer"}]}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(b'[["a",1]]')

    def log_message(self, *_):
        pass


def run(pair):
    schema = {"type": "array", "items": pair}
    response = {"description": "A pair.", "content": {"application/json": {"schema": schema}}}
    document = {
        "openapi": "3.1.0",
        "info": {"title": "Pairs", "version": "1"},
        "paths": {"/pair": {"get": {"responses": {"200": response}}}},
        "components": {"schemas": {"Pair": PAIR}},
    }
    validate(document)
    Path("openapi.json").write_text(json.dumps(document))
    options = ["--url", f"http://127.0.0.1:{server.server_port}", "--checks", "response_schema_conformance"]
    return subprocess.run([".venv/bin/st", "run", "openapi.json", *options], capture_output=True, text=True)


server = HTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
inline, referred = run(PAIR), run({"$ref": "#/components/schemas/Pair"})
is_refused = "Invalid Schema Object in response definition" in inline.stdout
print(f"inline: called invalid {is_refused}        behind a $ref: exit code {referred.returncode}")
assert is_refused and referred.returncode == 0
PYTHON
