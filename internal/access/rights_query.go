package access

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/topic"
)

// PermissionQuery tests whether the ACL rules allow a client one operation. Exactly one of Publish,
// Subscribe and Receive is set.
type PermissionQuery struct {
	Client    rules.Client
	Superuser bool
	HasUsers  bool // the node authenticates clients
	External  bool // an HTTP service or PostgreSQL also authorizes clients

	// The topic to publish to, the filter to subscribe to, or the topic of a message to receive.
	Publish, Subscribe, Receive string
	ConsumerGroup               string // for a subscription to a queue
	QoS                         byte
	Retain                      bool
}

// Decision is the result of a PermissionQuery.
type Decision struct {
	Allowed bool
	// Part is true if a subscription is allowed for only some of the matching topics, so that each
	// message is checked against the rules.
	Part bool
	Rule string // location of the deciding rule; "" if no rule matched
	Why  string
}

// LoadUser adds the user's groups and superuser flag from the password file at path to the query.
func (q *PermissionQuery) LoadUser(path string) error {
	// There is nothing to load from a dynamic security file: the rules parsed from that file
	// already include the roles of each user.
	if path == "" || q.Client.User == "" || users.IsDynamicSecurity(path) {
		return nil
	}
	f, err := users.Open(path)
	if errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("%w: the password file is needed to look up the groups of user %s; run the command as the OS user that runs the node", err, q.Client.User)
	}
	if err != nil {
		return err
	}
	q.AddUser(f)
	return nil
}

// AddUser is like LoadUser for users that are in memory.
func (q *PermissionQuery) AddUser(f *users.File) {
	if u := f.Find(q.Client.User); u != nil {
		q.Client.Groups, q.Superuser = slices.Concat(q.Client.Groups, u.Groups), u.Superuser
		q.Client.Tenant = cmp.Or(q.Client.Tenant, u.Tenant)
	}
}

// Evaluate checks the query against the rules of the named file. If set is nil, a node with users
// applies rules.Defaults, and any other node allows everything.
func (q *PermissionQuery) Evaluate(file string, set *rules.Set) (d Decision) {
	name := cmp.Or(q.Publish, q.Receive, SubscribeOperation(q.Subscribe, 0).Topic)
	switch {
	case q.Client.Tenant == "" && tenant.IsGlobal(name):
		return Decision{Why: ErrOutsideTenants.Reason}
	case q.Superuser:
		return Decision{Allowed: true, Why: q.Client.User + " is a superuser"}
	case q.External:
		static := *q
		static.External, d.Why = false, "no ACL rules are configured"
		if set != nil {
			d = static.Evaluate(file, set)
		}
		d.Why += "; this test does not query the HTTP service or PostgreSQL, which can change the result"
		return d
	case set == nil && !q.HasUsers:
		return Decision{Allowed: true, Why: "no users and no ACL rules (access.rules) are configured, so every connected client has full access"}
	}
	set = cmp.Or(set, rules.Defaults)
	client := q.Client
	client.Tenant = string(tenantID(client.Tenant))
	verdict, part := q.decide(set.For(&client))
	if prefix := rules.ProtectedPrefix(name); verdict.Rule == nil && prefix != "" {
		return Decision{Why: "no rule in " + file + " allows it; only a rule that names " + prefix + " can"}
	}
	if verdict.Rule == nil {
		return Decision{Why: "no rule in " + file + " allows it"}
	}
	d = Decision{Allowed: verdict.Allowed, Part: verdict.Allowed && part, Rule: verdict.Rule.Place, Why: verdict.Rule.Place + " denies it"}
	if d.Allowed {
		d.Why = verdict.Rule.Place + " allows it"
	}
	if d.Part {
		d.Why += ", but the client receives only the messages that the rules allow"
	}
	return d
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
	if rest, ok := strings.CutPrefix(q.Subscribe, message.HistoryPrefix); ok {
		_, filter, _ := strings.Cut(rest, "/") // the first level is the start of the replay
		live, whole := v.Subscribe(filter, q.QoS)
		if !live.Allowed {
			return live, false
		}
		return v.Replay(filter), !whole
	}
	group, filter, _, err := topic.ParseShared(q.Subscribe)
	if err != nil { // no rule allows a malformed filter
		return rules.Verdict{}, false
	}
	if strings.HasPrefix(filter, "$queue/") {
		return v.Consume(filter, group), false
	}
	verdict, whole := v.SubscribeShared(group, filter, q.QoS)
	return verdict, !whole
}
