// SPDX-License-Identifier: Apache-2.0
// node survival.js SETUP=URL...: sends the same requests to every URL at a fixed rate until SIGTERM, and prints a JSON
// line for each, for bench/survival.
import { setTimeout as sleep } from "node:timers/promises";
import { cases } from "./cases.js";
import { check } from "./check.js";

const intervalMs = 170; // not a multiple of the server's time per word, so that faults hit different points
const timeoutMs = 45_000;
const sdkDefaultRetries = 2;
const apis = ["OpenAI chat", "Anthropic Messages"];
const shapes = ["in text", "in reasoning", "in a tool call", "tool call, not streamed"];
const mix = [...cases("llamacpp")].filter((c) => apis.includes(c.api) && shapes.includes(c.shape));
// LiteLLM reports its own estimates, and the tokenizer of the scripted vLLM spells out markup.
const checksUsage = (setup) => setup !== "litellm" && process.env.SERVER !== "vllm";

async function send(c, number, setup, url) {
  const started = new Date();
  let last = performance.now();
  let pause = 0;
  const attempts = []; // the status or error of each
  const output = () => {
    if (c.stream) pause = Math.max(pause, performance.now() - last);
    last = performance.now();
  };
  const countedFetch = (...args) => {
    const response = fetch(...args);
    response.then((r) => attempts.push(r.status), (error) => attempts.push(String(error.cause ?? error)));
    return response;
  };
  const request = {
    ...c,
    url,
    prompt: `${number}. ${c.prompt}`, // a conversation of its own
    headers: { "X-Test-Case": String(number) },
    options: { apiKey: process.env[`API_KEY_${setup}`] ?? "test-key", maxRetries: sdkDefaultRetries, fetch: countedFetch },
    onArguments: output,
  };
  const streamed = { reasoning: "", text: "" };
  let outcome;
  try {
    const response = c.send(request, (field, text) => {
      streamed[field] += text ?? "";
      if (text) output();
    });
    const timeout = sleep(timeoutMs).then(() => Promise.reject(new Error("timed out")));
    const result = await Promise.race([response, timeout]);
    if (!checksUsage(setup)) delete result.tokens;
    check(c, result, streamed);
    outcome = { retried: Number(attempts.length > 1) };
  } catch (error) {
    outcome = { failed: 1, first_error: `${c.api}, ${c.shape}: ${error.message}`.replace(/\s+/g, " ").slice(0, 400) };
  }
  output();
  const pauses = { longest_pause_ms: Math.round(pause), longest_text_pause_ms: c.tools ? 0 : Math.round(pause) };
  return { setup, started, api: c.api, shape: c.shape, attempts, ...pauses, ...outcome };
}

const targets = process.argv.slice(2).map((target) => target.split("="));
const sendToAll = (number) => targets.map((target) => send(mix[number % mix.length], number, ...target));

// The first requests load the SDKs' code, so they count only if they fail.
const warmup = await Promise.all(mix.flatMap((_, number) => sendToAll(number)));
const broken = warmup.find((report) => report.failed);
if (broken) throw new Error(JSON.stringify(broken));

const requests = [];
let next = mix.length;
const timer = setInterval(() => requests.push(...sendToAll(next++)), intervalMs);
process.removeAllListeners("SIGTERM"); // that of the Agents SDK exits at once
process.once("SIGTERM", async () => {
  clearInterval(timer);
  const lines = (await Promise.all(requests)).map((report) => `${JSON.stringify(report)}\n`);
  process.stdout.write(lines.join(""), () => process.exit());
});
console.log("sending");
