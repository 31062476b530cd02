// SPDX-License-Identifier: Apache-2.0

package state

import (
	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (s *State) model(name, version string) *pb.ModelVersion {
	r, _ := s.get(TableModels, PairKey(name, version)).(*pb.ModelVersion)
	return r
}

func (s *State) alias(name, alias string) *pb.ModelAlias {
	r, _ := s.get(TableAliases, PairKey(name, alias)).(*pb.ModelAlias)
	return r
}

func sameModel(a, b *pb.ModelRef) bool {
	return a.GetName() == b.GetName() && a.GetVersion() == b.GetVersion() && a.GetDigest() == b.GetDigest()
}

// registerModel adds a version. Versions are immutable.
func (s *State) registerModel(e Env, c *pb.RegisterModel) *pb.Result {
	m := c.GetModel()
	if m == nil {
		return invalid("model is missing")
	}
	if bad := checkModel(m); bad != nil {
		return bad
	}
	ref := m.GetRef()
	if cur := s.model(ref.GetName(), ref.GetVersion()); cur != nil {
		if cur.GetRef().GetDigest() == ref.GetDigest() {
			return s.unretire(e, cur)
		}
		return &pb.Result{
			Code: pb.ResultCode_RESULT_CODE_ALREADY_EXISTS,
			Message: "version " + ref.GetVersion() + " of model " + ref.GetName() + " is registered with digest " +
				cur.GetRef().GetDigest(),
		}
	}
	if n := s.Counts.Tables[TableModels]; n >= hastate.MaxModelVersions {
		return overLimit("model versions", hastate.MaxModelVersions, uint64(n)+1)
	}
	m.Revision = s.next()
	m.CreatedUnixMs = e.Wall
	m.RetiredUnixMs = 0
	s.put(TableModels, PairKey(ref.GetName(), ref.GetVersion()), m)
	s.change(e, Event{Model: m})
	return ok()
}

// unretire brings a version that is registered again back into use.
func (s *State) unretire(e Env, cur *pb.ModelVersion) *pb.Result {
	if cur.GetRetiredUnixMs() == 0 {
		return ok()
	}
	return s.setRetired(e, cur, 0)
}

func (s *State) setRetired(e Env, cur *pb.ModelVersion, wall int64) *pb.Result {
	n := clone(cur)
	n.Revision = s.next()
	n.RetiredUnixMs = wall
	s.put(TableModels, PairKey(n.GetRef().GetName(), n.GetRef().GetVersion()), n)
	s.change(e, Event{Model: n})
	return ok()
}

// retired refuses a version that was retired.
func retired(ref *pb.ModelRef) *pb.Result {
	return precondition(
		"version " + ref.GetVersion() + " of model " + ref.GetName() + " is retired: register it again to use it",
	)
}

// retireModel keeps a version from being referred to anew. What refers to it already goes
// on: the state is not searched for it.
func (s *State) retireModel(e Env, c *pb.RetireModel) *pb.Result {
	if bad := checkModelRef(&pb.ModelRef{Name: c.GetName(), Version: c.GetVersion()}); bad != nil {
		return bad
	}
	cur := s.model(c.GetName(), c.GetVersion())
	switch {
	case cur == nil:
		return notFound("model %q version %q", c.GetName(), c.GetVersion())
	case cur.GetRetiredUnixMs() != 0:
		return ok()
	}
	return s.setRetired(e, cur, max(e.Wall, 1))
}

func (s *State) setModelAlias(e Env, c *pb.SetModelAlias) *pb.Result {
	bad := firstBad(
		checkName("model name", c.GetName(), hastate.MaxNameBytes),
		checkName("alias", c.GetAlias(), hastate.MaxNameBytes),
		checkName("model version", c.GetVersion(), hastate.MaxNameBytes))
	if bad != nil {
		return bad
	}
	switch m := s.model(c.GetName(), c.GetVersion()); {
	case m == nil:
		return notFound("model %q version %q", c.GetName(), c.GetVersion())
	case m.GetRetiredUnixMs() != 0:
		return retired(m.GetRef())
	}
	cur := s.alias(c.GetName(), c.GetAlias())
	switch {
	case c.GetIfVersion() != "" && cur.GetVersion() != c.GetIfVersion():
		return conflict("alias/"+c.GetName()+"/"+c.GetAlias(), cur.GetRevision(),
			"the alias points to "+cur.GetVersion())
	case cur != nil && cur.GetVersion() == c.GetVersion():
		return ok()
	}
	if n := s.Counts.Tables[TableAliases]; cur == nil && n >= maxAliases {
		return overLimit("model aliases", maxAliases, uint64(n)+1)
	}
	a := &pb.ModelAlias{Name: c.GetName(), Alias: c.GetAlias(), Version: c.GetVersion(), Revision: s.next()}
	s.put(TableAliases, PairKey(a.GetName(), a.GetAlias()), a)
	s.change(e, Event{Alias: a})
	return ok()
}

func (s *State) deleteModelAlias(e Env, c *pb.DeleteModelAlias) *pb.Result {
	bad := firstBad(
		checkName("model name", c.GetName(), hastate.MaxNameBytes),
		checkName("alias", c.GetAlias(), hastate.MaxNameBytes))
	if bad != nil {
		return bad
	}
	cur := s.alias(c.GetName(), c.GetAlias())
	if cur == nil {
		return notFound("alias %q of model %q", c.GetAlias(), c.GetName())
	}
	s.del(TableAliases, PairKey(c.GetName(), c.GetAlias()))
	s.next()
	s.change(e, Event{Alias: cur, Removed: true})
	return ok()
}
