package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// This file finds the addresses in cluster.join that lead to another cluster.

// contactInterval is the time between two rounds of WatchContacts.
const contactInterval = 10 * time.Second

// ErrForeignContact is returned by Open for a node that has run alone, and would otherwise serve
// clients as a separate broker.
var ErrForeignContact = errors.New("belongs to another cluster, and this node has already run on its own")

// askContacts returns the cluster ID at each address, or "" if it has none or does not respond.
func (m *LocalMember) askContacts(ctx context.Context, addresses []string) []string {
	clusters := make([]string, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		asking.Go(func() { // exits after one call
			if who, err := callWithTimeout[identityResponse](ctx, &m.caller, address, "Who", &identityRequest{}); err == nil {
				clusters[i] = who.Cluster
			}
		})
	}
	asking.Wait()
	return clusters
}

func (m *LocalMember) isForeign(cluster string) bool { return cluster != "" && cluster != m.id.Cluster }

// checkContacts returns ErrForeignContact if a node in cluster.join belongs to another cluster.
func (m *LocalMember) checkContacts(ctx context.Context) error {
	if i := slices.IndexFunc(m.askContacts(ctx, m.cfg.Join), m.isForeign); i >= 0 {
		return fmt.Errorf("cluster.join: %s %w. To join that cluster, move this node's data directory away and start again; "+
			"its sessions and messages are not merged. To keep this node separate, remove cluster.join", m.cfg.Join[i], ErrForeignContact)
	}
	return nil
}

// WatchContacts keeps ListForeignContacts up to date until ctx is done. The node must have a Mesh.
func (m *LocalMember) WatchContacts(ctx context.Context) {
	known := map[string]string{} // the cluster at each address
	for members := m.Nodes(); len(m.cfg.Join) > 0; {
		// The node at a member's address can only be replaced while its link is down. While the
		// members are unchanged and up, skip the addresses that are known to belong to this
		// cluster.
		nodes := m.Nodes()
		isUnchanged := slices.Equal(nodes, members) && !slices.ContainsFunc(nodes, func(n catalog.Node) bool { return !m.mesh.Up(n.Number) })
		addresses := slices.DeleteFunc(slices.Clone(m.cfg.Join), func(address string) bool { return isUnchanged && known[address] == m.id.Cluster })
		var foreign []string
		for i, cluster := range m.askContacts(ctx, addresses) {
			if m.isForeign(cluster) && cluster != known[addresses[i]] {
				m.log.Error("an address in cluster.join belongs to another cluster", "address", addresses[i], "cluster", cluster)
			}
			if known[addresses[i]] = cluster; m.isForeign(cluster) {
				foreign = append(foreign, addresses[i])
			}
		}
		m.foreign.Store(&foreign)
		if members = nodes; !clock.Sleep(ctx, contactInterval) {
			return
		}
	}
}

// ListForeignContacts returns the addresses in cluster.join at which a node of another cluster has
// last responded. The caller must not modify the list.
func (m *LocalMember) ListForeignContacts() []string {
	if list := m.foreign.Load(); list != nil {
		return *list
	}
	return nil
}
