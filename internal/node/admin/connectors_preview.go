package admin

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
)

const (
	defaultPreviewLimit = 100
	maxPreviewRoutes    = 100
	previewTimeLimit    = 5 * time.Second
)

// previewConnector applies routes to the most recent messages in the history. It writes nothing.
func (a *api) previewConnector(ctx context.Context, in *struct {
	ConnectorParams
	Body *adminapi.PreviewRequest
}) (out adminapi.ConnectorPreview, err error) {
	r := cmp.Or(in.Body, new(adminapi.PreviewRequest))
	o, err := a.selectPreviewSettings(in.Connector, r)
	if err != nil {
		return out, err
	} else if a.Past == nil {
		return out, historyservice.ErrOff
	}
	cut := a.Past.CutForQuery(ctx) // includes the messages that were just published
	out.YAML = config.FormatRoutes(o.Out)
	out.Routes, err = connector.Preview(o, time.Now().Add(previewTimeLimit), func(filter string) (list []connector.RecordedMessage, err error) {
		q := a.historyQuery(filter, time.Time{}, time.Time{})
		q.Cut, q.Newest, q.Limit = cut, true, cmp.Or(r.Limit, defaultPreviewLimit)
		found, err := a.Past.Find(ctx, q)
		if err != nil {
			return nil, err
		}
		places := make([]messagePlace, len(found.List))
		for i, m := range found.List {
			places[i] = messagePlace{m.Topic, m.MessagePosition}
		}
		births := a.findBirths(ctx, places)
		for i, m := range found.List {
			list = append(list, connector.RecordedMessage{Props: m.Props, Birth: births[i], Input: transform.Input{
				ID: fmt.Sprint("preview-", i), Topic: m.Topic, Payload: m.Payload, Time: a.Clock.Date(m.Time), ClientID: m.Client, Retain: m.Retain, QoS: int(m.QoS),
			}})
		}
		return list, nil
	})
	return out, err
}

// selectPreviewSettings returns the settings of the named connector with the changes in r.
func (a *api) selectPreviewSettings(name string, r *adminapi.PreviewRequest) (*config.Connector, error) {
	o, err := a.Connectors.Settings(name)
	if r.Scheme != "" {
		o, err = config.Connector{URL: config.URL(r.Scheme + ":///preview"), Format: r.Format}, nil
	}
	if err != nil || r.Routes == "" {
		return &o, err
	}
	changed, err := o.WithRoutes("routes", r.Routes)
	if err != nil {
		return nil, Invalid("%s", strings.ReplaceAll(err.Error(), "\n", "; "))
	} else if len(changed.Out) > maxPreviewRoutes {
		return nil, Invalid("a preview can have at most %d routes", maxPreviewRoutes)
	}
	return changed, nil
}
