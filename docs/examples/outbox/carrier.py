"""`python carrier.py PORT` stands in for an outside system.  A real one stores its idempotency keys durably."""

import sys
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer

PARCELS: dict[str, str] = {}  # by idempotency key


class Carrier(BaseHTTPRequestHandler):
    """Creates a parcel for a new key, and repeats its earlier answer for a known one."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        parcel = PARCELS.setdefault(self.headers["Idempotency-Key"], f"parcel-{len(PARCELS) + 1}")
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Length", str(len(parcel)))
        self.end_headers()
        self.wfile.write(parcel.encode())


if __name__ == "__main__":
    with HTTPServer(("127.0.0.1", int(sys.argv[1])), Carrier) as server:
        print("serving", flush=True)
        server.serve_forever()
