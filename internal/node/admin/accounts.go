package admin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net/http"
	"net/netip"
	"os"
	"slices"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
)

// Account is a user in the password file.
type Account struct {
	Name      string   `json:"name"`
	Groups    []string `json:"groups"`
	Superuser bool     `json:"superuser" doc:"Whether the user bypasses all ACL rules."`
}

// AccountChange is a request to create or change a user.
type AccountChange struct {
	Password  string   `json:"password,omitempty" doc:"Password. Required for a new user. Omit it to keep the current password."`
	Groups    []string `json:"groups,omitempty"`
	Superuser bool     `json:"superuser,omitempty"`
}

// RuleFile is the path and content of the ACL file.
type RuleFile struct {
	Path    string `json:"path"`
	Text    string `json:"text"`
	Version string `json:"version" doc:"Version of the file content. Send it with an update so that concurrent changes are detected."`
}

// RuleChange is a request to replace the content of the ACL file.
type RuleChange struct {
	Text    string `json:"text"`
	Version string `json:"version" doc:"Version of the content being replaced. The request fails if the file has changed since."`
}

// Question holds the parameters of a permission test. Exactly one of Publish, Subscribe and Receive
// must be set.
type Question struct {
	User          string   `query:"user" doc:"User name. The user's groups are taken from the password file."`
	Client        string   `query:"client" default:"client"`
	Address       string   `query:"address" default:"127.0.0.1"`
	Listener      string   `query:"listener" default:"mqtt"`
	Groups        []string `query:"group" doc:"Additional groups of the user."`
	Publish       string   `query:"publish" doc:"Topic to test publishing to."`
	Subscribe     string   `query:"subscribe" doc:"Topic filter to test subscribing to."`
	Receive       string   `query:"receive" doc:"Topic to test receiving a message from."`
	ConsumerGroup string   `query:"consumer_group" default:"default" doc:"Consumer group, when testing a subscription to a queue."`
	QoS           uint8    `query:"qos" maximum:"2"`
	Retain        bool     `query:"retain"`
}

// Verdict is the result of a permission test.
type Verdict struct {
	Allowed bool   `json:"allowed"`
	Partial bool   `json:"part" doc:"True if the client is allowed to receive messages on some, but not all, of the topics that the filter matches."`
	Rule    string `json:"rule,omitempty" doc:"Location of the deciding rule, as FILE:LINE."`
	Why     string `json:"why"`
}

// UserParams holds the path parameter that identifies a user.
type UserParams struct {
	User string `path:"user" doc:"User name, percent-encoded."`
}

func (a *api) registerAccountEndpoints() {
	const u, r = prefix + "users", prefix + "access/rules"
	registerJSON(a, endpoint{request: "GET " + u, role: Viewer, summary: "List the users in the password file, sorted by name"}, a.listAccounts)
	registerAction(a, endpoint{request: "PUT " + u + "/{user}", role: Admin, summary: "Create or update a user in the password file; takes effect immediately"}, a.setAccount)
	registerAction(a, endpoint{request: "DELETE " + u + "/{user}", role: Admin, summary: "Delete a user and close the user's connections"}, a.removeAccount)
	registerJSON(a, endpoint{request: "GET " + r, role: Viewer, summary: "Get the ACL file"}, a.getRules)
	registerJSON(a, endpoint{request: "PUT " + r, role: Admin, summary: "Validate, save and apply new ACL rules", maxBodyBytes: 1 << 20}, a.setRules)
	registerJSON(a, endpoint{request: "GET " + prefix + "access/test", role: Viewer, summary: "Test a client's permissions and show the deciding ACL rule"}, a.testPermissions)
	registerJSON(a, endpoint{request: "GET " + prefix + "audit", role: Admin, summary: "List the audit log: changes made through the admin API on all nodes, newest first. Each node reports only the changes made since its last start"}, a.listAudit)
}

var (
	errNoUserFile   = errors.New("the node has no password file; set access.users")
	errRulesChanged = errors.New("the ACL rules have changed since you read them; fetch them and try again")
)

func (a *api) listAccounts(_ context.Context, in *Paging) (page Page[Account], err error) {
	var all []Account
	if path := a.Access().Users; path != "" { // without a password file, the list is empty
		f, err := access.OpenUsers(path)
		if err != nil {
			return page, Conflict(err)
		}
		for _, u := range f.Users() {
			all = append(all, Account{Name: u.Name, Groups: append([]string{}, u.Groups...), Superuser: u.Superuser})
		}
	}
	return paginate(all, in, func(u Account) string { return u.Name }), nil
}

