// SPDX-License-Identifier: Apache-2.0
// node matrix.js URL: the client of TestVLLM and TestSGLang in testcluster/process, with the key in $GATE_API_KEY. It prints
// its cases as a JSON line. For each input line {tag, name} it then sends that case, and prints {tag, state, detail}: "live"
// when the output that the fault will interrupt begins to arrive, and at the end "exact", "usage", "error" or "wrong".
import { createInterface } from "node:readline";
import { shapes } from "./cases.js";
import { check, classify, normalize } from "./check.js";
import * as sdks from "./sdks.js";

const apis = {
  chat: { send: sdks.openaiChat },
  completions: { send: sdks.openaiCompletions, lacks: ["reason", "tools", "json"] },
  responses: { send: sdks.openaiResponses, helper: true },
  messages: { send: sdks.anthropicMessages },
};
const outputs = { thought: "reasoning", text: "text", intro: "text", arg: "tool call", json: "JSON" };
const markupTokens = 40; // the scripted tokenizer spells JSON and white space in bytes

const cases = new Map();
for (const [api, client] of Object.entries(apis)) {
  for (const [shape, request] of Object.entries(shapes)) {
    if (client.lacks?.some((feature) => request[feature])) continue;
    const want = { reasoning: "", text: "", calls: [], ...request.want };
    cases.set(`${api}: ${shape}`, { stream: true, ...client, ...request, want, passage: request.cut.replace(/\d+$/, ""), markupTokens });
  }
}

async function send({ tag, name }) {
  const c = cases.get(name);
  const report = (state, detail) => console.log(JSON.stringify({ tag, state, detail }));
  const streamed = { reasoning: "", text: "", arguments: "" };
  let live = false;
  const delta = (field, text) => {
    streamed[field] += text ?? "";
    if (!live && normalize(streamed[field]).includes(`${c.passage}2`)) {
      live = true;
      report("live");
    }
  };
  const request = {
    ...c,
    url: process.argv[2],
    prompt: `hold ${tag} at ${c.holdAt ?? c.cut} ${c.prompt}`,
    headers: { "X-Test-Case": name },
    options: { apiKey: process.env.GATE_API_KEY },
    onArguments: (text) => delta("arguments", text),
  };
  try {
    check(c, await c.send(request, delta), streamed);
    report("exact");
  } catch (error) {
    const [state, detail] = classify(error);
    // What arrived before an error must be right too.
    const wrong = ["reasoning", "text"].find((field) => !c.want[field].startsWith(normalize(streamed[field])));
    if (wrong) report("wrong", `streamed the ${wrong} ${JSON.stringify(streamed[wrong])}; ${detail}`);
    else report(detail.startsWith("usage reports") ? "usage" : state, detail); // the last check
  }
}

console.log(JSON.stringify([...cases].map(([name, c]) => ({ name, output: outputs[c.passage] }))));
for await (const line of createInterface({ input: process.stdin })) send(JSON.parse(line));
process.exit();
