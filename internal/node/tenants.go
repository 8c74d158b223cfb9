package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/node/metering"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// openLedger reads the traffic counters of the tenants.
func (n *Node) openLedger() (err error) {
	n.ledger, err = metering.Open(n.store.Dir, n.store.Member.ID().Node, n.countTenantTraffic)
	if err != nil {
		return fmt.Errorf("failed to read the traffic counters of tenants: %w; restore the file, or delete it to count from zero", err)
	}
	n.tenants = admin.NewTenantWork(n.ledger, admin.TenantUsers{CheckRemoval: n.checkUserRemoval, Remove: n.removeUsersOf}, n.log)
	return nil
}

func (n *Node) countTenantTraffic() map[tenant.ID]metering.Counters {
	all := map[tenant.ID]metering.Counters{}
	for _, u := range n.broker.Tenants.Usage() {
		all[tenant.ID(u.Tenant)] = metering.Counters{u.MessagesIn, u.MessagesOut, u.BytesIn, u.BytesOut}
	}
	return all
}

// openBans applies the bans, and the suspensions and deletions of tenants.
func (n *Node) openBans() {
	n.bans = bans.Open(n.store.Replicas, n.broker, n.poller.Clock(), n.log, func(t tenant.ID, deletion uint64) {
		n.ledger.Reset(t, deletion)
		n.broker.Tenants.ForgetDiagnostics(t)
	})
	n.startRevocationSweep()
}

func usersOf(f *users.File, t tenant.ID) []*users.User {
	return slices.Collect(f.Users(users.Query{Tenant: string(t)}))
}

func (n *Node) hasUsersOf(t tenant.ID) bool {
	return n.access.Authenticator != nil && len(usersOf(n.access.CopyUsers(), t)) > 0
}

var errCertificatesEscape = errors.New("without the tenant's users, certificates with their names would log in outside the tenant; " +
	"set access.tenant: ${tenant}, which refuses them")

// certificatesCanEscape reports whether a client that logs in with a certificate gets its tenant
// only from its user. If that user is removed, the certificate logs in outside the tenant.
func certificatesCanEscape(settings *config.Access) bool {
	return settings.CertificateUser != "none" && !strings.Contains(settings.Tenant, "${")
}

// checkRemovedUsers returns an error if edited removes a user of a tenant, and a certificate with
// that user's name could then log in outside the tenant. The caller must hold n.reload.
func (n *Node) checkRemovedUsers(edited *users.File) error {
	if !certificatesCanEscape(&n.config.Access) {
		return nil
	}
	for u := range n.access.CopyUsers().Users(users.Query{}) {
		if u.Tenant != "" && u.Tenant != "*" && edited.Find(u.Name) == nil {
			return admin.Conflict(fmt.Errorf("without the user %s, a certificate with that name would log in outside the tenant %s; "+
				"ban the user, or first set access.tenant: ${tenant}, which refuses such a certificate", u.Name, u.Tenant))
		}
	}
	return nil
}

// checkUserRemoval returns an error if the users of a tenant cannot be deleted. That is the case if
// the password file defines one of them, or if their certificates could then log in outside the
// tenant.
func (n *Node) checkUserRemoval(t tenant.ID) error {
	n.reload.Lock()
	settings, file := n.config.Access, n.applied.users.Name
	n.reload.Unlock()
	for _, u := range usersOf(n.access.CopyUsers(), t) {
		if u.IsFromFile {
			return fmt.Errorf("the tenant's user %s comes from the password file %s; to remove it first, %s", u.Name, file, n.explainFileChange())
		}
	}
	if certificatesCanEscape(&settings) && n.hasUsersOf(t) {
		return errCertificatesEscape
	}
	return nil
}

// removeUsersOf deletes a tenant's users. It fails if the password file has one.
func (n *Node) removeUsersOf(ctx context.Context, t tenant.ID) error {
	if !n.hasUsersOf(t) {
		return nil
	}
	return n.EditUsers(ctx, func(f *users.File) error {
		for _, u := range usersOf(f, t) {
			f.Remove(u.Name)
		}
		return nil
	})
}
