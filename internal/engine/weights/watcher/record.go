// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"encoding/json"
	"os"
	"reflect"
	"slices"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/engine/weights"
)

// recordFormat is 2 since an identity has parts. The first format has no number.
const recordFormat = 2

// record is the content of Config.File. If that is missing or damaged, the server is identified again.
type record struct {
	Format int `json:"format,omitempty"`
	// Process is zero if it was not found.
	Process processID `json:"process"`
	// Source is the one that the server has reported, or empty.
	Source   string           `json:"source"`
	Identity weights.Identity `json:"identity"`
	Names    names            `json:"names"`
}

// names follows what the server's command calls its weights.
//
// Servers whose commands name other weights differ on purpose, but not while an edit of the fleet's
// file has reached only some of them. So new weights keep the old name until that edit is applied.
type names struct {
	// Current is the last name that was known.
	Current string `json:"current,omitempty"`
	// Former is the name before Edit, which has changed it.
	Former string `json:"former,omitempty"`
	Edit   string `json:"edit,omitempty"`
}

// after returns the names once the server has an identity. edit is the one that is being applied, or "".
func (n names) after(id weights.Identity, edit string) names {
	name := id.For("").Name
	switch {
	case name == "" || name == n.Current:
		return n
	case edit == "" || n.Current == "":
		return names{Current: name}
	case edit == n.Edit:
		return names{Current: name, Former: n.Former, Edit: edit}
	}
	return names{Current: name, Former: n.Current, Edit: edit}
}

func readRecord(file string) (saved record) {
	data, err := os.ReadFile(file) //nolint:gosec // it is in the node's data directory
	if err != nil || json.Unmarshal(data, &saved) != nil {
		return record{}
	}
	return saved
}

// store makes a record the current one, and fills in its names.
func (w *Watcher) store(next record) {
	last := *w.last.Load()
	next.Names = last.Names.after(next.Identity, w.cfg.Edit())
	w.last.Store(&next)
	w.publish()

	neverIdentified := len(next.Identity) == 0 && len(last.Identity) == 0 && next.Names == names{}
	if neverIdentified || reflect.DeepEqual(last, next) {
		return
	}
	data, _ := json.Marshal(next) // it has only strings and numbers
	if err := fsutil.WriteFile(w.cfg.File, append(data, '\n')); err != nil {
		w.cfg.Logger.Warn("cannot save the identity of the model server's weights", "error", err)
	}
}

// publish passes the identity on if it has changed.
func (w *Watcher) publish() {
	current := w.last.Load()
	id := slices.Clone(current.Identity)
	if edit := current.Names.Edit; edit != "" && len(id) == 1 && edit == w.cfg.Edit() {
		id[0].Name = current.Names.Former
	}
	for i := range id {
		id[i].Variant = w.cfg.Variant
	}
	if !slices.Equal(id, w.published) {
		w.published = id
		for _, model := range id {
			w.cfg.Logger.Info("identified the model server's weights",
				"name", model.Name, "fingerprint", model.Files, "parts", model.Parts)
		}
		w.cfg.OnChange(id)
	}
}
