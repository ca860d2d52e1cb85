"""Sends each sample of the showroom back through a generated client.  The argument is the gateway's URL."""

import sys

import openapi_client as client  # type: ignore[import-not-found]

connection = client.ApiClient(client.Configuration(host=sys.argv[1]))
api = client.DefaultApi(connection)

for index in (0, 1):
    sample = api.read(client.ReadArguments(index=index))
    returned = client.SampleInput.from_dict(connection.sanitize_for_serialization(sample))
    changed = api.compare(client.CompareArguments(index=index, sample=returned))
    sys.stdout.write(f"changed {changed}\n")

sys.stdout.write(f"balance {api.balance()}\n")

try:
    api.read(client.ReadArguments(index=2))
except client.ApiException as error:
    sys.stdout.write(f"refused {error.data.code}\n")
