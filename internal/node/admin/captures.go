package admin

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// listExposures describes the new capture filters of a queue that show topics to consumers from
// which the ACL rules keep them.
func (nc *NodeComponents) listExposures(queue string, filters []string) (risks []string) {
	owner, name := tenant.SplitQueue(queue)
	old := nc.Replicas.Table().FindQueue(queue)
	for _, filter := range filters {
		if old != nil && slices.Contains(old.Settings.Capture, filter) {
			continue
		}
		if who := nc.Rules.FindExposure(string(owner), name, filter); who != "" {
			risks = append(risks, fmt.Sprintf("lets %s read %s through queue %s, although the ACL rules deny some of those topics", who, filter, queue))
		}
	}
	return risks
}

// listDeclaredExposures is like listExposures for the queues that a proposal declares. A change of
// the rules is a risk of its own, so it uses those in effect.
func (nc *NodeComponents) listDeclaredExposures(p *configuration.Proposal) (risks []string) {
	for _, name := range slices.Sorted(maps.Keys(p.Config.Queues.Declared)) {
		risks = append(risks, nc.listExposures(name, p.Config.Queues.Declared[name].Capture)...)
	}
	return risks
}

// checkCaptures returns an error if the capture filters of a queue lack a confirmation.
func (nc *NodeComponents) checkCaptures(queue string, filters []string, isConfirmed bool) error {
	if risks := nc.listExposures(queue, filters); len(risks) > 0 && !isConfirmed {
		return unconfirmed("the change " + strings.Join(risks, ", and "))
	}
	return nil
}

// unconfirmed returns the error for a change that needs a confirmation for the given reason.
func unconfirmed(reason string) error {
	return &adminapi.Failure{Message: reason + adminapi.ConfirmHint, Code: "unconfirmed", Status: http.StatusConflict}
}
