// Sends each sample of the showroom back through a generated client. The argument is the gateway's URL.

import { Configuration, DefaultApi, FailureFromJSON, ResponseError, SampleInput } from "./src/generated";

declare const process: { argv: string[] };

async function main() {
  const api = new DefaultApi(new Configuration({ basePath: process.argv[2] }));

  for (const index of [0, 1]) {
    const sample = await api.read({ readArguments: { index } });
    console.log("changed", await api.compare({ compareArguments: { index, sample: sample as SampleInput } }));
  }

  console.log("balance", await api.balance());

  try {
    await api.read({ readArguments: { index: 2 } });
  } catch (error) {
    const code: string = FailureFromJSON(await (error as ResponseError).response.json()).code;
    console.log("refused", code);
  }
}

main();
