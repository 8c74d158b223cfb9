package access

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/rules"
)

// PermissionQuery asks the rules what a client may do. One of Publish, Subscribe and Receive is
// set.
type PermissionQuery struct {
	Client    rules.Client
	Superuser bool

	// a topic, a filter, and the topic of a message that it would be given
	Publish, Subscribe, Receive string
	ConsumerGroup               string // of a subscription to a queue
	QoS                         byte
	Retain                      bool
}

// Decision is the answer to a PermissionQuery.
type Decision struct {
	Allowed bool
	Part    bool   // of what the filter matches, the client is given what it may have
	Rule    string // where the rule stands that decides; "" if none does
	Why     string
}

// Join adds what a password file says of the user.
func (q *PermissionQuery) Join(path string) error {
	// such a file has roles in place of groups
	if path == "" || q.Client.User == "" || dynamicSecurity(path) {
		return nil
	}
	f, err := OpenUsers(path)
	if errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("%w: the groups of %s are in there; run this as the node's user", err, q.Client.User)
	}
	if err != nil {
		return err
	}
	if u := f.Find(q.Client.User); u != nil {
		q.Client.Groups, q.Superuser = slices.Concat(q.Client.Groups, u.Groups), u.Superuser
	}
	return nil
}

// Ask gives the answer of a file of rules; "" for none.
func (q *PermissionQuery) Ask(file string) (d Decision, err error) {
	switch {
	case q.Superuser:
		return Decision{Allowed: true, Why: q.Client.User + " is a superuser"}, nil
	case file == "":
		return Decision{Allowed: true, Why: "there are no rules (access.rules), and whoever may connect may do everything"}, nil
	}
	set, err := ReadRules(file)
	if err != nil {
		return d, err
	}
	verdict, part := q.decide(set.For(&q.Client))
	if verdict.Rule == nil {
		return Decision{Why: "no rule in " + file + " allows it"}, nil
	}
	d = Decision{Allowed: verdict.Allowed, Part: verdict.Allowed && part, Rule: verdict.Rule.Place, Why: verdict.Rule.Place + " denies it"}
	if d.Allowed {
		d.Why = verdict.Rule.Place + " allows it"
	}
	if d.Part {
		d.Why += ", and the client is given what it may have"
	}
	return d, nil
}

func (q *PermissionQuery) decide(v *rules.ClientRules) (verdict rules.Verdict, part bool) {
	switch {
	case q.Publish != "":
		return v.Publish([]byte(q.Publish), q.QoS, q.Retain), false
	case q.Receive != "":
		return v.Receive([]byte(q.Receive)), false
	case strings.HasPrefix(q.Subscribe, "$queue/"):
		return v.Consume(q.Subscribe, q.ConsumerGroup), false
	case strings.HasPrefix(q.Subscribe, "$stream/"):
		return v.Consume(q.Subscribe, ""), false
	}
	verdict, whole := v.Subscribe(q.Subscribe, q.QoS)
	return verdict, !whole
}
