package sim

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/transport/client"
)

// statusQueue captures the statuses of all clients in a plan with Plan.Presence.
const statusQueue = "statuses"

// statusView holds the last status that an observer has received for each client.
type statusView map[string]observedStatus

type observedStatus struct {
	presence.Status
	offset uint64 // position in statusQueue, or 0
}

// addVisitors enables presence, and adds clients that come and go during the faults.
func (c combiner) addVisitors() {
	c.Presence = true
	for range 3 + c.r.IntN(4) {
		c.addClient("visitor", PlannedClient{
			Role: visitor, Persistent: c.oneIn(2), V311: c.oneIn(3), Abrupt: c.oneIn(2), Burst: pick(c.r, 1, 1, 2, 5), ConnectDelay: c.between(0, c.Length),
			OnlineFor:  pick(c.r, 0, 0, time.Millisecond, c.between(time.Second, 8*time.Second)),
			OfflineFor: pick(c.r, 0, time.Millisecond, c.between(time.Second, 5*time.Second)),
		})
	}
}

// runVisitor runs a client that connects up to p.Burst times, each time to the next node. With an
// OfflineFor of 0, each connection takes over from the previous one.
func (w *World) runVisitor(p *PlannedClient) {
	ctx, cancel := context.WithDeadline(w.runCtx, w.epoch.Add(warmupTime+w.plan.Length))
	defer cancel()
	wait(ctx, p.ConnectDelay)
	at := *p
	for visit := 1; visit <= p.Burst; visit, at.Node = visit+1, at.Node+1 {
		c, node := w.dial(&at, ctx, p.session(client.Options{}))
		if c == nil {
			break
		}
		defer c.Close()
		w.mu.Lock()
		w.visits[p.Name] = append(w.visits[p.Name], c)
		w.mu.Unlock()
		var leave <-chan time.Time
		if p.OnlineFor > 0 {
			leave = time.After(p.OnlineFor)
		}
		select {
		case <-ctx.Done():
		case <-c.Done():
			w.recordLostConnection(p, node, c.Err())
		case <-leave:
			if p.OfflineFor > 0 || visit == p.Burst {
				w.endConnection(c, &subscriberConnection{client: p, node: node})
			}
		}
		wait(ctx, p.OfflineFor)
	}
	<-w.runCtx.Done()
}

// watchStatuses starts an observer of each kind: a subscriber on every node, a persistent session
// and a queue consumer.
func (w *World) watchStatuses(running *sync.WaitGroup) {
	observers := []*PlannedClient{
		{Name: "statuses-persistent", Topic: presence.Prefix + "+", Persistent: true},
		{Name: "statuses-queue", Topic: "$queue/" + statusQueue},
	}
	for i := range w.nodes {
		observers = append(observers, &PlannedClient{Name: "statuses-" + nameOf(i), Topic: presence.Prefix + "+", Node: i})
	}
	for _, p := range observers {
		view := statusView{}
		w.statusViews[p.Name] = view
		running.Go(func() { w.observeStatuses(w.runCtx, p, view) })
	}
}

// observeStatuses keeps view up to date until ctx is done.
func (w *World) observeStatuses(ctx context.Context, p *PlannedClient, view statusView) {
	for subscribed := false; ctx.Err() == nil; wait(ctx, retryPause) {
		c, _ := w.dial(p, ctx, p.session(client.Options{}))
		if c == nil {
			return
		}
		var err error
		if !subscribed {
			if !strings.HasPrefix(p.Topic, "$queue/") {
				w.mu.Lock()
				clear(view)
				w.mu.Unlock()
			}
			err = c.SubscribeTo(ctx, 1, p.Topic)
		}
		for subscribed = p.Persistent && err == nil; err == nil; {
			m, e := c.Receive(ctx)
			if err = e; err != nil {
				break
			}
			s, _ := presence.Decode(m.Payload)
			property, _ := m.Properties.User.Get("offset")
			offset, _ := strconv.ParseUint(string(property), 10, 64)
			w.mu.Lock()
			if offset >= view[s.Client].offset {
				view[s.Client] = observedStatus{s, offset}
			}
			if w.visits[s.Client] != nil {
				w.report.add(s.Client, fmt.Sprintf("%s receives %s", p.Name, m.Payload))
			}
			w.mu.Unlock()
		}
		c.Close()
	}
}

// checkStatuses checks rulePresence. It returns recoveryTime after the last fault, and must be
// called a second before that.
func (w *World) checkStatuses() {
	ctx, cancel := context.WithTimeout(w.runCtx, time.Second)
	defer cancel()
	var newcomers sync.WaitGroup
	for i := range w.nodes {
		p, view := &PlannedClient{Name: "newcomer-" + nameOf(i), Topic: presence.Prefix + "+", Node: i}, statusView{}
		w.mu.Lock()
		w.statusViews[p.Name] = view
		w.mu.Unlock()
		newcomers.Go(func() { w.observeStatuses(ctx, p, view) })
	}
	newcomers.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.plan.plantStatus != nil {
		w.plan.plantStatus(w)
	}
	for _, p := range w.plan.Clients {
		truth := presence.Offline
		for _, c := range w.visits[p.Name] {
			select {
			case <-c.Done():
			default:
				truth = presence.Online
			}
		}
		for observer, view := range w.statusViews {
			if s := view[p.Name]; p.Role == visitor && (s.State == presence.Online) != (truth == presence.Online) {
				w.report.addViolation(rulePresence, p.Name, fmt.Sprintf("%s is %s, but the last status that %s has received is %+v", p.Name, truth, observer, s.Status))
			}
		}
	}
}
