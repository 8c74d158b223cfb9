package admin

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/monitor"
)

func (a *api) dismissAlarms(ctx context.Context, in *struct{ Body adminapi.Dismissal }) (adminapi.Dismissed, error) {
	subject := in.Body.Subject
	n, err := a.Monitor.DismissLosses(ctx, subject)
	if errors.Is(err, monitor.ErrNoLoss) && subject != "" {
		return adminapi.Dismissed{}, NotFound("%v for %s; to list the alarms, run `millrace status`", err, subject)
	} else if errors.Is(err, monitor.ErrNoLoss) {
		return adminapi.Dismissed{}, NotFound("%v; other alarms end with their cause", err)
	}
	callerFromContext(ctx).addAuditField("subject", subject)
	return adminapi.Dismissed{Alarms: n}, err
}
