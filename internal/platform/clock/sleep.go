package clock

import (
	"context"
	"time"
)

// Sleep blocks for d or until ctx is done, and reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
