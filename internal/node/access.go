package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// loginOptions converts the access settings to access.LoginOptions, without the users.
func loginOptions(cfg *config.Config) access.LoginOptions {
	a, t, c, z := &cfg.Access, &cfg.Access.JWT, &cfg.Access.HTTP, &cfg.Access.Authorization.HTTP
	o := access.LoginOptions{
		Anonymous: access.AnonymousPolicy(a.Anonymous), Revoked: a.CRL, Order: a.Order, Unavailable: cfg.ListUnresolved(),
		Token: access.JWTOptions{
			Secret: string(t.Secret), Keys: string(t.Keys), Issuer: t.Issuer, Audience: t.Audience,
			UserClaim: t.UserClaim, ClientClaim: t.ClientClaim, GroupsClaim: t.GroupsClaim,
			MatchUser: t.MatchUser, DeviceClaim: t.DeviceClaim, GroupsSeparator: t.GroupsSeparator,
		},
		Callout: access.HTTPAuthOptions{
			URL: string(c.URL), Method: c.Method, Fields: c.Fields, Timeout: c.Timeout, CA: c.CA, MaxConcurrency: c.MaxConcurrency,
			Encoding: c.Encoding, Response: c.Response, Headers: c.Headers, HeaderFiles: c.HeaderFiles,
			Authorization: string(c.Authorization), SuperuserURL: string(c.SuperuserURL),
		},
		Authorizer: access.HTTPAuthOptions{
			URL: string(z.URL), Method: z.Method, Fields: z.Fields, Timeout: z.Timeout, CA: z.CA, MaxConcurrency: z.MaxConcurrency,
			Encoding: z.Encoding, Response: z.Response, Headers: z.Headers, HeaderFiles: z.HeaderFiles, DeniesWildcards: !z.Wildcards,
			SuperuserURL: string(z.SuperuserURL),
		},
		PostgreSQL: a.PostgreSQL, Cache: a.Cache, SourceOrder: a.Authorization.Order, AllowsUnmatched: a.Authorization.NoMatch == "allow",
		Tenant: a.Tenant, ClientIDPattern: a.ClientIDPattern, Listeners: map[string]access.ListenerBinding{},
	}
	for name, l := range cfg.Listeners {
		o.Listeners[name] = access.ListenerBinding{Tenant: l.Tenant, ClientID: l.ClientID, Address: l.Address}
		if l.TLS.ClientCA != "" {
			o.ClientCAs = append(o.ClientCAs, l.TLS.ClientCA)
		}
	}
	for _, q := range cfg.Quotas {
		o.QuotasNameGroups = o.QuotasNameGroups || len(q.Groups) > 0
	}
	if a.CertificateUser != "none" {
		o.CertificateUser = a.CertificateUser
	}
	return o
}

// retireUnusedFiles appends ".unused" to the names of the outdated password and ACL files in the
// data directory, so that they cannot take effect again; see configuration.Own.ListUnusedFiles.
func (n *Node) retireUnusedFiles(own *configuration.Own) error {
	if !n.hasDataDir {
		return nil
	}
	for _, path := range own.ListUnusedFiles() {
		if err := os.Rename(path, path+".unused"); err != nil {
			return err
		}
		n.log.Info("renamed an access file that another one has replaced", "file", path, "to", path+".unused")
	}
	return nil
}

// accessFilesForBackup returns the password file and the ACL file for a backup, regardless of where
// they are stored. If the node refuses anonymous clients but has no password file, the backup gets
// an empty password file, so that the restored node also refuses anonymous clients.
func (n *Node) accessFilesForBackup() ([]storage.BackupTextFile, error) {
	n.reload.Lock()
	defer n.reload.Unlock()
	all := appendAccessFile(nil, datadir.Users, n.applied.users)
	if !n.access.HasUsers() && (n.access.HasLoginMethods() || n.config.Access.Anonymous == "false" && !n.access.hasExternal) {
		all = appendAccessFile(all, datadir.Users, configuration.AccessFile{Name: datadir.Users, Text: configuration.EmptyUsersFile})
	}
	return appendAccessFile(all, datadir.Rules, n.applied.rules), nil
}

