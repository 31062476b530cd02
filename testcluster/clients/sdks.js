// SPDX-License-Identifier: Apache-2.0
// One function per SDK and API, used as the SDK's documentation shows, with retries and tracing off.
//
// Each takes a request {url, headers, prompt, stream, reason, tools, json} and a callback for deltas,
// and returns the final {reasoning, text, calls} as the SDK assembled it. Embeddings take {inputs} and return {vectors}.
// The OpenAI and Anthropic functions also take {options} for the client, and {onArguments} for the deltas of tool calls.
import assert from "node:assert/strict";
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import Anthropic from "@anthropic-ai/sdk";
import * as agents from "@openai/agents";
import * as ai from "ai";
import { Ollama } from "ollama";
import OpenAI from "openai";
import { z } from "zod";

agents.setTracingDisabled(true);
agents.setTraceProcessors([]);
globalThis.AI_SDK_LOG_WARNINGS = false;

const model = process.env.MODEL_NAME ?? "tiny:v1";
const apiKey = "test-key";
const words = z.object({ words: z.string() });
const schema = { type: "object", properties: { words: { type: "string" } }, required: ["words"], additionalProperties: false };
const record = { name: "record", description: "Records words." };
const chatTools = [{ type: "function", function: { ...record, parameters: schema } }];

const messages = (r) => [{ role: "user", content: r.prompt }];
const openai = (r) => new OpenAI({ baseURL: `${r.url}/v1`, apiKey, maxRetries: 0, defaultHeaders: r.headers, ...r.options });
const ofType = (items, type) => items.filter((item) => item.type === type);
const join = (parts, field) => parts.map((part) => part[field] ?? "").join("");

export async function openaiChat(r, delta) {
  const api = openai(r).chat.completions;
  const body = {
    model,
    messages: messages(r),
    tools: r.tools && chatTools,
    response_format: r.json && { type: "json_schema", json_schema: { name: "words", schema } },
  };
  const reasoningOf = (message) => message?.reasoning_content ?? message?.reasoning ?? "";
  let completion;
  let reasoning = ""; // not in OpenAI's API, so the SDK does not accumulate it
  if (r.stream) {
    const stream = api.stream({ ...body, stream_options: { include_usage: true } });
    const ids = new Set();
    for await (const chunk of stream) {
      ids.add(chunk.id);
      const part = chunk.choices[0]?.delta;
      reasoning += reasoningOf(part);
      delta("reasoning", reasoningOf(part));
      delta("text", part?.content);
      if (part?.tool_calls) r.onArguments?.(part.tool_calls[0]?.function?.arguments);
    }
    completion = await stream.finalChatCompletion();
    assert.equal(ids.size, 1, "the completion ID changed");
  } else {
    completion = await api.create(body);
    reasoning = reasoningOf(completion.choices[0].message);
  }
  const { message, finish_reason: finish } = completion.choices[0];
  assert.equal(finish, r.tools ? "tool_calls" : "stop");
  const calls = message.tool_calls?.map((call) => JSON.parse(call.function.arguments));
  return { reasoning, text: message.content, calls, tokens: completion.usage.completion_tokens, inputTokens: completion.usage.prompt_tokens };
}

export async function openaiCompletions(r, delta) {
  const response = await openai(r).completions.create({ model, prompt: r.prompt, max_tokens: 100, stream: r.stream });
  const choices = [];
  for await (const chunk of r.stream ? response : [response]) {
    choices.push(...chunk.choices);
    delta("text", chunk.choices[0]?.text);
  }
  assert.equal(choices.at(-1).finish_reason, "stop");
  return { text: join(choices, "text") };
}

export async function openaiResponses(r, delta) {
  const api = openai(r).responses;
  const body = {
    model,
    input: r.prompt,
    tools: r.tools && [{ type: "function", ...record, parameters: schema }],
    text: r.json && { format: { type: "json_schema", name: "words", schema } },
  };
  let response;
  if (r.stream) {
    const stream = r.helper ? api.stream(body) : await api.create({ ...body, stream: true });
    const ids = new Set();
    let sequence = -1;
    for await (const event of stream) {
      if (event.type === "error" || event.type === "response.failed") throw new Error(JSON.stringify(event));
      if (event.sequence_number !== undefined) assert.equal(event.sequence_number, ++sequence, "a gap in the sequence numbers");
      if (event.response) ids.add((response = event.response).id);
      if (event.type === "response.function_call_arguments.delta") r.onArguments?.(event.delta);
      if (event.type === "response.output_text.delta") delta("text", event.delta);
      if (/^response\.reasoning.*\.delta$/.test(event.type)) delta("reasoning", event.delta);
    }
    if (r.helper) response = await stream.finalResponse();
    assert.equal(ids.size, 1, "the response ID changed");
  } else {
    response = await api.create(body);
    if (response.error) throw new Error(JSON.stringify(response.error));
  }
  assert.equal(response.status, "completed");
  return {
    reasoning: join(ofType(response.output, "reasoning").flatMap((item) => item.content ?? item.summary), "text"),
    text: join(ofType(response.output, "message").flatMap((item) => item.content), "text"),
    calls: ofType(response.output, "function_call").map((call) => JSON.parse(call.arguments)),
    tokens: response.usage.output_tokens,
    inputTokens: response.usage.input_tokens,
  };
}

