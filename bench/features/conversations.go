// SPDX-License-Identifier: Apache-2.0

package features

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"

	"github.com/hastate/hastate/client"
)

// itemBytes is the size of an item of a conversation. jobs.py has it too.
const itemBytes = 2000

func (r *run) conversations() {
	const fill = "Write a conversation"
	chat := func() *client.Conversation { return r.data().Conversation("go", client.ConversationOptions{}) }
	r.once(fill, viaGo, inProcess(func() error { return r.fill(chat()) }))
	r.once(fill, viaPython, r.python("fill_conversation"))

	r.repeat("Read it", viaGo, inProcess(func() error {
		items, err := chat().Items(r.ctx)
		return cmp.Or(err, expectCount(len(items), r.size.Items))
	}))
	r.once("Read it", viaPython, r.python("read_conversation"))

	r.repeat("Read its last ten", viaGo, inProcess(func() error {
		items, err := chat().Last(r.ctx, 10)
		return cmp.Or(err, expectCount(len(items), 10))
	}))
	r.once("Read its last ten", viaPython, r.python("read_last"))

	r.repeat("Append and pop", viaGo, inProcess(func() error {
		if _, err := chat().Append(r.ctx, randomText(itemBytes)); err != nil {
			return err
		}
		item, _, err := chat().Pop(r.ctx)
		return cmp.Or(err, expectCount(len(item), itemBytes))
	}))
	r.once("Append and pop", viaPython, r.python("append_and_pop"))

	r.once("Replace it", viaGo, inProcess(func() error {
		return chat().ReplaceTail(r.ctx, func([][]byte) (int, [][]byte) { return 0, [][]byte{[]byte("summary")} })
	}))
	r.once("Replace it", viaPython, r.python("replace_conversation"))

	r.turns(viaGo, notesGroup, "/go/chat")
	r.turns(viaPython, "python", "/python/chat")
	r.once("LangGraph: a turn", viaPython, r.python("graph_turn"))
	r.once("LangGraph: the history", viaPython, r.python("graph_history"))
	r.storedResponses()
}

func (r *run) fill(chat *client.Conversation) error {
	items := make([][]byte, r.size.Items)
	for i := range items {
		items[i] = randomText(itemBytes)
	}
	length, err := chat.Append(r.ctx, items...)
	return cmp.Or(err, expectCount(length, len(items)))
}

// turns measures a request to a stateful server that appends to a conversation, and reads all of it.
func (r *run) turns(via, group, path string) {
	r.prepare(inProcess(func() error {
		return r.fill(r.client.Sessions(group).Conversation("chat", client.ConversationOptions{}))
	}))
	length := r.size.Items
	r.repeat("A turn that reads it", via, inProcess(func() error {
		length++
		text, err := r.gate(http.MethodPost, path, randomText(itemBytes))
		return cmp.Or(err, expectText(text, strconv.Itoa(length)))
	}))
}

func (r *run) storedResponses() {
	var last struct {
		ID string `json:"id"`
	}
	respond := inProcess(func() error {
		request := object{"model": chatModel, "input": string(randomText(itemBytes))}
		if last.ID != "" {
			request["previous_response_id"] = last.ID
		}
		text, err := r.gate(http.MethodPost, "/v1/responses", request)
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &last)
	})
	for range r.size.Turns {
		r.prepare(respond)
	}

	r.repeat("Continue a stored response", viaHTTP, respond)
	path := "/v1/responses/" + last.ID
	r.repeat("Get a stored response", viaHTTP,
		expecting(last.ID, func() ([]byte, error) { return r.gate(http.MethodGet, path, nil) }))
	r.once("Delete a stored response", viaHTTP,
		expecting("deleted", func() ([]byte, error) { return r.gate(http.MethodDelete, path, nil) }))
}
