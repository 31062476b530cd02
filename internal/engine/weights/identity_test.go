// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"fmt"
	"testing"
)

func TestModel_Differs(t *testing.T) {
	model := Model{Name: "chat, v1", Version: "m:1", Files: "gguf:1", Reported: "a", Parts: "a=1&b=2"}
	for name, c := range map[string]struct {
		other Model
		want  bool
	}{
		"unknown":                     {Model{}, false},
		"other files":                 {Model{Name: model.Name, Files: "gguf:2", Reported: "a"}, true},
		"another name, so on purpose": {Model{Name: "chat-q4", Files: "gguf:2", Reported: "b"}, false},
		"another server release":      {Model{Name: model.Name, Files: "gguf:1", Reported: "b"}, false},
		"another format":              {Model{Name: model.Name, Files: "bytes:2"}, false},
		"other files in one version":  {Model{Name: model.Name, Version: "m:1", Files: "gguf:2"}, true},
		"another version":             {Model{Name: model.Name, Version: "m:2", Files: "gguf:2"}, false},
		"a variant":                   {Model{Name: model.Name, Variant: "q4, small", Files: "gguf:2"}, false},
		"another part":                {Model{Name: model.Name, Files: "gguf:1", Parts: "b=3"}, true},
		"other parts are known":       {Model{Name: model.Name, Files: "gguf:1", Parts: "b=2&c=3"}, false},
		"a node that knows no parts":  {Decode("chat%2C+v1,gguf:1,a"), false},
		"only another report":         {Model{Name: model.Name, Reported: "b"}, true},
	} {
		if model.Differs(c.other) != c.want || Decode(c.other.Encode()).Differs(model) != c.want {
			t.Errorf("%s: want %t", name, c.want)
		}
	}
}

func TestGroup_StoresDifferByModel(t *testing.T) {
	chat := Model{Name: "chat", Files: "blobs:1", Reported: "a", Digest: "d1"}
	chatElsewhere := Model{Name: "chat", Files: "blobs:1", Reported: "a", Digest: "d2"}
	otherPrompt := Model{Name: "chat", Files: "blobs:1", Reported: "b", Digest: "d3"}
	group := NewGroup(map[string]Identity{
		"n1": {chat, {Name: "embed", Files: "blobs:2", Digest: "d4"}},
		"n2": {chatElsewhere, {Name: "embed", Files: "blobs:3", Digest: "d5"}},
		"n3": {otherPrompt},
	})
	for name, want := range map[string]string{"chat": "[old n2 n1 n3]", "embed:latest": "[old n2 n3]"} {
		if got := fmt.Sprint(group.Agreeing([]string{"old", "n2", "n1", "n3"}, name)); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	if got := fmt.Sprint(group.Mixed, group.Aliases); got != "true map[d2:d1]" {
		t.Errorf("got %s", got)
	}
}

func TestTable_ForgetsWhatARollbackCannotSay(t *testing.T) {
	var here, there Table
	here.Set("n1", "chat", Identity{{Name: "m", Files: "gguf:1"}})
	there.Set("n2", "chat", Identity{{Name: "m", Files: "gguf:2"}})
	for i, step := range []struct {
		process, text string
		differ        bool
	}{
		{"first", there.Greeting("n2"), true},
		{"first", "", true},
		{"of an older release", "", false},
		{"third", there.Greeting("n2"), true},
		{"third", "{malformed", false},
	} {
		here.Learn("n2", step.process, step.text)
		if here.Group("chat").Differ("n1", "n2") != step.differ {
			t.Errorf("step %d: want %t", i, step.differ)
		}
	}
}
