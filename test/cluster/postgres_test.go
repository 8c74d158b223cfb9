package cluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// publishNumbers publishes the numbers from first up to end to a queue, through any running node,
// until all are acknowledged. A repeated message has the same deduplication ID, so the queue stores
// each number once.
func (no *nodes) publishNumbers(ctx context.Context, node, first, end int) error {
	for {
		err := no.tryPublishNumbers(ctx, node, first, end)
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (no *nodes) tryPublishNumbers(ctx context.Context, node, first, end int) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c, err := no.dial(ctx, node)
	if err != nil {
		return err
	}
	defer c.Close()
	var tokens []*client.Token
	for n := first; n < end; n++ {
		number := strconv.Itoa(n)
		p := &mqtt.Publish{Topic: fmt.Appendf(nil, "$queue/readings/%d", n%100), QoS: 1, Payload: []byte(`{"n":` + number + `}`)}
		p.Properties.User = p.Properties.User.Append("dedup-id", number)
		p.Properties.Has = p.Properties.Has.With(mqtt.PropUser)
		token, err := c.Start(ctx, p)
		if err != nil {
			return err
		}
		tokens = append(tokens, token)
	}
	for _, token := range tokens {
		if err := token.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Every message becomes exactly one row while nodes are killed or frozen and the database crashes,
// fails over to a standby that lags, or is restored from a dump.
// `make test-long NAME=postgres-proof` runs this test with a million messages.
func TestPostgresGetsEachMessageOnce(t *testing.T) {
	total, _ := strconv.Atoi(os.Getenv("MILLRACE_TEST_MESSAGES"))
	total = cmp.Or(total, tier.Choose(12_000, 100_000))
	const chunk = 500
	rounds := max(3, total/15_000, tier.Choose(0, faultKinds))
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE readings (n int, device int)")
	c := start(t, 3, "queues.declared.readings.partitions=3", "queues.declared.readings.dedup_window=1h", "connectors.db.url="+db.URL(),
		"connectors.db.timeout=2s", "connectors.db.out={from: $queue/readings, to: readings, columns: {n: payload.n, device: 'levels[2]'}}")
	c.settle("readings", 3)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute+time.Duration(total)*time.Millisecond)
	defer cancel()
	countRows := func() int {
		n, _ := strconv.Atoi(db.Query("SELECT count(*) FROM readings"))
		return n
	}
	for round := range rounds {
		first, end := round*total/rounds, (round+1)*total/rounds
		stale := copyDatabase(db, round)
		var next atomic.Int64
		var publishers sync.WaitGroup
		for node := range 3 {
			publishers.Go(func() {
				for at := first + int(next.Add(chunk)) - chunk; at < end && ctx.Err() == nil; at = first + int(next.Add(chunk)) - chunk {
					if err := c.publishNumbers(ctx, node, at, min(at+chunk, end)); err != nil {
						t.Error(err)
					}
				}
			})
		}
		// A fault just after a commit hits messages that are written but not settled.
		for before := max(first, countRows()); countRows() <= before && before < end && ctx.Err() == nil; {
			time.Sleep(5 * time.Millisecond)
		}
		c.injectFault(db, stale, round)
		if publishers.Wait(); (round+1)%10 == 0 {
			t.Logf("%d of %d messages acknowledged, %d rows, %d faults", end, total, countRows(), round+1)
		}
	}
	// A duplicate could be written for as long as any message is unsettled.
	for settled := false; !settled && ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		out, _ := c.command(ctx, 0, "queue", "show", "readings", "-o", "json")
		settled = strings.Contains(strings.ReplaceAll(out, " ", ""), `"messages":0,`) && countRows() >= total
	}
	got := db.Query("SELECT count(*), count(DISTINCT n), count(*) FILTER (WHERE device = n % 100) FROM readings")
	if t.Logf("%d messages, %d faults; rows|distinct|correct: %s", total, rounds, got); got != fmt.Sprintf("%d|%[1]d|%[1]d", total) || ctx.Err() != nil {
		t.Errorf("want %d rows, one for each message, and an empty queue (%v)", total, ctx.Err())
	}
	if progress := db.Query("SELECT count(*) FROM millrace_progress, unnest(done)"); progress != "3" {
		t.Errorf("the progress of three partitions takes %s ranges, want one each", progress)
	}
}

const faultKinds = 6

// copyDatabase returns a copy of db that gets no more rows, if the round's fault needs one.
func copyDatabase(db *database.Postgres, round int) (stale *database.Postgres) {
	switch round % faultKinds {
	case 4:
		stale = db.StartStandby()
		stale.Kill()
	case 5:
		stale = db.RestoreFromDump()
	}
	return stale
}

// injectFault applies each kind of fault in turn, and repairs it.
func (no *nodes) injectFault(db, stale *database.Postgres, round int) {
	victim := round / faultKinds % 3
	switch round % faultKinds {
	case 4, 5: // a new leader must rewrite what the old one has written
		time.Sleep(500 * time.Millisecond)
		no.kill(victim)
		db.ReplaceWith(stale)
		no.up(victim)
	case 0:
		no.kill(victim)
		no.up(victim)
	case 1:
		db.Kill()
		db.Start()
	case 2:
		no.kill(no.all()...)
		no.up(no.all()...)
	case 3: // the frozen node wakes up as a former leader
		no.list[victim].Pause()
		time.Sleep(3 * time.Second)
		no.list[victim].Resume()
	}
}
