package admin

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// checkDraftKeys returns an error unless all keys of the draft are inside the section.
func checkDraftKeys(d *adminapi.ConnectorDraft, section string) error {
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
	Body adminapi.ConnectorDraft
}) (out adminapi.DraftResult, err error) {
	d, section := &in.Body, config.ConnectorFeature(in.Connector)
	if err := checkDraftKeys(d, section); err != nil {
		return out, err
	}
	p, preview, err := a.propose(ctx, func(current *configuration.State) (configuration.Content, error) {
		return a.edit(current, &adminapi.ConfigChange{Version: d.Version, Unset: d.Unset, Set: d.Set, Lists: d.Lists})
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
		text := (&adminapi.ConfigResult{Risks: preview.Risks}).Unconfirmed(adminapi.ConfirmsNothing)
		return out, &adminapi.Failure{Message: text + "; set 'confirm_risks' to test it", Code: "unconfirmed", Status: http.StatusConflict}
	}
	who := callerFromContext(ctx)
	who.addAuditField("to", secrets.Mask(k.URL.String()))
	text, err := a.Connectors.TryDraft(ctx, in.Connector, k)
	if err != nil {
		text = err.Error()
	}
	who.addAuditField("succeeded", err == nil)
	return adminapi.DraftResult{Succeeded: err == nil, Text: secrets.Mask(text), Node: a.clusterNodeName()}, nil
}
