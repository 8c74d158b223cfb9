package admin

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

// A deletion is a ban in the catalog, which keeps the tenant's clients out until it ends. The live
// node with the lowest number runs the steps. Each step can be repeated, so after a failure the
// next node starts from the beginning. See docs/design/tenants.md.

// deletionStep is one step of a deletion. It can be repeated.
type deletionStep struct {
	name string
	run  func(*NodeComponents, context.Context, *bans.Record) error
}

// deletionSteps lists the steps in order. Deleting sessions and retained messages publishes events,
// which the later steps delete too.
var deletionSteps = []deletionStep{
	{"sessions", (*NodeComponents).deleteTenantSessions},
	{"retained messages", (*NodeComponents).deleteTenantRetained},
	{"sessions of backends", (*NodeComponents).deleteTenantDeliveries},
	{"queues", (*NodeComponents).deleteTenantQueues},
	{"connector backlogs", (*NodeComponents).deleteTenantBacklogs},
	{"history", (*NodeComponents).deleteTenantHistory},
	{"users and keys", (*NodeComponents).deleteTenantLogins},
	{"diagnostics", (*NodeComponents).finishTenantDeletion},
}

const (
	deletionRetryDelay = time.Second
	// deletionRound is how long a node works on one request to delete sessions or messages.
	deletionRound = 10 * time.Second
	// deletionRoundDelay is the pause before a round that checks what is left.
	deletionRoundDelay = 50 * time.Millisecond
	// deletionStepTimeout ends a step that hangs, so that its error is reported. It is repeated.
	deletionStepTimeout = time.Hour
)

var errNotDeleting = errors.New("the tenant is not being deleted")

// DeleteTenants carries out the deletions that this node is responsible for, until ctx is done.
func (nc *NodeComponents) DeleteTenants(ctx context.Context) {
	for {
		var retry <-chan time.Time
		for id, ban := range nc.Bans.Suspended() {
			if ban.Deleting && nc.coordinatesDeletions() {
				nc.runDeletion(ctx, &ban)
			}
			if nc.Bans.Suspended()[id].Deleting {
				retry = time.After(deletionRetryDelay)
			}
		}
		if !nc.coordinatesDeletions() {
			nc.Tenants.mu.Lock()
			clear(nc.Tenants.deletions)
			nc.Tenants.mu.Unlock()
		}
		select {
		case <-ctx.Done():
			return
		case <-nc.Tenants.changed:
		case <-retry:
		}
	}
}

func (nc *NodeComponents) coordinatesDeletions() bool {
	if nc.Member == nil {
		return true
	}
	self := nc.Member.ID().Node
	precedes := func(n catalog.Node) bool { return n.Number < self && nc.Replicas.IsAlive(n.Number) }
	return !slices.ContainsFunc(nc.Member.Nodes(), precedes) && !nc.Routing.IsInMinority()
}

// isDeleting reports whether the deletion that began with the given ban is in effect on this node.
// During a pause of this node, another one may have finished it, and the name may be in use again.
func (nc *NodeComponents) isDeleting(ban *bans.Record) bool {
	if !nc.Broker.AwaitMembership() {
		return false
	}
	current := nc.Bans.Suspended()[tenant.ID(ban.Value)]
	return current.Deleting && current.Created == ban.Created
}

// runDeletion runs the steps until one fails.
func (nc *NodeComponents) runDeletion(ctx context.Context, ban *bans.Record) {
	w, id := nc.Tenants, tenant.ID(ban.Value)
	// A node that has not applied the ban could still add data after any step, and the next tenant
	// with this name would inherit that data. The last step therefore runs only if all nodes have
	// confirmed the ban.
	unconfirmed := nc.Replicas.AwaitNodes(ctx)
	for i, step := range deletionSteps {
		if !nc.isDeleting(ban) || !nc.coordinatesDeletions() {
			return
		}
		if i == len(deletionSteps)-1 && len(unconfirmed) > 0 {
			w.setProgress(id, step.name, fmt.Errorf("%s has not confirmed the deletion; start that node, or remove it from the cluster", strings.Join(unconfirmed, ", ")))
			return
		}
		w.setProgress(id, step.name, nil)
		limited, cancel := context.WithTimeout(ctx, deletionStepTimeout)
		err := step.run(nc, limited, ban)
		cancel()
		if err != nil {
			w.setProgress(id, step.name, err)
			w.log.Warn("failed to delete a tenant, retrying", "tenant", id, "step", step.name, "error", err)
			return
		}
	}
	w.mu.Lock()
	delete(w.deletions, id)
	w.mu.Unlock()
	w.log.Info("tenant deleted", "tenant", id)
}