func (a *api) setAccount(_ context.Context, in *struct {
	UserParams
	Create bool `query:"create" doc:"Whether to fail with status 409 if the user already exists."`
	Body   AccountChange
}) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	name, c := in.User, &in.Body
	var hash access.PasswordHash
	if c.Password != "" { // hashing is slow, so do it before locking the file
		hash = access.HashPassword([]byte(c.Password))
	}
	return a.editUsers(func(f *access.UserFile) error {
		u := &access.User{Name: name, Hash: hash, Groups: c.Groups, Superuser: c.Superuser}
		if old := f.Find(name); old != nil && in.Create {
			return &Failure{Message: "user " + name + " already exists; edit that user, or choose another name", Code: "exists", status: http.StatusConflict}
		} else if hash == "" && old != nil {
			u.Hash = old.Hash
		} else if hash == "" {
			return Invalid("a password is required for a new user")
		}
		if err := f.Set(u); err != nil {
			return Invalid("%v", err)
		}
		return nil
	})
}

func (a *api) removeAccount(_ context.Context, in *UserParams) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.editUsers(func(f *access.UserFile) error {
		if !f.Remove(in.User) {
			return NotFound("user %s not found", in.User)
		}
		return nil
	})
}

// editUsers edits the password file and reloads the node. The file is the single source of truth
// for users; `millrace user` edits it in the same way.
func (a *api) editUsers(change func(*access.UserFile) error) error {
	path := a.Access().Users
	if path == "" {
		return Conflict(errNoUserFile)
	}
	if err := access.EditUsers(path, change); err != nil {
		return err
	}
	return a.Reload()
}

func (a *api) getRules(context.Context, *struct{}) (f RuleFile, err error) {
	if f.Path = a.Access().Rules; f.Path == "" {
		return f, NotFound("no ACL file is configured; set access.rules")
	}
	text, err := os.ReadFile(f.Path)
	f.Text, f.Version = access.RedactRules(string(text), f.Path), contentVersion(text)
	return f, err
}

// contentVersion returns a short hash of text, which is used to detect concurrent edits.
func contentVersion(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}

func (a *api) setRules(ctx context.Context, in *struct{ Body RuleChange }) (f RuleFile, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := &in.Body
	if f, err = a.getRules(ctx, nil); err != nil {
		return f, err
	}
	if _, err := access.ParseRules([]byte(c.Text), f.Path); err != nil {
		return f, Invalid("%v", err)
	}
	err = access.EditFile(f.Path, func(old []byte) ([]byte, error) {
		if contentVersion(old) != c.Version {
			return nil, Conflict(errRulesChanged)
		}
		text, err := access.UnredactRules(c.Text, string(old), f.Path)
		if err != nil {
			return nil, Invalid("%v", err)
		}
		return []byte(text), nil
	})
	if err == nil {
		err = a.Reload()
	}
	if err != nil {
		return f, err
	}
	return a.getRules(ctx, nil)
}

func (a *api) testPermissions(_ context.Context, q *Question) (v Verdict, err error) {
	if given := slices.DeleteFunc([]string{q.Publish, q.Subscribe, q.Receive}, func(s string) bool { return s == "" }); len(given) != 1 {
		return v, Invalid("set exactly one of the parameters 'publish', 'subscribe' and 'receive'")
	}
	at, err := netip.ParseAddr(q.Address)
	if err != nil {
		return v, Invalid("parameter address: %q is not an IP address such as 10.0.0.7", q.Address)
	}
	files := a.Access()
	asked := access.PermissionQuery{
		Client:  rules.Client{ID: q.Client, User: q.User, Groups: q.Groups, Listener: q.Listener, Address: at},
		Publish: q.Publish, Subscribe: q.Subscribe, Receive: q.Receive, ConsumerGroup: q.ConsumerGroup, QoS: q.QoS, Retain: q.Retain,
	}
	if err := asked.LoadUser(files.Users); err != nil {
		return v, err
	}
	d, err := asked.Evaluate(files.Rules)
	return Verdict{Allowed: d.Allowed, Partial: d.Part, Rule: d.Rule, Why: d.Why}, err
}
