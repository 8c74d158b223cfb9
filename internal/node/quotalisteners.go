package node

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
)

// This file compares a cluster's quotas with a node's listeners. They differ while a listener is
// being renamed, because the quota changes on all nodes at once, and the listener at each restart.

// lacksAllListeners reports whether q names listeners, and cfg has none of them.
func lacksAllListeners(cfg *config.Config, q config.Quota) bool {
	return len(q.Listeners) > 0 && len(q.ListMissingListeners(cfg.Listeners)) == len(q.Listeners)
}

// checkListenersKeepQuotas returns an error if a node's own configuration has none of the listeners
// of a cluster's quota, unless it also has a version of that quota that matches its listeners.
func checkListenersKeepQuotas(own *config.Config, settings config.Document) error {
	all := settings.WithoutQueues().Unresolved().Quotas
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if edited, isOwn := own.Quotas[name]; lacksAllListeners(own, all[name]) && (!isOwn || lacksAllListeners(own, edited)) {
			return fmt.Errorf("quotas.%s.listeners: listener %s is not configured on this node; to rename it, also put the quota with the new name in this node's file, "+
				"or first run `millrace config set quotas.%[1]s.listeners=OLD,NEW`", name, strings.Join(all[name].Listeners, ", "))
		}
	}
	return nil
}

// checkNewQuotaListeners returns an error if the quotas of next newly name a listener that is
// neither open nor in the node's own configuration, which need not have been reloaded.
func (n *Node) checkNewQuotaListeners(current config.Document, next *config.Config) error {
	previous := current.WithoutQueues().Unresolved().Quotas
	for _, name := range slices.Sorted(maps.Keys(next.Quotas)) {
		for _, l := range new(next.Quotas[name]).ListMissingListeners(next.Listeners) {
			if _, isOpen := n.Config().Listeners[l]; isOpen || slices.Contains(previous[name].Listeners, l) {
				continue
			}
			if edited, err := n.loadOwn(); err != nil || !slices.Contains(edited.ListenerNames(), l) {
				return fmt.Errorf("quotas.%s.listeners: listener %s is not configured; correct the name, or first add the listener to the node's file", name, l)
			}
		}
	}
	return nil
}

// warnAboutIdleQuotas logs the quotas of cfg that apply to none of its listeners.
func (n *Node) warnAboutIdleQuotas(cfg *config.Config) {
	for _, name := range slices.Sorted(maps.Keys(cfg.Quotas)) {
		if q := cfg.Quotas[name]; lacksAllListeners(cfg, q) {
			n.log.Warn("quota does not apply on this node, because none of its listeners is open", "quota", name, "listeners", q.Listeners)
		}
	}
}
