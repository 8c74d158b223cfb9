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
	if err != nil || c.Users == nil || c.AssumeTenant || c.hasMountPoint() {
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

func (t *Task) hasMountPoint() bool { return t.MountPoint != "" && t.MountPoint != NoMountPoint }

// findMountPoints fills c.mounted. It returns an error if the task would move the topics of a
// mount point into a tenant unchanged, because those of other mount points would go there too.
func (c *converter) findMountPoints(db *mosquittodb.Database) error {
	if c.Users == nil || c.MountPoint != "" {
		return nil
	}
	c.mounted = c.Users.ListenerTenants()
	if c.Tenant == "" {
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
		return local, nil
	}
	for _, t := range c.mounted {
		// The conversion of a mosquitto.conf names a tenant after its mount point in this way.
		if strings.HasPrefix(strings.ReplaceAll(strings.TrimLeft(name, "/"), "/", "."), string(t)) {
			return "", fmt.Errorf("it seems to begin with the mount point of the tenant %s; pass --tenant %[1]s and --mount-point with the value of mount_point, or --mount-point=%s if Mosquitto had none", t, NoMountPoint)
		}
	}
	return name, nil
}
