// SPDX-License-Identifier: Apache-2.0
// The requests, where the fault interrupts each, and what its client must get. internal/testutil/gguf.Scripted
// describes the prompts and the responses.
import * as sdks from "./sdks.js";

const passage = (word) => Array.from({ length: 12 }, (_, i) => word + (i + 1)).join(" ");

const text = { prompt: "Write.", want: { text: passage("text") } };
const reasoning = { prompt: "#reason.", reason: true, want: { reasoning: passage("thought"), text: passage("text") } };
const call = { prompt: "#call.", tools: true, want: { calls: [passage("arg")] } };
const textAndCall = { prompt: "#explain.", tools: true, want: { text: passage("intro"), calls: [passage("arg")] } };
const json = { prompt: "#json.", json: true, want: { text: `{"words": " ${passage("json")}"}` } };

// The server's response stops after the first event that contains `cut`, or before or after its headers.
// A scripted engine (testcluster/scripted) stops generating at `holdAt` instead, or else at `cut`.
// `holdOn` names the servers that cannot continue from there, so that only `resume: always` saves the request.
const both = ["llamacpp", "ollama"];
export const shapes = {
  "text, not streamed": { ...text, stream: false, cut: "before-headers", holdAt: "text5" },
  "reasoning, not streamed": { ...reasoning, stream: false, cut: "before-headers", holdAt: "thought5" },
  "tool call, not streamed": { ...call, stream: false, cut: "before-headers", holdAt: "arg5" },
  "JSON, not streamed": { ...json, stream: false, cut: "before-headers", holdAt: "json5" },
  "tool call, no output yet": { ...call, cut: "after-headers", holdAt: "<think>" },
  "in text": { ...text, cut: "text5" },
  "after the last word": { ...text, cut: "text12" },
  "in reasoning": { ...reasoning, cut: "thought5", holdOn: ["ollama"] },
  "in text after reasoning": { ...reasoning, cut: "text5" },
  "in text before a tool call": { ...textAndCall, cut: "intro5" },
  "in a tool call": { ...call, cut: "arg5", holdOn: both },
  "in a tool call after text": { ...textAndCall, cut: "arg5", holdOn: both },
  "in JSON": { ...json, cut: "json5", holdOn: ["ollama"] },
};

// `lacks` names what an API does not have, or its SDK does not show.
const apis = {
  "OpenAI chat": { send: sdks.openaiChat },
  "OpenAI completions": { send: sdks.openaiCompletions, lacks: ["reason", "tools", "json"] },
  "OpenAI Responses": { send: sdks.openaiResponses },
  "OpenAI Responses helper": { send: sdks.openaiResponses, helper: true, only: "ollama" }, // needs output_index, which llama.cpp omits
  "Anthropic Messages": { send: sdks.anthropicMessages, lacks: ["json"] },
  "Ollama chat": { send: sdks.ollamaChat, only: "ollama" },
  "Ollama generate": { send: sdks.ollamaGenerate, only: "ollama", lacks: ["tools"] },
  "Vercel AI": { send: sdks.vercel },
  "Agents chat": { send: sdks.agentsChat, runsTools: true, lacks: ["reason"] },
  "Agents Responses": { send: sdks.agentsResponses, runsTools: true, lacks: ["reason"] },
};

// These fail without a gate too. In a Responses stream, Ollama 0.24 loses the text before a tool call, and its
// reasoning events break the SDK's stream helper.
const brokenOnOllama = (c) => c.api.includes("Responses") && c.stream && (c.prompt === textAndCall.prompt || (c.helper && c.reason));

// Ollama wraps the prompt of a completion in its template, and /api/generate has no field for earlier reasoning.
const noPrefillOnOllama = (c) => c.stream && (c.send === sdks.openaiCompletions || (c.send === sdks.ollamaGenerate && c.reason));

// Requests that only some APIs have.
function* specialCases(server) {
  const want = { reasoning: "", text: "", calls: [] };
  const embedders = { "OpenAI embeddings": sdks.openaiEmbeddings, ...(server === "ollama" && { "Ollama embed": sdks.ollamaEmbed }) };
  for (const [api, send] of Object.entries(embedders)) {
    for (const cut of ["before-headers", "half-body"]) yield { api, send, shape: cut, cut, inputs: ["#reason", "#json"], want };
  }
  for (const api of ["OpenAI chat", "OpenAI Responses"]) {
    yield { api, ...apis[api], ...text, shape: "before the usage", cut: "before-usage", stream: true, want: { ...want, ...text.want } };
  }
}

export function* cases(server) {
  yield* specialCases(server);
  for (const [api, client] of Object.entries(apis)) {
    for (const [shape, request] of Object.entries(shapes)) {
      if ((client.only ?? server) !== server || client.lacks?.some((feature) => request[feature])) continue;
      const want = { reasoning: "", text: "", calls: [], ...request.want };
      if (client.runsTools && request.tools) want.text = `${want.text} ${passage("text")}`.trim();
      const c = { api, shape, stream: true, ...client, ...request, want };
      if ((c.helper && !c.stream) || (server === "ollama" && brokenOnOllama(c))) continue;
      yield { ...c, restartsReasoning: server === "ollama", needsHold: c.holdOn?.includes(server) || (server === "ollama" && noPrefillOnOllama(c)) };
    }
  }
}
