package rules

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/topic"
)

// ParseACL reads a Mosquitto ACL file, and has it mean what it means there:
//
//   - topic lines are for the user above them, those above the first user line for clients without
//     a name;
//   - pattern lines are for everybody, and come after: %u and %c are written into them as they are,
//     and a client whose name or identifier has a + or # gets nothing by them;
//   - deny goes before whatever allows, wherever it stands;
//   - everybody may subscribe to everything, and is given what read allows.
//
// The error has all that is wrong, each with its line.
func ParseACL(text []byte, name string) (*Set, error) {
	f := aclFile{name: name, users: map[string]*aclList{}}
	n := 0
	for line := range bytes.Lines(text) {
		n++
		if err := f.line(string(line), n); err != nil {
			f.wrong = append(f.wrong, fmt.Errorf("%s:%d: %w", name, n, err))
		}
	}
	if len(f.wrong) > 0 {
		return nil, errors.Join(f.wrong...)
	}
	subscribe := &Rule{Allow: true, Actions: Subscribe, Place: name}
	all := []*Rule{subscribe}
	for _, user := range f.order {
		all = append(all, f.users[user].rules()...)
	}
	s := New(append(all, f.patterns.rules()...), nil)
	s.literally = true
	s.harmless.add(indexedRule{0, subscribe})
	return s, nil
}

type aclFile struct {
	name     string
	users    map[string]*aclList // "" for clients without a name
	order    []string
	patterns aclList
	user     string // of the lines that follow
	wrong    []error
}

// aclList holds the rules of one section of an ACL file.
type aclList struct{ denied, allowed []*Rule }

func (l *aclList) rules() []*Rule { return append(l.denied, l.allowed...) }

var aclAccess = map[string]Operation{"read": Receive, "write": Publish, "readwrite": Receive | Publish, "deny": everything}

func (f *aclFile) line(text string, n int) error {
	text = strings.TrimRight(text, " \t\r\n\v\f")
	if strings.HasPrefix(text, "#") || strings.Trim(text, " ") == "" {
		return nil
	}
	word, rest, _ := strings.Cut(strings.TrimLeft(text, " "), " ")
	rest = strings.TrimSpace(rest)
	switch word {
	case "user":
		if rest == "" {
			return errors.New("user: a name is missing")
		}
		f.user = rest
		return nil
	case "topic", "pattern":
	default:
		return fmt.Errorf("%q is not one of user, topic, pattern", word)
	}
	if rest == "" {
		return fmt.Errorf("%s: a topic is missing", word)
	}
	r := &Rule{Allow: true, Actions: Receive | Publish, Place: fmt.Sprintf("%s:%d", f.name, n)}
	if access, filter, ok := strings.Cut(rest, " "); ok {
		if r.Actions = aclAccess[access]; r.Actions == 0 {
			return fmt.Errorf("%q is not one of read, write, readwrite, deny", access)
		}
		r.Allow = access != "deny"
		rest = strings.TrimSpace(filter)
	}
	if err := topic.ValidateFilter([]byte(rest), 0); err != nil {
		return fmt.Errorf("%q is no topic filter: %w", rest, err)
	}
	r.Topics = []string{rest}
	f.add(r, word == "pattern")
	return nil
}

func (f *aclFile) add(r *Rule, pattern bool) {
	list := &f.patterns
	if !pattern {
		r.fixed, r.exact = true, true
		if r.Users = []string{f.user}; f.user == "" {
			r.Users, r.Anonymous = nil, Yes
		}
		if list = f.users[f.user]; list == nil {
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
