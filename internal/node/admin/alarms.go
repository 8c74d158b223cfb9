package admin

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/internal/node/monitor"
)

// Dismissal selects the alarms to dismiss.
type Dismissal struct {
	Subject string `json:"subject,omitempty" doc:"Subject of the alarm. If it is omitted, all messages_lost alarms are dismissed."`
}

// Dismissed is the result of a dismissal.
type Dismissed struct {
	Alarms int `json:"alarms" doc:"Number of alarms that were dismissed."`
}

func (a *api) dismissAlarms(ctx context.Context, in *struct{ Body Dismissal }) (Dismissed, error) {
	subject := in.Body.Subject
	n, err := a.Monitor.DismissLosses(ctx, subject)
	if errors.Is(err, monitor.ErrNoLoss) && subject != "" {
		return Dismissed{}, NotFound("%v for %s; to list the alarms, run `millrace status`", err, subject)
	} else if errors.Is(err, monitor.ErrNoLoss) {
		return Dismissed{}, NotFound("%v; other alarms end with their cause", err)
	}
	callerFromContext(ctx).addAuditField("subject", subject)
	return Dismissed{n}, err
}
