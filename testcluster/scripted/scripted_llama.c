// SPDX-License-Identifier: Apache-2.0

// A library for LD_PRELOAD that makes a llama-server with one slot follow "#say HEX#", as script.py
// describes. The templates, parsers, grammars and the sampler are llama.cpp's own.

#define _GNU_SOURCE
#include <ctype.h>
#include <dlfcn.h>
#include <llama.h>
#include <stdio.h>
#include <string.h>

constexpr int capacity = 1 << 15;

// The tokens that the model has read.
static llama_token tokens[capacity];
static int length;

int32_t llama_decode(struct llama_context *context, struct llama_batch batch) {
  for (int i = 0; i < batch.n_tokens && batch.pos; i++) {
    length = batch.pos[i] + 1;
    tokens[length - 1] = batch.token[i];
  }
  typeof(llama_decode) *original = dlsym(RTLD_NEXT, "llama_decode");
  return original(context, batch);
}

// With Kimi and Mistral, llama.cpp puts empty reasoning before any text that it continues.
static const char *const empty_reasoning[] = {"<think></think>", "[THINK][/THINK]"};

// Returns the length of the empty reasoning with which written begins, unless script does too.
static size_t added_reasoning(const char *script, const char *written) {
  for (size_t i = 0; i < sizeof empty_reasoning / sizeof *empty_reasoning; i++) {
    size_t size = strlen(empty_reasoning[i]);
    if (strncmp(written, empty_reasoning[i], size) == 0 && strncmp(script, written, size) != 0) {
      return size;
    }
  }
  return 0;
}

// Returns what follows written in script, ignoring white space and added reasoning.
static const char *rest_of(const char *script, const char *written) {
  for (; *written; written++) {
    size_t added = added_reasoning(script, written);
    if (added > 0) {
      written += added - 1;
      continue;
    }
    if (isspace((unsigned char)*written)) {
      script += isspace((unsigned char)*script) ? 1 : 0;
      continue;
    }
    script += strspn(script, " \n");
    if (*script++ != *written) {
      return "";
    }
  }
  return script;
}

// Returns the text to generate after a prompt.
static const char *plan(const char *prompt) {
  static char script[capacity];
  const char *hex = strstr(prompt, "#say ");
  if (!hex) {
    return "";
  }
  int size = 0;
  for (hex += strlen("#say "); isxdigit((unsigned char)*hex); hex += 2) {
    sscanf(hex, "%2hhx", (unsigned char *)&script[size++]);
  }
  script[size] = '\0';
  return rest_of(script, hex + 1);
}

float *llama_get_logits_ith(struct llama_context *context, int32_t index) {
  static char prompt[8 * capacity];
  static llama_token planned[capacity];
  const struct llama_vocab *vocabulary = llama_model_get_vocab(llama_get_model(context));
  int size = llama_detokenize(vocabulary, tokens, length, prompt, sizeof prompt - 1, false, true);
  prompt[size < 0 ? 0 : size] = '\0';

  const char *rest = plan(prompt);
  int count = llama_tokenize(vocabulary, rest, strlen(rest), planned, capacity, false, true);
  typeof(llama_get_logits_ith) *original = dlsym(RTLD_NEXT, "llama_get_logits_ith");
  float *logits = original(context, index);
  logits[count > 0 ? planned[0] : llama_vocab_eos(vocabulary)] = 100;
  return logits;
}
