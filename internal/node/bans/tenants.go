package bans

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// ErrDeleting is returned for a change of a tenant that is being deleted.
var ErrDeleting = errors.New("the tenant is being deleted; wait until that has finished")

// indexTenants updates l.suspended. The caller must hold l.lock, unless l is new.
func (l *List) indexTenants() {
	suspended := map[tenant.ID]Record{}
	for _, e := range l.entries {
		if e.Kind == Tenant && e.Until == 0 {
			suspended[tenant.ID(e.Value)] = e
		}
	}
	l.suspended.Store(&suspended)
}

// Suspended returns the bans of tenants, including those that are being deleted. They are in
// effect on this node. The caller must not modify the result.
func (l *List) Suspended() map[tenant.ID]Record { return *l.suspended.Load() }

// Suspend stores e, which is a ban of a tenant without an end. It needs a majority of the nodes.
// A tenant that is being deleted stays so: Suspend returns ErrDeleting unless e.Deleting is set.
func (l *List) Suspend(ctx context.Context, e Record) error {
	isDeleting := false
	err := l.update(ctx, maxBytes, func(all []Record) []Record {
		i := slices.IndexFunc(all, e.hasKeyOf)
		isDeleting = i >= 0 && all[i].Deleting && !e.Deleting
		if isDeleting {
			return all
		}
		return append(slices.DeleteFunc(all, e.hasKeyOf), e)
	})
	if err == nil && isDeleting {
		return ErrDeleting
	}
	return err
}

// Resume ends a tenant's suspension, and reports whether there was one. It returns ErrDeleting for
// a tenant that is being deleted.
func (l *List) Resume(ctx context.Context, t tenant.ID) (found bool, err error) {
	e, isDeleting := Record{Kind: Tenant, Value: string(t)}, false
	err = l.update(ctx, maxBytes, func(all []Record) []Record {
		i := slices.IndexFunc(all, e.hasKeyOf)
		found = found || i >= 0 // an earlier attempt may have removed it
		isDeleting = i >= 0 && all[i].Deleting
		if isDeleting {
			return all
		}
		return slices.DeleteFunc(all, e.hasKeyOf)
	})
	if err == nil && isDeleting {
		err = ErrDeleting
	}
	return found, err
}

// FinishDeletion ends the deletion that began with the given ban, and removes the bans of the
// tenant's client IDs. Each node then purges what is left of the tenant. It does nothing if that
// deletion has already ended.
func (l *List) FinishDeletion(ctx context.Context, begun Record) error {
	return l.update(ctx, maxBytes, func(all []Record) []Record {
		i := slices.IndexFunc(all, begun.hasKeyOf)
		if i < 0 || !all[i].Deleting || all[i].Created != begun.Created {
			return all
		}
		e := &all[i]
		if !e.StaysSuspended {
			e.Until = 1
		}
		e.Deleting, e.StaysSuspended = false, false
		e.Purge, e.PurgeNumber = true, 0
		return slices.DeleteFunc(all, func(other Record) bool { return other.Kind == Client && tenant.ID(begun.Value).Owns(other.Value) })
	})
}