// appendAccessFile adds a file to those of a backup, unless it is the zero value.
func appendAccessFile(all []storage.BackupTextFile, name string, f configuration.AccessFile) []storage.BackupTextFile {
	if f.Name == "" {
		return all
	}
	return append(all, storage.BackupTextFile{Name: name + formatOf(f.Name), Text: f.Text})
}

// formatOf returns the format of a file as a normalized extension: ".yaml", ".json" or "". It must
// agree with package access.
func formatOf(path string) string {
	switch format := strings.ToLower(filepath.Ext(path)); format {
	case ".yaml", ".yml":
		return ".yaml"
	case ".json":
		return format
	}
	return ""
}

// Admits returns a short description of the clients that may connect.
func (n *Node) Admits() string {
	switch {
	case !n.access.hasExternal:
		return n.access.AccessSummary()
	case n.access.HasLoginMethods():
		return n.access.AccessSummary() + ", if the embedding program accepts them"
	}
	return "clients that the embedding program accepts"
}

// openAccess creates and returns the built-in authentication and ACL. It also sets o.access, either
// to the built-in implementation alone or, if WithAccess was used, to a combination of both.
func openAccess(cfg *config.Config, log *slog.Logger, o *options) (defaultAccess, error) {
	if o.access != nil && o.forwarded == nil && cfg.Cluster.Address != "" {
		return defaultAccess{}, errNoForwardedRights
	}
	// Refuse all clients until Node.configure applies the access settings.
	l, err := access.OpenLogins(access.LoginOptions{Anonymous: access.AnonymousNobody}, log)
	if err != nil {
		return defaultAccess{}, err
	}
	c := defaultAccess{Authenticator: l, rules: access.NewRules(l), listeners: newListenerLogins(cfg), hasExternal: o.access != nil, dialer: o.network}
	c.authors = access.NewAuthorChecker(l, c.rules)
	if c.hasExternal {
		o.access = &externalAccess{builtin: c, program: o.access, forwarded: o.forwarded}
	} else {
		o.access = c
	}
	return c, nil
}

// defaultAccess is the built-in broker.Access. An embedding program can extend it with WithAccess.
type defaultAccess struct {
	*access.Authenticator
	rules     *access.Rules
	authors   *access.AuthorChecker
	listeners *listenerLogins
	// hasExternal reports whether an embedding program also authenticates clients.
	hasExternal bool
	dialer      access.Dialer // nil means the operating system's network
}

// skipLogin begins a login. It reports whether the client's listener skips authentication, and if
// so returns the result.
func (a defaultAccess) skipLogin(p *broker.ClientIdentity) (rights broker.Rights, skipped bool, err error) {
	if p.Listener == access.KeyListener {
		rights, err = a.logInKey(p)
		return rights, true, err
	}
	a.ReplaceClientID(p)
	if !a.listeners.acceptWithoutLogin(p) {
		return nil, false, nil
	}
	rights, err = a.finishLogin(p)
	return rights, true, err
}

// logInKey returns the rights of a client of access.KeyListener.
func (a defaultAccess) logInKey(p *broker.ClientIdentity) (broker.Rights, error) {
	if a.hasExternal {
		return nil, errors.New("the embedding program authenticates clients")
	}
	if err := a.LogInKey(p); err != nil {
		return nil, err
	}
	return a.Review(p)
}

func (a defaultAccess) Connect(ctx context.Context, p *broker.ClientIdentity, password []byte) (broker.Rights, error) {
	if rights, skipped, err := a.skipLogin(p); skipped {
		return rights, err
	}
	if err := a.Login(ctx, p, password); err != nil {
		return nil, err
	}
	return a.finishLogin(p)
}

