package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// UserFilter holds the query parameters that select users.
type UserFilter struct {
	Search string `query:"search" doc:"Only users whose name contains this text."`
	Group  string `query:"group" doc:"Only members of this group."`
	Tenant string `query:"tenant" doc:"Only users of this tenant."`
}

// Question holds the parameters of a permission test. Exactly one of Publish, Subscribe and Receive
// must be set.
type Question struct {
	User          string   `query:"user" doc:"User name. The user's groups are looked up."`
	Client        string   `query:"client" default:"client"`
	Address       string   `query:"address" default:"127.0.0.1"`
	Listener      string   `query:"listener" default:"mqtt"`
	Groups        []string `query:"group" doc:"Additional groups of the user."`
	Tenant        string   `query:"tenant" doc:"Tenant of the client. The default is the user's."`
	Names         []string `query:"certificate" doc:"Names in the client's TLS certificate."`
	Attributes    []string `query:"attribute" doc:"Client attributes, such as token claims, as NAME=VALUE."`
	Publish       string   `query:"publish" doc:"Topic to test publishing to."`
	Subscribe     string   `query:"subscribe" doc:"Topic filter to test subscribing to."`
	Receive       string   `query:"receive" doc:"Topic to test receiving a message from."`
	ConsumerGroup string   `query:"consumer_group" default:"default" doc:"Consumer group, when testing a subscription to a queue."`
	QoS           uint8    `query:"qos" maximum:"2"`
	Retain        bool     `query:"retain"`
}

// UserParams holds the path parameter that identifies a user.
type UserParams struct {
	User string `path:"user" doc:"User name, percent-encoded."`
}

func (a *api) registerAccountEndpoints() {
	const u, r = prefix + "users", prefix + "access/rules"
	registerJSON(a, endpoint{request: "GET " + u, role: adminauth.Viewer, summary: "List the users, sorted by name"}, a.listAccounts)
	registerStream(a, endpoint{request: "POST " + prefix + "user-import", role: adminauth.Admin, summary: "Create, update or remove the users in a CSV file, all or none", accepts: "text/csv", returns: reflect.TypeFor[adminapi.Imported](), timeout: noTimeout}, "application/json", a.importUsers)
	registerStream(a, endpoint{request: "GET " + prefix + "user-export", role: adminauth.Admin, summary: "Export users with their password hashes as CSV", timeout: noTimeout}, "text/csv", a.exportUsers)
	registerJSON(a, endpoint{request: "GET " + u + "/{user}", role: adminauth.Viewer, summary: "Get a user"}, a.getAccount)
	registerAction(a, endpoint{request: "PUT " + u + "/{user}", role: adminauth.Admin, summary: "Create or update a user; takes effect immediately", timeout: longTimeout}, a.setAccount)
	registerAction(a, endpoint{request: "DELETE " + u + "/{user}", role: adminauth.Admin, summary: "Delete a user and close the user's connections", timeout: longTimeout}, a.removeAccount)
	a.registerUserMessageEndpoints()
	registerJSON(a, endpoint{request: "GET " + r, role: adminauth.Viewer, summary: "Get the ACL file"}, a.getRules)
	registerJSON(a, endpoint{request: "PUT " + r, role: adminauth.Admin, summary: "Validate, save and apply new ACL rules", maxBodyBytes: 1 << 20}, a.setRules)
	registerJSON(a, endpoint{request: "GET " + prefix + "access/test", role: adminauth.Viewer, summary: "Test a client's permissions and show the deciding ACL rule"}, a.testPermissions)
	registerJSON(a, endpoint{request: "GET " + prefix + "audit", role: adminauth.Admin, summary: "List the audit log: changes made through the admin API on all nodes, newest first. Each node reports only the changes made since its last start"}, a.listAudit)
}

var errRulesChanged = errors.New("the ACL rules have changed since you read them; fetch them and try again")

// findUsers returns the matching users whose names sort after a cursor.
func (a *api) findUsers(in *UserFilter, after string) iter.Seq[*users.User] {
	return a.Users.CopyUsers().Users(users.Query{After: after, Search: in.Search, Group: in.Group, Tenant: in.Tenant})
}

