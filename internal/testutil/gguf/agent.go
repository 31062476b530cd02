// SPDX-License-Identifier: Apache-2.0

package gguf

import "fmt"

// agentTemplate is scriptedTemplate for a coding agent. It starts with the keyword that selects the
// response, and shortens tools and messages so that the agent's prompt costs little.
const agentTemplate = `{%- set ns = namespace(keyword='text', text='') %}
{%- for tool in tools or [] %}{% if tool.function.name in ['Bash', 'bash', 'exec_command', 'run_shell_command'] %}
{%- set ns.keyword = tool.function.name %}{% endif %}{% endfor %}
{%- for message in messages %}{% if message.role == 'tool' %}{% set ns.keyword = 'text' %}{% endif %}{% endfor %}
{{- '@@' + ns.keyword }}
{%- if tools %}{{ '<|im_start|>system\n<tools>' }}
{%- for tool in tools %}{{ '\n{"name": "' + tool.function.name + '"}' }}{% endfor %}{{ '\n</tools><|im_end|>\n' }}{% endif %}
{%- for message in messages %}{% set ns.text = '' %}
{%- if message.content is string %}{% set ns.text = message.content %}
{%- elif message.content %}{% for part in message.content %}{% set ns.text = ns.text + (part.text or '') %}{% endfor %}{% endif %}
{{- '<|im_start|>' + message.role + '\n' }}
{%- if message.reasoning_content %}{{ '<think>' + message.reasoning_content + '</think>' }}{% endif %}
{%- if message.role != 'assistant' and ns.text | length > 200 %}{{ ns.text[:100] + ns.text[-100:] }}{% else %}{{ ns.text }}{% endif %}
{%- for call in message.tool_calls or [] %}
{{- '<tool_call>\n{"name": "' + call.function.name + '", "arguments": ' + (call.function.arguments | tojson) + '}\n</tool_call>' }}
{%- endfor %}{{ '<|im_end|>\n' }}{% endfor %}
{%- if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}`

// Agent returns a model like Scripted, for coding agents. If the request has an agent's shell tool
// and no tool result, it writes <think>thought</think>, intro and a call of `echo arg >>out.txt`.
// Otherwise it writes text.
func Agent() []byte {
	s, end := newScript()
	command := s.passage("arg", s.literal(" >>out.txt\"}}\n", s.literal("</tool_call>", end)))
	call := s.addState(kindLiteral, "<tool_call>")
	think := s.literal("<think>", s.passage("thought", s.literal("</think>", s.passage("intro", call))))
	s.keyword("@@text", s.passage("text", end))
	// A tool's keyword votes both for reasoning and for the tool's name. The last token breaks the
	// tie.
	s.edges = append(s.edges, edge{promptState, think, defaultLogit})
	for _, tool := range [][2]string{
		{"Bash", "command"},
		{"bash", "command"},
		{"exec_command", "cmd"},
		{"run_shell_command", "command"},
	} {
		name := s.literal(fmt.Sprintf("\n{\"name\": %q, \"arguments\": {%q: \"echo", tool[0], tool[1]), command)
		keyword := s.keyword("@@"+tool[0], think)
		s.edges = append(s.edges, edge{keyword, name, keywordLogit}, edge{call, name, defaultLogit})
	}
	return s.encode(agentTemplate)
}