func (a defaultAccess) finishLogin(p *broker.ClientIdentity) (broker.Rights, error) {
	if err := a.AssignTenant(p); err != nil {
		return nil, err
	}
	return a.Review(p)
}

func (a defaultAccess) Recall(p *broker.ClientIdentity, password []byte) (rights broker.Rights, known bool, err error) {
	rights, known, err = a.skipLogin(p)
	if known {
		return rights, true, err
	}
	known, err = a.Authenticator.LoginCached(p, password)
	if !known || err != nil {
		return nil, known, err
	}
	rights, err = a.finishLogin(p)
	return rights, true, err
}

// Encode implements broker.IdentityCodec.
func (a defaultAccess) Encode(p *broker.ClientIdentity) ([]byte, error) {
	return a.EncodeIdentity(p)
}

// Decode implements broker.IdentityCodec.
func (a defaultAccess) Decode(peer []byte) (*broker.ClientIdentity, error) {
	return a.DecodeIdentity(peer)
}

// Author implements broker.RetainedAuthorCheck.
func (a defaultAccess) Author(p *broker.ClientIdentity, will bool) string { return p.Author(will) }

// StillMay implements broker.RetainedAuthorCheck.
func (a defaultAccess) StillMay(author string, topic []byte, qos byte, retain bool) bool {
	return a.authors.CanPublish(author, topic, qos, retain)
}

// RestoreRights implements broker.RightsRestorer.
func (a defaultAccess) RestoreRights(encoded string) *access.StoredRights {
	return a.Authenticator.RestoreRights(encoded, a.rules)
}

// ImportedRights implements broker.RightsRestorer.
func (a defaultAccess) ImportedRights(p *broker.ClientIdentity) string {
	if a.listeners.hasMode("off") { // the client may be exempt from the rules
		return ""
	}
	return a.Authenticator.ImportedRights(p, a.rules)
}

// reload applies new access settings, users and ACL rules. On error, the previous ones stay in
// effect.
func (a defaultAccess) reload(cfg *config.Config, unavailable map[string]error, source users.Input, set *rules.Set) error {
	o := loginOptions(cfg)
	o.Unavailable = unavailable
	o.Users, o.External, o.Callout.Dialer, o.Authorizer.Dialer = source, a.hasExternal, a.dialer, a.dialer
	if err := a.Reload(o); err != nil {
		return err
	}
	a.rules.Set(set)
	a.listeners.set(cfg)
	return nil
}

// warnIfNoUsers logs a warning if an ACL rule names users or groups but no authentication method is
// configured.
func (a defaultAccess) warnIfNoUsers(log *slog.Logger) {
	if place := a.rules.FirstUserRule(); place != "" && !a.HasLoginMethods() && !a.hasExternal {
		log.Warn(fmt.Sprintf(noUsersWarning, place))
	}
}

// Review implements broker.RightsRechecker. It is the only source of a client's rights: every login
// ends with it too.
func (a defaultAccess) Review(p *broker.ClientIdentity) (broker.Rights, error) {
	p, err := a.Authenticator.Review(p)
	if err == nil && !p.Forwarded {
		err = cmp.Or(a.listeners.check(p), a.rules.CheckGroupsKnown(p))
	}
	if err != nil {
		return nil, err
	}
	if r := a.SourceRights(p, a.rules); r != nil {
		return r, nil
	}
	if r := a.rules.For(p); r != nil {
		return r, nil
	}
	return nil, nil
}

// Prove starts MQTT 5 enhanced authentication. Enhanced authentication verifies a password, so
// Prove fails on a listener that accepts only client certificates.
func (a defaultAccess) Prove(p *broker.ClientIdentity, method string) (session.Mechanism, error) {
	if a.listeners.modeOf(p.Listener) == "certificate" {
		return nil, errCertificateRequired
	}
	return a.BeginEnhancedAuth(p, method)
}

func (a defaultAccess) Proven(p *broker.ClientIdentity) (broker.Rights, error) {
	a.ReplaceClientID(p)
	return a.finishLogin(p)
}
