// SPDX-License-Identifier: Apache-2.0

// Command gosdk streams one response with OpenAI's or Anthropic's Go SDK, for
// TestClientsKeepAlives.
//
//	gosdk chat|responses|messages URL
//
// It prints the text and the arguments of the tool call, as the SDK assembled them. go.mod has the
// current SDKs, and old.mod has those of a year earlier.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/anthropics/anthropic-sdk-go"
	anthropicoption "github.com/anthropics/anthropic-sdk-go/option"
	"github.com/openai/openai-go/v3"
	"github.com/openai/openai-go/v3/option"
	"github.com/openai/openai-go/v3/responses"
)

// internal/testutil/gguf.Scripted describes the prompt and the tool.
const model, prompt, tool, apiKey = "tiny:v1", "#explain.", "record", "test-key"

var (
	properties = map[string]any{"words": map[string]any{"type": "string"}}
	schema     = map[string]any{"type": "object", "properties": properties, "required": []string{"words"}}
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(args []string) error {
	apis := map[string]func(context.Context, string) (string, error){
		"chat":      chat,
		"responses": respond,
		"messages":  message,
	}
	if len(args) != 2 || apis[args[0]] == nil {
		return errors.New("usage: gosdk chat|responses|messages URL")
	}
	output, err := apis[args[0]](context.Background(), args[1])
	if err == nil {
		_, err = fmt.Fprintln(os.Stdout, output)
	}
	return err
}

func openAI(url string) *openai.Client {
	return new(openai.NewClient(option.WithBaseURL(url+"/v1"), option.WithAPIKey(apiKey), option.WithMaxRetries(0)))
}

// chat uses the accumulator's notifications, which must not fire at a keep-alive.
func chat(ctx context.Context, url string) (output string, _ error) {
	stream := openAI(url).Chat.Completions.NewStreaming(ctx, openai.ChatCompletionNewParams{
		Model:    model,
		Messages: []openai.ChatCompletionMessageParamUnion{openai.UserMessage(prompt)},
		Tools: []openai.ChatCompletionToolUnionParam{
			openai.ChatCompletionFunctionTool(openai.FunctionDefinitionParam{Name: tool, Parameters: schema}),
		},
	})
	var whole openai.ChatCompletionAccumulator
	for stream.Next() {
		if !whole.AddChunk(stream.Current()) {
			return "", errors.New("the accumulator refused " + stream.Current().RawJSON())
		}
		if text, ok := whole.JustFinishedContent(); ok {
			output += text
		}
		if call, ok := whole.JustFinishedToolCall(); ok {
			output += call.Arguments
		}
	}
	return output, stream.Err()
}

func respond(ctx context.Context, url string) (output string, _ error) {
	stream := openAI(url).Responses.NewStreaming(ctx, responses.ResponseNewParams{
		Model: model, Input: responses.ResponseNewParamsInputUnion{OfString: openai.String(prompt)},
		Tools: []responses.ToolUnionParam{responses.ToolParamOfFunction(tool, schema, false)},
	})
	for stream.Next() {
		if event := stream.Current(); event.Type == "response.output_text.delta" ||
			event.Type == "response.function_call_arguments.delta" {
			output += event.Delta
		}
	}
	return output, stream.Err()
}

func message(ctx context.Context, url string) (output string, _ error) {
	client := anthropic.NewClient(
		anthropicoption.WithBaseURL(url),
		anthropicoption.WithAPIKey(apiKey),
		anthropicoption.WithMaxRetries(0),
	)
	stream := client.Messages.NewStreaming(ctx, anthropic.MessageNewParams{
		Model:     model,
		MaxTokens: 200,
		Messages:  []anthropic.MessageParam{anthropic.NewUserMessage(anthropic.NewTextBlock(prompt))},
		Tools: []anthropic.ToolUnionParam{
			anthropic.ToolUnionParamOfTool(
				anthropic.ToolInputSchemaParam{Properties: properties, Required: []string{"words"}},
				tool,
			),
		},
	})
	var whole anthropic.Message
	for stream.Next() {
		if err := whole.Accumulate(stream.Current()); err != nil {
			return "", err
		}
	}
	for _, block := range whole.Content {
		output += block.Text + string(block.Input)
	}
	return output, stream.Err()
}
