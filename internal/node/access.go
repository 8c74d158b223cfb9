package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/accessfiles"
	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/storage"
)

// loginOptions says in the words of access what the configuration says. A node that keeps nothing
// has no folder to look for users in.
func loginOptions(cfg *config.Config, keeps bool) access.LoginOptions {
	a, t, c := &cfg.Access, &cfg.Access.JWT, &cfg.Access.HTTP
	o := access.LoginOptions{
		Anonymous: access.AnonymousPolicy(a.Anonymous), Users: a.Users, Revoked: a.CRL, Order: a.Order,
		Token: access.JWTOptions{
			Secret: t.Secret, Keys: t.Keys, Issuer: t.Issuer, Audience: t.Audience,
			UserClaim: t.UserClaim, ClientClaim: t.ClientClaim, GroupsClaim: t.GroupsClaim,
		},
		Callout: access.HTTPAuthOptions{URL: c.URL, Method: c.Method, Fields: c.Fields, Authorization: c.Authorization, Timeout: c.Timeout, CA: c.CA},
	}
	if a.CertificateUser != "none" {
		o.CertificateUser = a.CertificateUser
	}
	if o.Users == "" && keeps {
		o.Users, o.MayLack = accessfiles.Users(cfg, true), true
	}
	return o
}

// accessFiles are the paths of the files that say who may connect and do what, for who wants to
// change them.
func (n *Node) accessFiles() (files admin.AccessInfo) {
	n.reload.Lock()
	defer n.reload.Unlock()
	if n.access.Authenticator == nil {
		return files
	}
	files.Users = absolute(accessfiles.Users(n.config, n.keeps))
	files.Rules = absolute(accessfiles.Rules(n.config, n.keeps))
	if text, path := n.shared.Text(datadir.Users); text != nil {
		files.Users = absolute(path)
	}
	if text, path := n.shared.Text(datadir.Rules); text != nil {
		files.Rules = absolute(path)
	}
	return files
}

// absolute gives a path that is good wherever one stands; "" for none.
func absolute(path string) string {
	if path == "" {
		return ""
	}
	if whole, err := filepath.Abs(path); err == nil {
		return whole
	}
	return ""
}

// usersElsewhere is a file of users without any: it keeps everybody out whom no other setting lets
// in.
const usersElsewhere = "# The node that this was saved of had no users of its own, and did not let in who is nobody.\n"

// savedAccess gives the users and the rules for a backup, wherever they are. What let nobody in
// without a name does not when it is restored.
func (n *Node) savedAccess() ([]storage.BackupTextFile, error) {
	n.reload.Lock()
	defer n.reload.Unlock()
	if n.access.Authenticator == nil {
		return nil, nil
	}
	var users, rules storage.BackupTextFile
	var err, wrong error
	users.Name, users.Text, err = n.shared.Saved(datadir.Users, accessfiles.Users(n.config, n.keeps))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if users.Name == "" && (n.access.Knows() || n.config.Access.Anonymous == "false") {
		users = storage.BackupTextFile{Name: datadir.Users, Text: usersElsewhere}
	}
	rules.Name, rules.Text, wrong = n.shared.Saved(datadir.Rules, accessfiles.Rules(n.config, n.keeps))
	all := slices.DeleteFunc([]storage.BackupTextFile{users, rules}, func(f storage.BackupTextFile) bool { return f.Name == "" })
	return all, errors.Join(err, wrong)
}

// Admits says in a few words who may connect; "" if WithAccess decides.
func (n *Node) Admits() string {
	if n.access.Authenticator == nil {
		return ""
	}
	return n.access.Admits()
}

// openAccess makes the Access of a node that was given no other.
func openAccess(cfg *config.Config, log *slog.Logger, o *options) (defaultAccess, error) {
	if o.access != nil {
		return defaultAccess{}, nil
	}
	l, err := access.OpenLogins(loginOptions(cfg, o.disk.Lasting()), log)
	if err != nil {
		return defaultAccess{}, fmt.Errorf("access: %w", err)
	}
	set, err := readRules(cfg, o.disk.Lasting(), nil)
	if err != nil {
		return defaultAccess{}, err
	}
	c := defaultAccess{Authenticator: l, rules: new(access.Rules), listeners: loginsOf(cfg)}
	c.authors = access.NewRetainedAuthorChecker(l, c.rules)
	c.rules.Set(set)
	o.access = c
	return c, nil
}