func (a *api) listAccounts(ctx context.Context, in *struct {
	UserFilter
	Paging
}) (page adminapi.Page[adminapi.Account], err error) {
	var some []adminapi.Account
	for u := range a.findUsers(&in.UserFilter, in.After) {
		if callerFromContext(ctx).provisioner.Has(u) {
			some = append(some, adminapi.DescribeUser(u))
		}
		if len(some) > in.Limit {
			break
		}
	}
	return paginate(some, &in.Paging, func(u adminapi.Account) string { return u.Name }), nil
}

func (a *api) getAccount(_ context.Context, in *UserParams) (out adminapi.Account, err error) {
	u := a.Users.CopyUsers().Find(in.User)
	if u == nil {
		return out, NotFound("user %s not found", in.User)
	}
	out = adminapi.DescribeUser(u)
	out.Version = accountVersion(u)
	return out, nil
}

// accountVersion returns the version of a user, which may be nil. It does not depend on the
// password, which an update keeps unless it has a new one.
func accountVersion(u *users.User) string {
	if u == nil {
		return ""
	}
	return versionOf(adminapi.DescribeUser(u))
}

func (a *api) exportUsers(w http.ResponseWriter, _ *http.Request, in *UserFilter) {
	w.Header().Set("Content-Type", "text/csv; charset=utf-8")
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Hour))
	_ = users.Export(w, a.findUsers(in, "")) // the client may have disconnected
}

// The limits of an import's body. A million exported users take about 128 MiB.
const maxImportBytes, maxProvisionerImportBytes = 256 << 20, 4 << 20

func (a *api) importUsers(w http.ResponseWriter, r *http.Request, in *struct {
	Mode        string `query:"mode" enum:"create,update,upsert,remove" default:"create" doc:"What to do with each user. 'create' fails if the user exists. 'update' and 'remove' fail if it does not."`
	Generate    bool   `query:"generate" doc:"Whether to generate a password for each row without one. The response lists them in 'passwords'."`
	FastHash    bool   `query:"fast_hash" doc:"Whether the given passwords are random and at least 20 characters long, so that they need no slow hash."`
	OldPassword string `query:"old_password" enum:"keep_connections,revoke,keep" default:"keep_connections" doc:"What becomes of a replaced password. 'keep_connections' refuses new logins with it. 'revoke' also closes its connections, and ends a rotation. 'keep' begins a rotation, during which both passwords are valid."`
}) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
	ctx, o := r.Context(), users.ImportOptions{Mode: users.ImportMode(in.Mode), Generate: in.Generate, FastHash: in.FastHash}
	var affected adminapi.AffectedConnections
	scope, limit := callerFromContext(ctx).provisioner, int64(maxImportBytes)
	if scope != nil {
		limit = maxProvisionerImportBytes
	}
	b, err := users.ReadBatch(ctx, http.MaxBytesReader(w, r.Body, limit), o)
	if err != nil {
		err = Invalid("%v", err)
	} else if i := slices.IndexFunc(b.Rows, func(row users.BatchRow) bool { return scope != nil && row.Hash.IsExpensive() }); i >= 0 {
		err = forbidden("line %d: the hash would slow down other logins, so only an admin can import it", b.Rows[i].Line)
	} else if b.OldPassword, err = a.adaptToLevel(users.OldPassword(in.OldPassword)); err == nil && len(b.Rows) > 0 {
		scope.AddDefaults(b)
		affected = a.countAffected(ctx, b)
		names := make([]string, len(b.Rows))
		for i := range b.Rows {
			names[i] = b.Rows[i].Name
		}
		callerFromContext(ctx).addAuditField("mode", in.Mode)
		callerFromContext(ctx).addAuditField("users", listFirst(names))
		err = a.editUsers(ctx, names, func(f *users.File) error {
			if err := b.Apply(f); err != nil {
				return Invalid("%v", err)
			}
			return context.Cause(ctx)
		})
	}
	if err != nil {
		writeFailure(w, a.toFailure(ctx, err))
		return
	}
	result := adminapi.DescribeImport(b)
	result.AffectedConnections = affected
	_ = encode(w, result)
}

