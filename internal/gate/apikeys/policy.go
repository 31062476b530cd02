// SPDX-License-Identifier: Apache-2.0

package apikeys

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/gate/clientlimit"
)

// Policy is what the options after a key allow. It applies to all keys of that name.
type Policy struct {
	// Limits counts the name's requests. It is nil if there are no limits.
	Limits *clientlimit.Table

	groups  []string
	options string
}

// Allows reports whether the keys may use a group. p may be nil.
func (p *Policy) Allows(group string) bool {
	return p == nil || p.groups == nil || slices.Contains(p.groups, group)
}

// Restricts reports whether the keys may use only some groups. p may be nil.
func (p *Policy) Restricts() bool { return p != nil && p.groups != nil }

// withOptions splits a line into an entry and the options that follow it, before any comment.
var withOptions = regexp.MustCompile(`^([^#]*?[^\s:=#](?:\s*[:=]\s*|\s+)[^\s:=]\S*)((?:\s+[a-z]+=\S*)+)(?:\s+#.*)?$`)

func parsePolicy(keyName, options string) (*Policy, error) {
	p := &Policy{options: options}
	limits := clientlimit.Config{}
	seen := map[string]bool{}
	for option := range strings.FieldsSeq(options) {
		name, value, _ := strings.Cut(option, "=")
		switch {
		case seen[name] || value == "":
			return nil, errors.New("give each option once, with a value")
		case name == "groups":
			p.groups = strings.Split(value, ",")
			if slices.ContainsFunc(p.groups, func(g string) bool { return g == "" || len(g) > hastate.MaxNameBytes }) {
				return nil, errors.New("write groups like groups=chat,code")
			}
		case name == "rate":
			limits.Rate = value
		case name == "concurrent":
			limits.Concurrent, _ = strconv.Atoi(value)
			if limits.Concurrent < 1 {
				return nil, errors.New("concurrent must be a number above 0")
			}
		default:
			return nil, errors.New("the options after a key are groups=, rate= and concurrent=")
		}
		seen[name] = true
	}
	if !seen["rate"] && !seen["concurrent"] {
		return p, nil
	}
	var err error
	p.Limits, err = clientlimit.NewShared(keyName+" "+options, limits) // other options start a new count
	return p, err
}

// policiesOf returns the policies by name. One that has not changed keeps its counts.
func (f *File) policiesOf(lines []line) (map[string]*Policy, error) {
	policies := map[string]*Policy{}
	for _, l := range lines {
		if l.options == "" {
			continue
		}
		p, err := parsePolicy(l.name, l.options)
		if other := policies[l.name]; err == nil && other != nil && other.options != l.options {
			err = errors.New("an earlier line gives this name other options")
		}
		if err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", f.path, l.number, err)
		}
		if old := f.Policy(l.name); old != nil && old.options == l.options {
			p = old
		}
		policies[l.name] = p
	}
	return policies, nil
}

// Policies has the policy of each name with options. The zero value has none. Only one goroutine
// may change it.
type Policies struct {
	byName atomic.Pointer[map[string]*Policy]
}

// Options returns the options of each name that has some. The map is never nil.
func (p *Policies) Options() map[string]string {
	options := map[string]string{}
	if policies := p.byName.Load(); policies != nil {
		for name, policy := range *policies {
			options[name] = policy.options
		}
	}
	return options
}

// SetOptions replaces the policies with another gate's Options. One that has not changed keeps its
// counts. A name whose options are from a newer release gets none.
func (p *Policies) SetOptions(options map[string]string) {
	policies := map[string]*Policy{}
	for name, text := range options {
		if old := p.Policy(name); old != nil && old.options == text {
			policies[name] = old
			continue
		}
		if policy, err := parsePolicy(name, text); err == nil {
			policies[name] = policy
		}
	}
	p.byName.Store(&policies)
}

// Policy returns nil if a name has no options.
func (p *Policies) Policy(name string) *Policy {
	if policies := p.byName.Load(); policies != nil {
		return (*policies)[name]
	}
	return nil
}