// readRules reads the rules of the cluster or, without one, those of the node; nil if there are
// none.
func readRules(cfg *config.Config, keeps bool, shared *accessfiles.ClusterSync) (*rules.Set, error) {
	if text, path := shared.Text(datadir.Rules); text != nil {
		return access.ParseRules([]byte(*text), path)
	}
	path := accessfiles.Rules(cfg, keeps)
	if path == "" {
		return nil, nil
	}
	s, err := access.ReadRules(path)
	if err != nil {
		return nil, fmt.Errorf("access.rules: %w", err)
	}
	return s, nil
}

// defaultAccess is the broker.Access of a node unless the program that embeds it gives another.
type defaultAccess struct {
	*access.Authenticator
	rules     *access.Rules
	authors   *access.RetainedAuthorChecker
	listeners listenerLogins
}

func (c defaultAccess) Connect(ctx context.Context, p *broker.ClientIdentity, password []byte) (broker.Rights, error) {
	if c.listeners.unasked(p) {
		return c.rights(p), nil
	}
	if err := c.Login(ctx, p, password); err != nil {
		return nil, err
	}
	return c.rights(p), c.listeners.check(p)
}

func (c defaultAccess) Recall(p *broker.ClientIdentity, password []byte) (rights broker.Rights, known bool, err error) {
	if c.listeners.unasked(p) {
		return c.rights(p), true, nil
	}
	if known, err = c.Authenticator.Recall(p, password); !known || err != nil {
		return nil, known, err
	}
	return c.rights(p), true, c.listeners.check(p)
}

// Encode implements broker.IdentityCodec.
func (c defaultAccess) Encode(p *broker.ClientIdentity, plain bool) ([]byte, error) {
	return p.Encode(plain)
}

// Decode implements broker.IdentityCodec.
func (c defaultAccess) Decode(peer []byte) (*broker.ClientIdentity, broker.Rights, error) {
	p, err := c.Authenticator.DecodePeer(peer)
	if err != nil {
		return nil, nil, err
	}
	return p, c.rights(p), nil
}

// Author implements broker.RetainedAuthorCheck.
func (c defaultAccess) Author(p *broker.ClientIdentity) string { return p.Author() }

// StillMay implements broker.RetainedAuthorCheck.
func (c defaultAccess) StillMay(author string, topic []byte, qos byte, retain bool) bool {
	return c.authors.StillMay(author, topic, qos, retain)
}

// reload takes over other settings, and reads the files again. After an error all is as it was.
func (c defaultAccess) reload(cfg *config.Config, keeps bool, shared *accessfiles.ClusterSync) error {
	set, err := readRules(cfg, keeps, shared)
	if err != nil {
		return err
	}
	o := loginOptions(cfg, keeps)
	if text, path := shared.Text(datadir.Users); text != nil {
		o.Users, o.UsersText = path, text
	}
	if err = c.Reload(o); err != nil {
		return err
	}
	c.rules.Set(set)
	return nil
}

// warn says if there are rules for users, and none can be had.
func (c defaultAccess) warn(log *slog.Logger) {
	if place := c.rules.Named(); place != "" && !c.Knows() {
		log.Warn(fmt.Sprintf(vainRule, place))
	}
}

// Review implements broker.RightsRechecker.
func (c defaultAccess) Review(p *broker.ClientIdentity) (broker.Rights, error) {
	if err := c.Stands(p); err != nil {
		return nil, err
	}
	return c.rights(c.Today(p)), nil
}

func (c defaultAccess) rights(p *broker.ClientIdentity) broker.Rights {
	if r := c.rules.For(p); r != nil {
		return r
	}
	return nil
}

func (c defaultAccess) Prove(p *broker.ClientIdentity, method string) (session.Mechanism, error) {
	return c.Begin(p, method)
}

func (c defaultAccess) Proven(p *broker.ClientIdentity) broker.Rights { return c.rights(p) }