func (a *api) setAccount(ctx context.Context, in *struct {
	UserParams
	VersionParam
	ConfirmLockoutParam
	Create      bool   `query:"create" doc:"Whether to fail with status 409 if the user already exists."`
	OldPassword string `query:"old_password" enum:"revoke,keep_connections,keep" doc:"What becomes of a replaced password, as in user-import. The default for a new password is 'revoke'."`
	Body        adminapi.AccountChange
}) error {
	name, c, scope := in.User, &in.Body, callerFromContext(ctx).provisioner
	if c.Tenant != nil && *c.Tenant == "" {
		return adminapi.ErrEmptyTenant
	}
	if scope != nil && scope.Tenant != "" {
		c.Tenant = cmp.Or(c.Tenant, new(string(scope.Tenant)))
	}
	var hash users.PasswordHash
	what := users.KeepConnections
	// Hashing is slow, so do it before locking the users. A script may repeat the current password.
	// The duration shows whether the password is right, so a key compares only its own users.
	if current := a.Users.CopyUsers().Find(name); c.Password != "" && current != nil && scope.Has(current) && current.Hash.Verify([]byte(c.Password)) {
		hash = current.Hash
	} else if c.Password != "" {
		hash, what = users.HashPassword([]byte(c.Password)), users.RevokeOld
	}
	what, err := a.adaptToLevel(cmp.Or(users.OldPassword(in.OldPassword), what))
	if err != nil {
		return err
	}
	defer a.beginUpdate()()
	return a.editUsers(ctx, []string{name}, func(f *users.File) error {
		u := &users.User{Name: name, Hash: hash, Groups: c.Groups, Superuser: c.Superuser}
		old := f.Find(name)
		if err := in.VersionParam.check("user "+name, accountVersion(old)); err != nil {
			return err
		}
		if c.Tenant != nil && *c.Tenant != users.UnsetTenant {
			u.Tenant = *c.Tenant
		} else if c.Tenant == nil && old != nil {
			u.Tenant = old.Tenant
		}
		if old != nil && in.Create {
			return &adminapi.Failure{Message: "user " + name + " already exists; edit that user, or choose another name", Code: "exists", Status: http.StatusConflict}
		} else if old != nil {
			if err := u.InheritPassword(old, what); err != nil {
				return Invalid("%v", err)
			}
		} else if hash == "" {
			return Invalid("a password is required for a new user")
		}
		if err := f.Set(u); err != nil {
			return Invalid("%v", err)
		}
		if old != nil && !keepsRole(u, callerFromContext(ctx), a.Users.UsesTenants()) {
			return in.ConfirmLockoutParam.check(ctx, name)
		}
		return nil
	})
}

func (a *api) removeAccount(ctx context.Context, in *struct {
	UserParams
	ConfirmLockoutParam
	Purge bool `query:"purge" doc:"Whether to also delete the user's retained and queued messages, like DELETE user-messages. Otherwise its queued messages are still delivered."`
}) error {
	if in.Purge && callerFromContext(ctx).provisioner != nil {
		return forbidden("a key with the role provisioner cannot delete messages; omit the parameter purge")
	}
	if err := in.check(ctx, in.User); err != nil {
		return err
	}
	if err := a.removeUser(ctx, in.User); err != nil || !in.Purge {
		return err
	}
	if a.Member != nil { // the purge must follow the user's last message on every node
		noteUnconfirmed(ctx, a.Replicas.AwaitNodes(ctx)...)
	}
	callerFromContext(ctx).addAuditField("purge", "true")
	if err := a.purgeUsers(ctx, []string{in.User}); err != nil {
		return fmt.Errorf(`the user was deleted, but the purge did not finish; repeat it with "millrace user purge": %w`, err)
	}
	return nil
}

func (a *api) removeUser(ctx context.Context, name string) error {
	defer a.beginUpdate()()
	return a.editUsers(ctx, []string{name}, func(f *users.File) error {
		if !f.Remove(name) {
			return NotFound("user %s not found", name)
		}
		return nil
	})
}

