// SPDX-License-Identifier: Apache-2.0
// Compares a response with what its case expects.
import assert from "node:assert/strict";

export const normalize = (text) => (text ?? "").trim().toLowerCase();

export function check(c, result, streamed) {
  const got = { reasoning: normalize(result.reasoning), text: normalize(result.text), calls: (result.calls ?? []).map((call) => normalize(call.words)) };
  // A server may trim the space at the start of an agent's second turn.
  if (c.runsTools) got.text = got.text.replace("intro12text1", "intro12 text1");
  // Reasoning that the server cannot continue starts over, after what the client already has.
  const repeated = c.restartsReasoning && /^(.*)\n\n(.*)$/s.exec(got.reasoning);
  const repeatedWords = repeated && c.want.reasoning.startsWith(repeated[1].trim()) ? repeated[1].match(/\d+/g).length : 0;
  if (repeatedWords) got.reasoning = repeated[2].trim();
  assert.equal(JSON.stringify(got), JSON.stringify(c.want), `got ${JSON.stringify(got)}`);
  for (const field of c.stream ? ["reasoning", "text"] : []) {
    // Letter case is random, so this also catches a final event that comes from another generation.
    assert.equal(streamed[field].trim(), (result[field] ?? "").trim(), `streamed "${streamed[field]}", but the result has "${result[field]}"`);
  }
  if ("tokens" in result) {
    const words = JSON.stringify(c.want).match(/\d+/g).length;
    const markup = c.markupTokens ?? 5; // at most four tokens around a tool call, and the end token
    assert(result.tokens >= words && result.tokens <= words + repeatedWords + markup, `usage reports ${result.tokens} tokens for ${words} words`);
    assert(result.inputTokens > c.prompt.length, `usage reports ${result.inputTokens} input tokens`);
  }
}

// Returns the state and detail for a request that threw: "error" if its client was told of a failure, or else "wrong".
export function classify(error) {
  // A TypeError or SyntaxError without a cause is a crash on a malformed response, not a reported failure.
  const malformed = (error instanceof TypeError || error instanceof SyntaxError) && !error.cause;
  return [error instanceof assert.AssertionError || malformed ? "wrong" : "error", String(error.message).replace(/\s+/g, " ").slice(0, 400)];
}
