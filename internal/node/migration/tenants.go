package migration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/mosquittodb"
)

// This file decides which items of a file belong to the task's tenant.

// NoMountPoint is the value of Task.MountPoint which states that Mosquitto had no mount point.
const NoMountPoint = "-"

// login identifies a client in the file. user is "" if the client will be anonymous.
type login struct{ clientID, user string }

func (c *converter) publisherOf(m *mosquittodb.StoredMessage) login {
	if c.Users != nil && !c.Users.HasLoginMethods() {
		return login{clientID: m.ClientID}
	}
	return login{m.ClientID, m.User}
}

func (c *converter) ownerOf(s *mosquittodb.StoredSession) login {
	if c.isAnonymous(s) {
		return login{clientID: s.ClientID}
	}
	return login{s.ClientID, s.User}
}

// predictLogins fills c.logins with the clients of the task's items.
func (c *converter) predictLogins(ctx context.Context, db *mosquittodb.Database) (err error) {
	if c.Users == nil {
		return nil
	}
	c.logins = map[login]access.Prediction{}
	predict := func(l login) {
		_, known := c.logins[l]
		if !known && err == nil {
			c.logins[l], err = c.Users.PredictIdentity(ctx, l.clientID, l.user)
		}
	}
	if c.readsRetained() {
		for _, m := range db.Retained {
			predict(c.publisherOf(m))
		}
	}
	for _, s := range db.Sessions {
		if !c.handlesSession(s) {
			continue
		}
		predict(c.ownerOf(s))
		for _, d := range s.Outbound {
			predict(c.publisherOf(d.Message))
		}
	}
	return err
}

// checkNotForeign returns an error if a client is known to belong to another tenant. role names the
// client in the error.
func (c *converter) checkNotForeign(role string, l login) error {
	p := c.logins[l]
	if p.IsIncomplete || len(p.Tenants) == 0 || slices.Contains(p.Tenants, "") || slices.Contains(p.Tenants, c.Tenant) {
		return nil
	}
	return fmt.Errorf("its %s (user %.100q) belongs to the tenant %s; import the file with --tenant %[3]s", role, l.user, p.Tenants[0])
}

// checkTenant is like checkNotForeign, but also returns an error if nothing shows that the client's
// items belong to the task's tenant.
func (c *converter) checkTenant(role string, l login) error {
	err := c.checkNotForeign(role, l)
	if err != nil || c.Users == nil || c.AssumeTenant {
		return err
	}
	switch p := c.logins[l]; {
	case !p.IsIncomplete && slices.Equal(p.Tenants, []tenant.ID{c.Tenant}):
		return nil
	case c.Tenant == "":
		return fmt.Errorf("its %s (user %.100q) may belong to a tenant; name it with --tenant, or confirm with --assume-tenant that such items belong to none", role, l.user)
	}
	return fmt.Errorf("its %s (user %.100q) is not known to belong to the tenant %s; give the user a tenant, or confirm with --assume-tenant that all such items belong to %[3]s", role, l.user, c.Tenant)
}

// checkSessionTenant is like checkTenant for the client of a session. A backend can have subscribed
// to a mount point's topics from another listener, so the session's port decides if it is in use.
func (c *converter) checkSessionTenant(s *mosquittodb.StoredSession) error {
	owner := c.ownerOf(s)
	if !c.hasMountPoint() || c.Users == nil {
		return c.checkTenant("client", owner)
	}
	ofPort, known := c.Users.TenantOfPort(s.Port)
	switch {
	case known && ofPort != c.Tenant:
		return fmt.Errorf("its client used the port %d, whose listener is not in the tenant %s; use --skip-invalid, and drain this session on Mosquitto", s.Port, c.Tenant)
	case known:
		return c.checkNotForeign("client", owner)
	}
	return c.checkTenant("client", owner)
}

// beginsWithTenant reports whether a topic can begin with the mount point after which the
// conversion of a mosquitto.conf has named a tenant.
func beginsWithTenant(name string, t tenant.ID) bool {
	return strings.HasPrefix(strings.ReplaceAll(strings.TrimLeft(name, "/"), "/", "."), string(t))
}

func (t *Task) hasMountPoint() bool { return t.MountPoint != "" && t.MountPoint != NoMountPoint }

// findMountPoints fills c.mounted. It returns an error if the task would move the topics of a
// mount point into a tenant unchanged, because those of other mount points would go there too.
func (c *converter) findMountPoints(db *mosquittodb.Database) error {
	if c.Users == nil || c.MountPoint == NoMountPoint {
		return nil
	}
	c.mounted = c.Users.ListenerTenants()
	if c.Tenant == "" || c.hasMountPoint() {
		return nil
	}
	for _, m := range db.Retained {
		_, err := c.unmount(string(m.Topic))
		if err != nil {
			return fmt.Errorf("retained message %.200q: %w", m.Topic, err)
		}
	}
	for _, s := range db.Sessions {
		err := c.checkMountPoint(s)
		if err != nil {
			return fmt.Errorf("session %.200q: %w", s.ClientID, err)
		}
	}
	return nil
}

// checkMountPoint returns an error if a session has subscribed through another mount point.
func (c *converter) checkMountPoint(s *mosquittodb.StoredSession) error {
	for _, f := range s.Filters {
		_, err := c.unmount(f.Filter)
		if err != nil {
			return fmt.Errorf("subscription %.200q: %w", f.Filter, err)
		}
	}
	return nil
}

// unmount returns a topic or filter without the task's mount point. It returns an error if the name
// belongs to another mount point.
func (c *converter) unmount(name string) (string, error) {
	if c.hasMountPoint() {
		local, found := strings.CutPrefix(name, c.MountPoint)
		if !found {
			return "", errors.New("it is outside the mount point; use --skip-invalid, and import it separately")
		}
		for _, t := range c.mounted {
			if t != c.Tenant && beginsWithTenant(name, t) && (len(t) > len(c.Tenant) || !beginsWithTenant(name, c.Tenant)) {
				return "", fmt.Errorf("it seems to begin with the mount point of the tenant %s; check --tenant and --mount-point", t)
			}
		}
		if !strings.HasSuffix(c.MountPoint, "/") && !c.AssumeTenant {
			return "", errors.New("the mount point does not end with /, so it can match those of other tenants; add the /, or confirm with --assume-tenant")
		}
		return local, nil
	}
	for _, t := range c.mounted {
		if beginsWithTenant(name, t) {
			return "", fmt.Errorf("it seems to begin with the mount point of the tenant %s; pass --tenant %[1]s and --mount-point with the value of mount_point, or --mount-point=%s if Mosquitto had none", t, NoMountPoint)
		}
	}
	return name, nil
}