func (a *api) getRules(context.Context, *struct{}) (adminapi.RuleFile, error) {
	current := a.Config.Read()
	f := current.Files[configuration.RulesKey]
	if f.Name == "" {
		return adminapi.RuleFile{}, NotFound("there are no ACL rules; set access.rules, or save the first ones")
	}
	return adminapi.RuleFile{Path: f.Name, Text: access.RedactRules(f.Text, f.Name), ReadOnly: current.IsFromFile(configuration.RulesKey), Version: contentVersion([]byte(f.Text))}, nil
}

func (a *api) setRules(ctx context.Context, in *struct{ Body adminapi.RuleChange }) (adminapi.RuleFile, error) {
	c := &in.Body
	_, err := a.ChangeConfig(ctx, callerFromContext(ctx).describe(), confirmationOf(false, c.Confirm), func(current *configuration.State) (configuration.Content, error) {
		next, old := current.Clone(), current.Files[configuration.RulesKey]
		if old.Name != "" && contentVersion([]byte(old.Text)) != c.Version || old.Name == "" && c.Version != "" {
			return next, Conflict(errRulesChanged)
		}
		name := cmp.Or(old.Name, "rules.yaml")
		text, err := access.UnredactRules(c.Text, old.Text, name)
		if err != nil {
			return next, Invalid("%v", err)
		}
		next.SetFile(configuration.RulesKey, configuration.NewFile(name, text))
		// A Mosquitto dynamic security file holds both the users and the ACL rules, so both
		// settings must get the new content.
		if next.Files[configuration.UsersKey] == old && old.Name != "" {
			next.SetFile(configuration.UsersKey, next.Files[configuration.RulesKey])
		}
		return next, nil
	})
	if err != nil {
		return adminapi.RuleFile{}, err
	}
	return a.getRules(ctx, nil)
}

func (a *api) testPermissions(_ context.Context, q *Question) (v adminapi.Verdict, err error) {
	if given := slices.DeleteFunc([]string{q.Publish, q.Subscribe, q.Receive}, func(s string) bool { return s == "" }); len(given) != 1 {
		return v, Invalid("set exactly one of the parameters 'publish', 'subscribe' and 'receive'")
	}
	at, err := netip.ParseAddr(q.Address)
	if err != nil {
		return v, Invalid("parameter address: %q is not an IP address such as 10.0.0.7", q.Address)
	}
	asked := access.PermissionQuery{
		Client:  rules.Client{ID: q.Client, User: q.User, Groups: q.Groups, Listener: q.Listener, Address: at, Tenant: q.Tenant},
		Publish: q.Publish, Subscribe: q.Subscribe, Receive: q.Receive, ConsumerGroup: q.ConsumerGroup, QoS: q.QoS, Retain: q.Retain,
	}
	asked.Client.Names, asked.Client.Attributes = q.Names, map[string]string{}
	for _, attribute := range q.Attributes {
		name, value, _ := strings.Cut(attribute, "=")
		asked.Client.Attributes[name] = value
	}
	asked.HasUsers, asked.External = a.Users.HasLoginMethods(), a.Users.HasAuthorizationSources()
	asked.AddUser(a.Users.CopyUsers())
	d := asked.Evaluate(a.Config.Read().Files[configuration.RulesKey].Name, a.Rules.FromFile())
	v = adminapi.Verdict{Allowed: d.Allowed, Partial: d.Part, Rule: d.Rule, Why: d.Why}
	v.Login, v.LoginWhy = a.predictLogin(&asked.Client)
	return v, nil
}

// predictLogin returns Verdict.Login and Verdict.LoginWhy.
func (a *api) predictLogin(c *rules.Client) (login, why string) {
	id := c.ID
	if c.Tenant != users.AllTenants {
		id = tenant.ID(c.Tenant).Qualify(id)
	}
	isCertain, refusal := a.Users.PredictRefusal(c.User, c.Address)
	switch refusal = cmp.Or(a.Broker.Access.CheckBans(id, c.User, c.Address), refusal); {
	case refusal != nil:
		if e, ok := errors.AsType[*mqtt.Error](refusal); ok {
			return "no", e.Reason
		}
		return "no", refusal.Error()
	case !isCertain:
		return "unknown", "that depends on a token, a certificate or an external service"
	}
	return "yes", ""
}
