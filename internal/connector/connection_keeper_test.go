package connector

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/queues"
)

// The backoff grows while attempts fail, even if they fail slowly. It is reset after a long-lived
// connection, even one that sent no messages.
func TestBackoffResetsAfterLongConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &connector{Instance: driver.NewInstance(&driver.Services{Log: slog.New(slog.DiscardHandler)}, "", config.Connector{URL: "mqtt://b", Timeout: 10 * time.Second})}
		k := newConnectionKeeper(c, &queues.Partition{}, "sends")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		const failures = 15
		attempt, ended := 0, time.Now()
		k.run(ctx, func() bool { return true }, func() int64 { return 0 }, func(context.Context) error {
			switch pause := time.Since(ended); attempt {
			case failures:
				if pause < maxBackoff/2 {
					t.Errorf("after %d failures the pause is %v", failures, pause)
				}
				time.Sleep(time.Hour)
			case failures + 1:
				if cancel(); pause > 2*driver.MinBackoff {
					t.Errorf("after a connection of an hour the pause is %v", pause)
				}
			default:
				time.Sleep(c.Settings.Timeout)
			}
			attempt, ended = attempt+1, time.Now()
			return errors.New("it has ended")
		})
	})
}
