package queuebench

import (
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// memory is an in-memory Broker that confirms messages immediately and delivers them to the first
// consumer of each group. The optional fault function sets how many times a message is delivered
// and whether it is rejected.
type memory struct {
	mu     sync.Mutex
	queues [][][]byte
	groups []func(queue int, payload []byte)
	taken  [][]int // by group and queue
	fault  func(n int) (times int, err error)
	count  int
}

func (m *memory) Create(queues, groups int) error {
	m.queues, m.groups = make([][][]byte, queues), make([]func(int, []byte), groups)
	for range groups {
		m.taken = append(m.taken, make([]int, queues))
	}
	return nil
}

type link struct {
	m         *memory
	n         uint64
	confirmed func(uint64, error)
}

func (m *memory) Publisher(confirmed func(uint64, error)) (Publisher, error) {
	return &link{m: m, confirmed: confirmed}, nil
}

func (l *link) Publish(queue int, payload []byte) error {
	m := l.m
	m.mu.Lock()
	defer m.mu.Unlock()
	times, err := 1, error(nil)
	if m.fault != nil {
		times, err = m.fault(m.count)
	}
	m.count++
	q := &m.queues[queue]
	for range max(times, -times) {
		*q = append(*q, append([]byte(nil), payload...))
	}
	if n := len(*q); times < 0 && n > 1 { // swap with the previous message
		(*q)[n-1], (*q)[n-2] = (*q)[n-2], (*q)[n-1]
	}
	l.confirmed(l.n, err)
	l.n++
	m.hand()
	return nil
}

func (m *memory) hand() {
	for g, take := range m.groups {
		for q := range m.queues {
			for ; take != nil && m.taken[g][q] < len(m.queues[q]); m.taken[g][q]++ {
				take(q, m.queues[q][m.taken[g][q]])
			}
		}
	}
}

func (l *link) Flush() error { return nil }

func (l *link) Close() error { return nil }

func (m *memory) Consumer(group int, take func(int, []byte)) (io.Closer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.groups[group] == nil {
		m.groups[group] = take
	}
	m.hand()
	return io.NopCloser(nil), nil
}

func (m *memory) Settled() (bool, error) { return true, nil }

func try(s bench.Scenario, m *memory) *bench.Result {
	s.Name, s.Kind, s.Publishers, s.Payload = "test", bench.KindQueue, 2, 100
	r := &run{s: s, broker: m, stall: 100 * time.Millisecond, result: &bench.Result{}}
	if err := r.runStages(); err != nil {
		r.addProblem("%v", err)
	}
	r.checkResult()
	return r.result
}

func TestStages(t *testing.T) {
	r := try(bench.Scenario{Messages: 50, Window: 4, Subscribers: 4, Members: 2, Keys: 3}, &memory{})
	if len(r.Problems) > 0 || len(r.Stages) != 2 || r.Stages[0].Units != 100 || r.Stages[1].Units != 200 || r.Check.Received != 200 {
		t.Errorf("filled and emptied: %+v", r)
	}
	if n := r.Stages[0].AckLatency.Count; n != 100 {
		t.Errorf("%d latencies of 100 acknowledgements", n)
	}
	r = try(bench.Scenario{Duration: 50 * time.Millisecond, Window: 4, Subscribers: 1, Members: 1}, &memory{})
	if len(r.Problems) > 0 || len(r.Stages) != 1 || r.Stages[0].Units == 0 || r.Stages[0].Latency.Count == 0 || r.Check.Lost > 0 {
		t.Errorf("both: %+v", r)
	}
}

// Lost, duplicated, rejected and reordered messages are reported as problems in the result.
func TestBrokerFaultsAreReported(t *testing.T) {
	at := func(times int, err error) func(int) (int, error) {
		return func(n int) (int, error) {
			if n == 31 {
				return times, err
			}
			return 1, nil
		}
	}
	for want, m := range map[string]*memory{
		"1 of 200 deliveries delivered twice": {fault: at(2, nil)},
		"no progress":                         {fault: at(0, nil)},
		"was rejected: no":                    {fault: at(1, errors.New("no"))},
		"1 of 200 deliveries out of order":    {fault: at(-1, nil)},
	} {
		s := bench.Scenario{Messages: 100, Window: 4, Subscribers: 1, Members: 1}
		r := try(s, m)
		// Retry, because a swap is detected only between messages of the same publisher.
		if strings.Contains(want, "order") {
			for i := 0; i < 20 && len(r.Problems) == 0; i++ {
				r = try(s, &memory{fault: m.fault})
			}
		}
		if !strings.Contains(strings.Join(r.Problems, "; "), want) {
			t.Errorf("problems %q, want %q", r.Problems, want)
		}
		if want == "no progress" && r.Check.Lost != 1 {
			t.Errorf("%+v, want one lost", r.Check)
		}
	}
}
