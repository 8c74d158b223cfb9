package admin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net/netip"
	"os"
	"slices"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
)

// Account is a user of the password file.
type Account struct {
	Name      string   `json:"name"`
	Groups    []string `json:"groups"`
	Superuser bool     `json:"superuser" doc:"No rule holds for it."`
}

// AccountChange is a request to create or change a user.
type AccountChange struct {
	Password  string   `json:"password,omitempty" doc:"Missing: it stays. A new user needs one."`
	Groups    []string `json:"groups,omitempty"`
	Superuser bool     `json:"superuser,omitempty"`
}

// RuleFile is the file that says who may do what.
type RuleFile struct {
	Path    string `json:"path"`
	Text    string `json:"text"`
	Version string `json:"version" doc:"Of the text, so that nobody writes over what he has not seen."`
}

// RuleChange is a new text for the file of rules.
type RuleChange struct {
	Text    string `json:"text"`
	Version string `json:"version" doc:"Of the text that this one takes the place of."`
}

// Question asks the rules what a client may do. One of publish, subscribe and receive is wanted.
type Question struct {
	User          string   `query:"user" doc:"Its groups are those in the password file."`
	Client        string   `query:"client" default:"client"`
	Address       string   `query:"address" default:"127.0.0.1"`
	Listener      string   `query:"listener" default:"mqtt"`
	Groups        []string `query:"group" doc:"More groups."`
	Publish       string   `query:"publish" doc:"Topic that it publishes to."`
	Subscribe     string   `query:"subscribe" doc:"Filter that it subscribes to."`
	Receive       string   `query:"receive" doc:"Topic of a message that it would be given."`
	ConsumerGroup string   `query:"consumer_group" default:"default" doc:"Of a subscription to a queue."`
	QoS           uint8    `query:"qos" maximum:"2"`
	Retain        bool     `query:"retain"`
}

// Verdict is the answer of the rules.
type Verdict struct {
	Allowed bool   `json:"allowed"`
	Part    bool   `json:"part" doc:"Of what the filter matches, the client is given what it may have."`
	Rule    string `json:"rule,omitempty" doc:"FILE:LINE of the rule that decides."`
	Why     string `json:"why"`
}

// UserParams is a request about one user.
type UserParams struct {
	User string `path:"user" doc:"Its name, percent-encoded."`
}

func (a *api) ofAccounts() {
	const u, r = prefix + "users", prefix + "access/rules"
	serve(a, endpoint{request: "GET " + u, role: Viewer, about: "The users of the password file, by name"}, a.accounts)
	act(a, endpoint{request: "PUT " + u + "/{user}", role: Admin, about: "Make or change a user, in the password file and at once"}, a.setAccount)
	act(a, endpoint{request: "DELETE " + u + "/{user}", role: Admin, about: "Remove a user; its connections end"}, a.removeAccount)
	serve(a, endpoint{request: "GET " + r, role: Viewer, about: "The file of rules"}, a.rules)
	serve(a, endpoint{request: "PUT " + r, role: Admin, about: "Check other rules, write them to the file, and put them into effect", most: 1 << 20}, a.setRules)
	serve(a, endpoint{request: "GET " + prefix + "access/test", role: Viewer, about: "May a client do something, and which rule says so"}, a.ask)
	serve(a, endpoint{request: "GET " + prefix + "audit", role: Admin, about: "Who has changed what over this API since the node started, the latest first"}, a.deeds)
}

var (
	errNoUserFile   = errors.New("the node has no password file: access.users names one")
	errRulesChanged = errors.New("somebody has changed the rules meanwhile")
)

func (a *api) accounts(_ context.Context, in *Paging) (page Page[Account], err error) {
	var all []Account
	if path := a.Access().Users; path != "" { // else there are none
		f, err := access.OpenUsers(path)
		if err != nil {
			return page, Conflict(err)
		}
		for _, u := range f.Users() {
			all = append(all, Account{Name: u.Name, Groups: append([]string{}, u.Groups...), Superuser: u.Superuser})
		}
	}
	return pageOf(all, in, func(u Account) string { return u.Name }), nil
}

func (a *api) setAccount(_ context.Context, in *struct {
	UserParams
	Body AccountChange
}) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	name, c := in.User, &in.Body
	var hash access.PasswordHash
	if c.Password != "" { // which takes time, before others wait for the file
		hash = access.HashPassword([]byte(c.Password))
	}
	return a.editUsers(func(f *access.UserFile) error {
		u := &access.User{Name: name, Hash: hash, Groups: c.Groups, Superuser: c.Superuser}
		if old := f.Find(name); hash == "" && old != nil {
			u.Hash = old.Hash
		} else if hash == "" {
			return Invalid("password: a new user needs one")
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
			return NotFound("there is no user %s", in.User)
		}
		return nil
	})
}

// editUsers changes the password file, and has the node read it. The files are the one place for
// users and rules, as they are for millrace user.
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

func (a *api) rules(context.Context, *struct{}) (f RuleFile, err error) {
	if f.Path = a.Access().Rules; f.Path == "" {
		return f, NotFound("there are no rules: access.rules names no file")
	}
	text, err := os.ReadFile(f.Path)
	f.Text, f.Version = access.ShownRules(string(text), f.Path), versionOf(text)
	return f, err
}

// versionOf tells texts apart.
func versionOf(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}

func (a *api) setRules(ctx context.Context, in *struct{ Body RuleChange }) (f RuleFile, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := &in.Body
	if f, err = a.rules(ctx, nil); err != nil {
		return f, err
	}
	if _, err := access.ParseRules([]byte(c.Text), f.Path); err != nil {
		return f, Invalid("%v", err)
	}
	err = access.EditFile(f.Path, func(old []byte) ([]byte, error) {
		if versionOf(old) != c.Version {
			return nil, Conflict(errRulesChanged)
		}
		text, err := access.WrittenRules(c.Text, string(old), f.Path)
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
	return a.rules(ctx, nil)
}

func (a *api) ask(_ context.Context, q *Question) (v Verdict, err error) {
	if given := slices.DeleteFunc([]string{q.Publish, q.Subscribe, q.Receive}, func(s string) bool { return s == "" }); len(given) != 1 {
		return v, Invalid("one of the parameters publish, subscribe and receive is wanted")
	}
	at, err := netip.ParseAddr(q.Address)
	if err != nil {
		return v, Invalid("parameter address: %q is no address like 10.0.0.7", q.Address)
	}
	files := a.Access()
	asked := access.PermissionQuery{
		Client:  rules.Client{ID: q.Client, User: q.User, Groups: q.Groups, Listener: q.Listener, Address: at},
		Publish: q.Publish, Subscribe: q.Subscribe, Receive: q.Receive, ConsumerGroup: q.ConsumerGroup, QoS: q.QoS, Retain: q.Retain,
	}
	if err := asked.Join(files.Users); err != nil {
		return v, err
	}
	d, err := asked.Ask(files.Rules)
	return Verdict{Allowed: d.Allowed, Part: d.Part, Rule: d.Rule, Why: d.Why}, err
}
