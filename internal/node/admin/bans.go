package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// BanParams holds the path parameters that identify a ban.
type BanParams struct {
	Kind  string `path:"kind" enum:"client,user,address"`
	Value string `path:"value" doc:"Client ID, user name, IP address or network such as 10.0.0.0/8, percent-encoded."`
}

func (a *api) registerBanEndpoints() {
	const b = prefix + "bans"
	registerJSON(a, endpoint{request: "GET " + b, role: adminauth.Viewer, summary: "List the banned client IDs, users and addresses"}, a.listBans)
	registerJSON(a, endpoint{request: "PUT " + b + "/{kind}/{value}", role: adminauth.Operator, summary: "Ban a client ID, user or address range on all nodes, and disconnect its clients"}, a.addBan)
	registerAction(a, endpoint{request: "DELETE " + b + "/{kind}/{value}", role: adminauth.Operator, summary: "Remove a ban"}, a.removeBan)
}

func (a *api) describeBan(e *bans.Record) adminapi.Ban {
	return adminapi.Ban{Kind: e.Kind, Value: e.Value, Reason: e.Reason, By: e.By, Created: a.date(e.Created), Expires: a.optionalDate(e.Until), Purge: e.Purge}
}

// BanFilter holds the query parameters that describe a client.
type BanFilter struct {
	Client  string `query:"client" doc:"With this parameter, 'user' or 'address', only the bans that match one of them are listed."`
	User    string `query:"user"`
	Address string `query:"address" doc:"IP address, with or without a port."`
}

func (f *BanFilter) matches(e *bans.Record) bool {
	switch {
	case e.Kind == bans.Tenant || *f == BanFilter{}:
		return e.Kind != bans.Tenant
	case e.Kind == bans.Client:
		return e.Value == f.Client
	case e.Kind == bans.User:
		return e.Value == f.User
	}
	at, _ := netip.ParseAddr(f.Address) // no network contains an invalid address
	if withPort, err := netip.ParseAddrPort(f.Address); err == nil {
		at = withPort.Addr()
	}
	network, _ := netip.ParsePrefix(e.Value)
	return network.Contains(at.Unmap())
}

func (a *api) listBans(_ context.Context, in *struct {
	BanFilter
	Paging
}) (adminapi.Page[adminapi.Ban], error) {
	all := slices.DeleteFunc(a.Bans.Entries(), func(e bans.Record) bool { return !in.matches(&e) })
	entries := paginate(all, &in.Paging, func(e bans.Record) string { return e.Key() })
	page := adminapi.Page[adminapi.Ban]{Items: []adminapi.Ban{}, Next: entries.Next}
	for i := range entries.Items {
		page.Items = append(page.Items, a.describeBan(&entries.Items[i]))
	}
	return page, nil
}

// canonicalValue returns the form of the value under which the ban is stored.
func (p *BanParams) canonicalValue() (string, error) {
	if p.Kind != bans.Address {
		return strings.TrimPrefix(p.Value, dotGuard), nil
	}
	network, err := rules.ParseNetwork(p.Value)
	if err != nil {
		return "", Invalid("invalid address: %v", err)
	}
	return network.Masked().String(), nil
}

// parseExpiry parses text as a duration and returns the current node time plus that duration. It
// returns 0 if text is empty.
func (a *api) parseExpiry(text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	d, err := config.ParseDuration(text)
	if err != nil || d < time.Second {
		return 0, Invalid(`invalid field "duration": %q is not a duration of at least 1s, such as 30m or 7d`, text)
	}
	return a.Clock.Now() + d.Milliseconds(), nil
}

// displayName returns the name under which the caller's changes are recorded.
func (c *caller) displayName() string { return cmp.Or(logging.Masked(c.name), c.authMethod) }

func (a *api) addBan(ctx context.Context, in *struct {
	BanParams
	Confirm bool `query:"confirm" doc:"Whether to ban even if that shortens an operator's permanent ban, or locks out the user who is logged in."`
	Body    adminapi.NewBan
}) (out adminapi.Ban, err error) {
	c := callerFromContext(ctx)
	e := bans.Record{Kind: in.Kind, Reason: in.Body.Reason, By: c.displayName(), Created: a.Clock.Now(), Purge: in.Body.Purge}
	if e.Value, err = in.canonicalValue(); err != nil {
		return out, err
	}
	if e.Until, err = a.parseExpiry(in.Body.Duration); err != nil {
		return out, err
	}
	if len(e.Reason) > 200 {
		return out, Invalid(`field "reason" is longer than 200 bytes`)
	}
	if e.Kind == bans.Client && !in.Body.Force {
		if err := a.checkBannedClient(ctx, e.Value); err != nil {
			return out, err
		}
	}
	if err := a.reconcileBan(c, &e, in.Confirm); err != nil {
		return out, err
	}
	c.addAuditField("duration", cmp.Or(in.Body.Duration, "permanent"))
	if e.Purge {
		c.addAuditField("purge", "true")
	}
	err = a.Bans.Add(ctx, e)
	if errors.Is(err, bans.ErrFull) {
		err = Conflict(err)
	}
	return a.describeBan(&e), err
}

// reconcileBan gives e the reason of the ban that it replaces, unless it has its own. It returns an
// error if e lacks a confirmation.
func (a *api) reconcileBan(c *caller, e *bans.Record, isConfirmed bool) error {
	for _, old := range a.Bans.Entries() {
		if old.Key() != e.Key() || old.Flapping {
			continue
		}
		e.Reason = cmp.Or(e.Reason, old.Reason)
		if old.Until == 0 && e.Until != 0 && !isConfirmed {
			return unconfirmed(fmt.Sprintf("the change replaces the permanent ban by %s with one that expires", old.By))
		}
	}
	if e.Kind == bans.User && c.isLoginOf(e.Value) && !isConfirmed {
		return unconfirmed("the change " + describeLockout(c))
	}
	return nil
}

// checkBannedClient returns an error if a ban of the client ID would miss the clients that it is
// probably meant for.
func (a *api) checkBannedClient(ctx context.Context, id string) error {
	if strings.HasPrefix(id, tenant.Prefix) && strings.HasSuffix(id, "/*") {
		return Invalid(`a ban has no wildcards; to refuse all clients of a tenant, run "millrace tenant suspend"`)
	}
	// A ban must not wait for a node that is down, so a partial response is enough.
	limited, cancel := context.WithTimeout(ctx, peerRPCTimeout/3)
	defer cancel()
	responses, _, _ := a.callOwners(context.WithValue(limited, barrierContextKey{}, nil), "", &clientsRPCRequest{Client: id, Suggests: true})
	if slices.ContainsFunc(responses, func(r nodeResponse[clientsRPCResponse]) bool { return r.value.Client != nil }) {
		return nil
	}
	if hint := suggestTenants(id, responses); hint != "" {
		return Conflict(errors.New("nothing was banned: " + hint + ". To ban the ID outside the tenants, add --force"))
	}
	return nil
}

func (a *api) removeBan(ctx context.Context, in *BanParams) error {
	value, err := in.canonicalValue()
	if err != nil {
		return err
	}
	found, err := a.Bans.Remove(ctx, in.Kind, value)
	if err == nil && !found {
		return NotFound(`%s %s is not banned; to list the current bans, run "millrace client bans"`, in.Kind, value)
	}
	return err
}
