// SPDX-License-Identifier: Apache-2.0
// node run.js SERVER MODE=URL...: sends every case to every URL at once, and prints its progress as JSON lines for
// TestClients in testcluster/process. SERVER is llamacpp or ollama. To check the cases without a gate, give the
// URL of a server.
import assert from "node:assert/strict";
import { cases } from "./cases.js";

const normalize = (text) => (text ?? "").trim().toLowerCase();

function check(c, result, streamed) {
  const got = { reasoning: normalize(result.reasoning), text: normalize(result.text), calls: (result.calls ?? []).map((call) => normalize(call.words)) };
  // A server may trim the space at the start of an agent's second turn.
  if (c.runsTools) got.text = got.text.replace("intro12text1", "intro12 text1");
  assert.equal(JSON.stringify(got), JSON.stringify(c.want), `got ${JSON.stringify(got)}`);
  for (const field of c.stream ? ["reasoning", "text"] : []) {
    // Letter case is random, so this also catches a final event that comes from another generation.
    assert.equal(streamed[field].trim(), (result[field] ?? "").trim(), `streamed "${streamed[field]}", but the result has "${result[field]}"`);
  }
  if ("tokens" in result) {
    const words = JSON.stringify(c.want).match(/\d+/g).length;
    const markup = 5; // at most four tokens around a tool call, and the end token
    assert(result.tokens >= words && result.tokens <= words + markup, `usage reports ${result.tokens} tokens for ${words} words`);
    assert(result.inputTokens > c.prompt.length, `usage reports ${result.inputTokens} input tokens`);
  }
}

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
    // A TypeError or SyntaxError without a cause is a crash on a malformed response, not a reported failure.
    const malformed = (error instanceof TypeError || error instanceof SyntaxError) && !error.cause;
    report(error instanceof assert.AssertionError || malformed ? "wrong" : "error", String(error.message).replace(/\s+/g, " ").slice(0, 400));
  }
}

const [server, ...targets] = process.argv.slice(2);
await Promise.all(targets.flatMap((target) => [...cases(server)].map((c) => run(c, ...target.split("=")))));
