package access

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// A tenant's request does not wait for the whole backlog of another tenant.
func TestTenantsTakeTurnsAtASource(t *testing.T) {
	const backlog = 20
	r := newRemote("source", newAnswerCache(), 1, time.Minute)
	release, served := make(chan struct{}), []tenant.ID(nil)
	var running sync.WaitGroup
	for i, id := range append(slices.Repeat([]tenant.ID{"noisy"}, backlog), "quiet") {
		running.Go(func() {
			_, _ = r.ask(t.Context(), requestKey{byte(i)}, "", (&ClientIdentity{Tenant: id}).ShareKey(), time.Minute, func(context.Context) (any, int, error) {
				<-release
				served = append(served, id)
				return nil, 1, nil
			})
		})
		for deadline := time.Now().Add(maxSlotWait); r.slots.Waiting() < i && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond)
		}
	}
	close(release)
	running.Wait()
	if at := slices.Index(served, "quiet"); at < 0 || at > 2 {
		t.Errorf("the source served %v", served)
	}
}
