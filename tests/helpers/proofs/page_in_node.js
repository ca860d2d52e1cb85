// Runs the scripts of verify.html that need no document.  Reads lists of files in base64; writes a verdict for each.
"use strict";
const fs = require("node:fs");
const vm = require("node:vm");

const page = fs.readFileSync(process.argv[2], "utf8");
const script = (id) => page.split(`<script id="${id}">`)[1].split("</script>")[0];
const { judge, explain, PROTOCOL_DEFAULTS } = vm.runInThisContext(
  `${script("verifier")}${script("words")}; ({ judge, explain, PROTOCOL_DEFAULTS })`,
);

const bytes = (base64) => (base64 === null ? undefined : new Uint8Array(Buffer.from(base64, "base64")));
const plain = (phrase) => phrase.map((part) => part.code ?? part).join("");

async function verdictOn([proof, cluster, epochs]) {
  const verdict = await judge({ proof: bytes(proof), cluster: bytes(cluster), epochs: bytes(epochs) });
  const { headline, summary, rows, warnings, notes } = explain(verdict);
  const text = [
    headline,
    plain(summary),
    ...rows.map(([label, phrase]) => `${label}: ${plain(phrase)}`),
    ...warnings,
    ...notes,
  ].join("\n");
  if (verdict.refused) return { text, facts: null };
  const { epoch, signers, retired, name, time, offset } = verdict;
  const members = signers.map((signer) => epoch.replicas[signer].member);
  return {
    text,
    facts: {
      fingerprint: epoch.fingerprint,
      epoch: String(epoch.number),
      signers,
      members,
      retired,
      name: name ?? null,
      time_ns: String(time ?? ""),
      offset: String(offset ?? ""),
    },
  };
}

async function main() {
  const verdicts = [];
  for (const files of JSON.parse(fs.readFileSync(0, "utf8"))) verdicts.push(await verdictOn(files));
  console.log(
    JSON.stringify({ verdicts, defaults: PROTOCOL_DEFAULTS }, (_, value) =>
      typeof value === "bigint" ? Number(value) : value,
    ),
  );
}

main();
