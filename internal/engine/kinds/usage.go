// SPDX-License-Identifier: Apache-2.0

package kinds

// MayForceUsage reports whether a flag can make the server end every stream with a usage chunk:
// vLLM's --enable-force-include-usage, or SGLang's --stream-response-default-include-usage.
func (k Kind) MayForceUsage() bool { return k.Name == "vllm" || k.Name == "sglang" }