// setProgress records that a step has begun or has failed. A failure stays visible while the steps
// before it are repeated.
func (w *TenantWork) setProgress(id tenant.ID, step string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch last := w.deletions[id]; {
	case err != nil:
		w.deletions[id] = adminapi.TenantDeletion{Step: step, Error: stripPackagePrefixes(err.Error())}
	case last.Error == "" || indexOfStep(step) > indexOfStep(last.Step):
		w.deletions[id] = adminapi.TenantDeletion{Step: step}
	}
}

func indexOfStep(name string) int {
	return slices.IndexFunc(deletionSteps, func(s deletionStep) bool { return s.name == name })
}

// deletionTarget is what a node deletes of a tenant.
type deletionTarget uint8

const (
	tenantSessions   deletionTarget = iota
	tenantRetained                  // its retained messages
	tenantDeliveries                // its messages in the sessions of backends
)

type deletionRPCRequest struct {
	Ban    bans.Record
	Target deletionTarget
}

type deletionRPCResponse struct {
	IsClear bool   // the node found nothing to delete
	Shards  uint64 // the session shards that it served throughout the request
}

func (nc *NodeComponents) handleDeletionRPC(ctx context.Context, q *deletionRPCRequest) (*deletionRPCResponse, error) {
	a, id := &deletionRPCResponse{Shards: nc.Broker.Shards.VisibleShards()}, tenant.ID(q.Ban.Value)
	if !nc.isDeleting(&q.Ban) {
		return a, nil
	}
	limited, cancel := context.WithTimeout(ctx, deletionRound)
	defer cancel()
	check := func() {
		if !nc.isDeleting(&q.Ban) {
			cancel()
		}
	}
	var err error
	switch q.Target {
	case tenantRetained:
		a.IsClear = nc.Broker.Retained.Store().UsageOf(id).Messages == 0
		err = nc.Broker.Tenants.ClearRetained(limited, id, check)
		if nc.Member != nil {
			nc.awaitForwarded(limited)
		}
	case tenantDeliveries:
		a.IsClear, err = true, nc.Broker.Tenants.DropDeliveries(limited, id, check)
	default:
		var found int
		found, err = nc.Broker.Tenants.DeleteSessions(limited, id, check)
		a.IsClear = found == 0
	}
	a.Shards &= nc.Broker.Shards.VisibleShards()
	if limited.Err() != nil {
		return new(deletionRPCResponse), nil
	}
	return a, err
}

// repeatUntilClear sends q to all nodes until they all find nothing. It skips a node that is down
// once the wills of its clients have been published.
func (nc *NodeComponents) repeatUntilClear(ctx context.Context, q *deletionRPCRequest) error {
	for nc.isDeleting(&q.Ban) {
		// Remove the retained messages on this node first, so that the other nodes need not publish
		// the same removals.
		if q.Target == tenantRetained {
			if _, err := nc.handleDeletionRPC(ctx, q); err != nil {
				return err
			}
		}
		responses, missing, err := callNodes(ctx, nc, peerCall{method: "DeleteTenant", timeout: deletionRound}, q, nc.handleDeletionRPC)
		if err != nil {
			return err
		}
		isClear, uncovered := true, uint64(math.MaxUint64)
		for _, r := range responses {
			isClear = isClear && r.value.IsClear
			uncovered &^= r.value.Shards
		}
		switch {
		case !isClear:
		case !nc.areSettled(missing):
			return fmt.Errorf("%w: %s", errNodeUnreachable, strings.Join(missing, ", "))
		case uncovered != 0 && q.Target != tenantRetained:
			return errors.New("no response from the " + describeOwners(uncovered))
		default:
			return nil
		}
		if !clock.Sleep(ctx, deletionRoundDelay) {
			return context.Cause(ctx)
		}
	}
	return errNotDeleting
}

