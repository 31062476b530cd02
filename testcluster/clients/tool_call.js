// SPDX-License-Identifier: Apache-2.0
// Streams one tool call with an OpenAI client that only the environment configures, and prints it for TestProduction_Page.
import OpenAI from "openai";

const parameters = { type: "object", properties: { words: { type: "string" } }, required: ["words"] };
const stream = new OpenAI({ maxRetries: 0 }).chat.completions.stream({
  model: "model.gguf",
  messages: [{ role: "user", content: "#explain." }],
  tools: [{ type: "function", function: { name: "record", parameters } }],
});
const message = await stream.finalMessage();
console.log(message.content, ...message.tool_calls.map((call) => JSON.parse(call.function.arguments).words));