export async function anthropicMessages(r, delta) {
  const api = new Anthropic({ baseURL: r.url, apiKey, authToken: null, maxRetries: 0, defaultHeaders: r.headers, ...r.options }).messages;
  const body = {
    model,
    max_tokens: 2048,
    messages: messages(r),
    thinking: r.reason && { type: "enabled", budget_tokens: 1024 },
    tools: r.tools && [{ ...record, input_schema: schema }],
    output_config: r.json && { format: { type: "json_schema", schema } },
  };
  const message = await (r.stream
    ? api
        .stream(body)
        .on("text", (text) => delta("text", text))
        .on("thinking", (text) => delta("reasoning", text))
        .on("inputJson", (json) => r.onArguments?.(json))
        .finalMessage()
    : api.create(body));
  assert.equal(message.stop_reason, r.tools ? "tool_use" : "end_turn");
  return {
    reasoning: join(message.content, "thinking"),
    text: join(message.content, "text"),
    calls: ofType(message.content, "tool_use").map((call) => call.input),
    tokens: message.usage.output_tokens,
    inputTokens: message.usage.input_tokens + (message.usage.cache_read_input_tokens ?? 0),
  };
}

async function ollama(method, body, r, delta) {
  const client = new Ollama({ host: r.url, headers: r.headers });
  const response = await client[method]({ ...body, model, stream: r.stream, think: r.reason, format: r.json && schema });
  const parts = [];
  let last;
  for await (last of r.stream ? response : [response]) {
    const part = last.message ?? { thinking: last.thinking, content: last.response };
    parts.push(part);
    delta("reasoning", part.thinking);
    delta("text", part.content);
  }
  assert.equal(last.done_reason, "stop");
  const calls = parts.flatMap((part) => part.tool_calls ?? []).map((call) => call.function.arguments);
  return { reasoning: join(parts, "thinking"), text: join(parts, "content"), calls, tokens: last.eval_count, inputTokens: last.prompt_eval_count };
}

export const ollamaChat = (r, delta) => ollama("chat", { messages: messages(r), tools: r.tools && chatTools }, r, delta);
export const ollamaGenerate = (r, delta) => ollama("generate", { prompt: r.prompt }, r, delta);

export async function openaiEmbeddings(r) {
  const response = await openai(r).embeddings.create({ model, input: r.inputs });
  return { vectors: response.data.map((item) => item.embedding) };
}

export async function ollamaEmbed(r) {
  const response = await new Ollama({ host: r.url, headers: r.headers }).embed({ model, input: r.inputs });
  return { vectors: response.embeddings };
}

export async function vercel(r, delta) {
  const provider = createOpenAICompatible({ name: "gate", baseURL: `${r.url}/v1`, apiKey, headers: r.headers, supportsStructuredOutputs: true });
  const options = {
    model: provider(model),
    prompt: r.prompt,
    maxRetries: 0,
    telemetry: { isEnabled: false },
    tools: r.tools && { record: ai.tool({ description: record.description, inputSchema: words }) },
    output: r.json && ai.Output.object({ schema: words }),
  };
  const result = r.stream ? ai.streamText({ ...options, onError() {} }) : await ai.generateText(options);
  for await (const part of result.fullStream ?? []) {
    if (part.type === "error") throw new Error(part.error.message);
    if (part.type === "text-delta") delta("text", part.text);
    if (part.type === "reasoning-delta") delta("reasoning", part.text);
  }
  assert.equal(await result.finishReason, r.tools ? "tool-calls" : "stop");
  return { reasoning: await result.reasoningText, text: await result.text, calls: (await result.toolCalls).map((call) => call.input) };
}

// An agent runs the tool itself and sends its result, so the calls are those that were executed.
async function agent(Model, r, delta) {
  const calls = [];
  const execute = (input) => {
    calls.push(input);
    return "#result";
  };
  const assistant = new agents.Agent({
    name: "assistant",
    model: new Model(openai(r), model),
    tools: r.tools && [agents.tool({ ...record, parameters: words, execute })],
    outputType: r.json && words,
  });
  const result = await new agents.Runner({ tracingDisabled: true }).run(assistant, r.prompt, { stream: r.stream });
  for await (const event of r.stream ? result : []) {
    if (event.data?.type === "output_text_delta") delta("text", event.data.delta);
  }
  await result.completed;
  // The runner asks again after a response without output, which would hide a lost one.
  assert.equal(result.rawResponses.length, r.tools ? 2 : 1, "the number of model responses");
  return { text: agents.extractAllTextOutput(result.newItems), calls };
}

export const agentsChat = (r, delta) => agent(agents.OpenAIChatCompletionsModel, r, delta);
export const agentsResponses = (r, delta) => agent(agents.OpenAIResponsesModel, r, delta);