func (nc *NodeComponents) areSettled(names []string) bool {
	isUnsettled := func(n catalog.Node) bool { return slices.Contains(names, n.Name) && !nc.Replicas.IsSettled(n.Number) }
	return len(names) == 0 || nc.Member != nil && !slices.ContainsFunc(nc.Member.Nodes(), isUnsettled)
}

func (nc *NodeComponents) deleteTenantSessions(ctx context.Context, ban *bans.Record) error {
	return nc.repeatUntilClear(ctx, &deletionRPCRequest{Ban: *ban})
}

func (nc *NodeComponents) deleteTenantRetained(ctx context.Context, ban *bans.Record) error {
	return nc.repeatUntilClear(ctx, &deletionRPCRequest{Ban: *ban, Target: tenantRetained})
}

func (nc *NodeComponents) deleteTenantDeliveries(ctx context.Context, ban *bans.Record) error {
	return nc.repeatUntilClear(ctx, &deletionRPCRequest{Ban: *ban, Target: tenantDeliveries})
}

func (nc *NodeComponents) deleteTenantQueues(ctx context.Context, ban *bans.Record) error {
	for _, q := range nc.Queues.Queues() {
		if !ownsQueue(tenant.ID(ban.Value), q.Name) {
			continue
		}
		if !nc.isDeleting(ban) {
			return errNotDeleting
		}
		// A dead-letter queue may have been deleted together with its source.
		if err := nc.Queues.Delete(ctx, q.Name); err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return fmt.Errorf("queue %s: %w", q.Name, err)
		}
	}
	return nc.Queues.ForgetDeletedQueues(ctx, tenant.ID(ban.Value))
}

// deleteTenantBacklogs deletes the backlogs of the tenant's groups, and its messages from the
// queues that serve several tenants.
func (nc *NodeComponents) deleteTenantBacklogs(ctx context.Context, ban *bans.Record) error {
	isStale := false
	isOfTenant := func(m *partition.Message) bool {
		if id := tenant.ID(ban.Value); isStale || !id.OwnsBytes(m.Topic) && !id.OwnsGlobalEvent(m.Topic) {
			return false
		}
		isStale = !nc.isDeleting(ban)
		return !isStale
	}
	for _, q := range nc.Queues.Queues() {
		owner, _ := tenant.SplitQueue(q.Name)
		if owner != "" || !q.HasTenantData() && !strings.HasPrefix(q.Name, connector.QueueOf("")) {
			continue
		}
		if err := q.RemoveIf(ctx, isOfTenant); err != nil {
			return fmt.Errorf("queue %s: %w", q.Name, err)
		}
	}
	for _, q := range nc.Queues.Backlogs() {
		if catalog.TenantOfBacklog(q.Name) == tenant.ID(ban.Value) {
			if !nc.isDeleting(ban) {
				return errNotDeleting
			}
			if err := nc.Queues.DeleteBacklog(ctx, q); err != nil {
				return fmt.Errorf("backlog of %s: %w", q.Name, err)
			}
		} else if _, filter, _, _ := topic.ParseShared(q.Name); tenant.IsGlobal(filter) {
			if err := q.RemoveIf(ctx, isOfTenant); err != nil && !q.IsDeleted() {
				return fmt.Errorf("backlog of %s: %w", q.Name, err)
			}
		}
	}
	if isStale {
		return errNotDeleting
	}
	return nil
}

func (nc *NodeComponents) deleteTenantHistory(ctx context.Context, ban *bans.Record) error {
	if nc.Past == nil {
		return nil
	}
	return nc.Past.ForgetTenant(ctx, tenant.ID(ban.Value))
}

func (nc *NodeComponents) deleteTenantLogins(ctx context.Context, ban *bans.Record) error {
	id := tenant.ID(ban.Value)
	if err := nc.Tenants.users.Remove(ctx, id); err != nil {
		return fmt.Errorf("failed to change the password file: %w", err)
	}
	return adminauth.UpdateKeys(ctx, nc.Replicas, func(all []adminauth.StoredKey) ([]adminauth.StoredKey, error) {
		return slices.DeleteFunc(all, func(k adminauth.StoredKey) bool { return k.Tenant == id }), nil
	})
}

func (nc *NodeComponents) finishTenantDeletion(ctx context.Context, ban *bans.Record) error {
	nc.Replicas.AwaitNodes(ctx) // no node may accept a removed user once the ban has ended
	return nc.Bans.FinishDeletion(ctx, *ban)
}
