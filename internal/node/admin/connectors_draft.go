package admin

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// ConnectorDraft is a change of one connector's settings. Its fields are those of ConfigChange.
type ConnectorDraft struct {
	Unset        []string            `json:"unset,omitempty" doc:"Keys of settings to reset to their defaults. Each key begins with connectors.NAME."`
	Set          map[string]string   `json:"set,omitempty" doc:"Values by key, in the syntax of the flag --set."`
	Lists        map[string][]string `json:"lists,omitempty" doc:"Items of list settings by key. A masked secret keeps its current value."`
	ConfirmRisks bool                `json:"confirm_risks,omitempty" doc:"Whether to test even if applying the change would have risks, such as a new URL for stored credentials."`
}

// DraftResult is the result of testing a ConnectorDraft.
type DraftResult struct {
	Succeeded bool   `json:"succeeded"`
	Text      string `json:"text" doc:"What the test found, or why it failed and what to check. Secrets are masked."`
	Node      string `json:"node,omitempty" doc:"Node that opened the connection. Only set in a cluster."`
}

// checkKeys returns an error unless all keys of the draft are inside the section.
func (d *ConnectorDraft) checkKeys(section string) error {
	keys := append([]string{}, d.Unset...)
	for key := range d.Set {
		keys = append(keys, key)
	}
	for key := range d.Lists {
		keys = append(keys, key)
	}
	for _, key := range keys {
		if !strings.HasPrefix(key, section+".") {
			return Invalid("%s: a draft can change only the settings of %s", key, section)
		}
	}
	return nil
}

// tryDraft tests the connector that a change would produce. The change passes through propose, so
// the test can use no file, variable, program or stored secret that applying could not. A failed
// connection has status 200, because the timeline omits failed requests, and the endpoint may have
// received credentials.
func (a *api) tryDraft(ctx context.Context, in *struct {
	ConnectorParams
	Body ConnectorDraft
}) (out DraftResult, err error) {
	d, section := &in.Body, config.ConnectorFeature(in.Connector)
	if err := d.checkKeys(section); err != nil {
		return out, err
	}
	p, preview, err := a.propose(ctx, func(current *configuration.State) (configuration.Content, error) {
		return a.edit(current, &ConfigChange{Unset: d.Unset, Set: d.Set, Lists: d.Lists})
	})
	if err != nil {
		return out, err
	}
	k, exists := p.Config.Connectors[in.Connector]
	switch unresolved := p.Config.ListUnresolved()[section]; {
	case !exists:
		return out, Invalid("%s.url: missing value; set the URL of the new connector", section)
	case unresolved != nil:
		return out, Invalid("%v", unresolved)
	case !p.Config.Node.RunConnectors:
		return out, Conflict(errors.New("this node opens no connections for connectors, because node.run_connectors is false"))
	case len(preview.Risks) > 0 && !d.ConfirmRisks:
		text := (&ConfigResult{Risks: preview.Risks}).Unconfirmed(ConfirmsNothing)
		return out, &Failure{Message: text + "; set 'confirm_risks' to test it", Code: "unconfirmed", status: http.StatusConflict}
	}
	who := callerFromContext(ctx)
	who.addAuditField("to", secrets.Mask(k.URL.String()))
	text, err := a.Connectors.TryDraft(ctx, in.Connector, k)
	if err != nil {
		text = err.Error()
	}
	who.addAuditField("succeeded", err == nil)
	return DraftResult{Succeeded: err == nil, Text: secrets.Mask(text), Node: a.clusterNodeName()}, nil
}
