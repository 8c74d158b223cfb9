package rules

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
	"github.com/millrace-mq/millrace/topic"
)

// ParseACL parses a Mosquitto ACL file, with Mosquitto's semantics:
//
//   - A topic line applies to the preceding user line. Topic lines before the first user line apply
//     to anonymous clients.
//   - Pattern lines apply to all clients and are checked after topic lines. %u and %c are
//     substituted literally. Patterns grant nothing to a client whose username or client ID
//     contains + or #.
//   - Within each section, deny takes precedence over allow, regardless of line order.
//   - Every subscription is allowed, but a client receives only topics that it may read.
//
// If the first line is goAuthHeader, the file has the semantics of mosquitto-go-auth instead.
//
// The error lists every invalid line with its line number.
func ParseACL(text []byte, name string) (*Set, error) {
	f := aclFile{name: name, users: map[string]*aclList{}, access: aclAccess}
	first, _, _ := bytes.Cut(text, []byte("\n"))
	if string(bytes.TrimSpace(first)) == goAuthHeader {
		f.goAuth, f.access = true, goAuthAccess
	}
	n := 0
	for line := range bytes.Lines(text) {
		n++
		if err := f.parseLine(string(line), n); err != nil {
			f.errs = append(f.errs, fmt.Errorf("%s:%d: %w", name, n, err))
		}
	}
	if len(f.errs) > 0 {
		return nil, errlist.Join(f.errs)
	}
	if f.goAuth {
		return f.goAuthSet(), nil
	}
	subscribe := &Rule{Allow: true, Actions: Subscribe, Place: name, IncludesProtected: true}
	all := []*Rule{subscribe}
	for _, user := range f.order {
		all = append(all, f.users[user].rules()...)
	}
	s := New(append(all, f.patterns.rules()...), nil)
	s.literalSubstitution = true
	s.withoutPatterns.add(indexedRule{order: 0, rule: subscribe})
	return s, nil
}

type aclFile struct {
	name     string
	users    map[string]*aclList // keyed by username; "" for anonymous clients
	order    []string
	patterns aclList
	user     string // the user that subsequent topic lines apply to
	errs     []error
	goAuth   bool
	access   map[string]Operation // by access type
}

// aclList holds the rules of one section of an ACL file.
type aclList struct{ denied, allowed []*Rule }

func (l *aclList) rules() []*Rule { return append(l.denied, l.allowed...) }

var aclAccess = map[string]Operation{"read": Receive, "write": Publish, "readwrite": Receive | Publish, "deny": allOperations}

func (f *aclFile) parseLine(text string, n int) error {
	text = strings.TrimRight(text, " \t\r\n\v\f")
	if strings.HasPrefix(text, "#") || strings.Trim(text, " ") == "" {
		return nil
	}
	word, rest, _ := strings.Cut(strings.TrimLeft(text, " "), " ")
	rest = strings.TrimSpace(rest)
	switch word {
	case "user":
		if rest == "" {
			return errors.New("user: missing username")
		}
		f.user = rest
		return nil
	case "topic", "pattern":
	default:
		return fmt.Errorf("%q is not a valid keyword: a line must begin with 'user', 'topic' or 'pattern'", word)
	}
	if rest == "" {
		return fmt.Errorf("%s: missing topic", word)
	}
	r := &Rule{Allow: true, Actions: f.access["readwrite"], Place: fmt.Sprintf("%s:%d", f.name, n), goAuth: f.goAuth, contained: f.goAuth}
	if access, filter, ok := strings.Cut(rest, " "); ok {
		r.Actions = f.access[access]
		if r.Actions == 0 {
			return fmt.Errorf("%q is not a valid access type: expected read, write, readwrite or deny", access)
		}
		r.Allow = access != "deny"
		rest = strings.TrimSpace(filter)
	}
	if err := topic.ValidateFilter([]byte(rest), 0); err != nil {
		return fmt.Errorf("invalid topic filter %q: %w", rest, err)
	}
	r.Topics = []string{rest}
	f.add(r, word == "pattern" || f.goAuth && f.user == "")
	return nil
}

func (f *aclFile) add(r *Rule, pattern bool) {
	list := &f.patterns
	if !pattern {
		r.fixed, r.exact = true, true
		r.Users = []string{f.user}
		if f.user == "" {
			r.Users, r.Anonymous = nil, Yes
		}
		list = f.users[f.user]
		if list == nil {
			list = new(aclList)
			f.users[f.user] = list
			f.order = append(f.order, f.user)
		}
	}
	if r.Allow {
		list.allowed = append(list.allowed, r)
	} else {
		list.denied = append(list.denied, r)
	}
}
