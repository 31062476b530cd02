// SPDX-License-Identifier: Apache-2.0
// node run.js SERVER MODE=URL...: sends every case to every URL at once, and prints its progress as JSON lines for
// TestClients in testcluster/process. SERVER is llamacpp or ollama. To check the cases without a gate, give the
// URL of a server.
import assert from "node:assert/strict";
import { cases } from "./cases.js";
import { check, classify, normalize } from "./check.js";

function checkVectors(c, result, undisturbed) {
  const rounded = ({ vectors }) => vectors.map((vector) => Array.from(vector, (value) => Math.round(value * 100)).join());
  assert.equal(new Set(rounded(result)).size, c.inputs.length, "each input needs its own vector");
  assert.deepEqual(rounded(result), rounded(undisturbed));
}

async function run(c, mode, url) {
  const id = `${mode}/${c.api}/${c.shape}`;
  const report = (state, detail) => console.log(JSON.stringify({ id, mode, api: c.api, needsHold: c.needsHold, state, detail }));
  // The default mode never delays content, so the fault waits until the client has the text up to the cut.
  let waiting = mode === "default" && (c.want.reasoning + c.want.text).includes(c.cut);
  report(waiting ? "waiting" : "ready");
  const streamed = { reasoning: "", text: "" };
  try {
    const result = await c.send({ ...c, url, headers: { "X-Test-Case": id, "X-Test-Cut": c.cut } }, (field, text) => {
      streamed[field] += text ?? "";
      if (waiting && normalize(streamed[field]).includes(c.cut)) {
        waiting = false;
        report("ready");
      }
    });
    check(c, result, streamed);
    if (c.inputs) checkVectors(c, result, await c.send({ ...c, url }));
    report("whole");
  } catch (error) {
    report(...classify(error));
  }
}

const [server, ...targets] = process.argv.slice(2);
await Promise.all(targets.flatMap((target) => [...cases(server)].map((c) => run(c, ...target.split("=")))));
