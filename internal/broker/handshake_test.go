package broker

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/ban"
	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// waitRig is a broker that can hold the CONNECT of the client "camera" at each of its waits. It is
// also that broker's Access.
type waitRig struct {
	*sessionOwner
	sources *access.Authenticator
	packet  mqtt.Connect
	client  *peer

	holds    atomic.Value  // name of the hook that blocks until released is closed
	reached  chan struct{} // signaled by that hook, or by the login if there is none
	released chan struct{}
	revoked  atomic.Bool
}

// handshakeWaits prepares each wait. A function may return another that ends the wait.
var handshakeWaits = map[string]func(*waitRig) (release func()){
	"password": func(r *waitRig) func() { return r.hold("password") },
	"enhanced authentication": func(r *waitRig) func() {
		p := &r.packet.Properties
		p.AuthMethod, p.Has = []byte("test"), p.Has.With(mqtt.PropAuthMethod)
		return func() {
			response := session.AuthStep{Method: "test"}
			_, _ = r.client.c.Write(response.Auth().Append(nil, mqtt.V5)) // it may be closed
		}
	},
	"will lookup": func(r *waitRig) func() {
		r.packet.HasWill, r.packet.Will.Topic = true, []byte("will")
		return r.hold("lookup")
	},
	"connect rate": func(r *waitRig) func() {
		slow := &quota.Quota{Name: "slow"}
		slow.Together.Rates[quota.Connects] = 1
		r.o.Quotas.Set([]*quota.Quota{slow})
		for range 4 {
			r.o.Quotas.Connect(new(ClientIdentity), r.awake())
		}
		return nil
	},
	"pacing": func(r *waitRig) func() {
		release := r.holdPacer()
		for r.Overload.pacer.TryConnect() {
		}
		return release
	},
	"owner": func(r *waitRig) func() {
		r.leaveSession()
		shard := r.shut("camera")
		r.hold("owner")
		return func() { r.open(shard) }
	},
	"takeover request": func(r *waitRig) func() { return r.hold("takeover request") },
	"takeover": func(r *waitRig) func() {
		r.dial(r.t, mqtt.V5, "camera", nil)
		return r.hold("disconnect")
	},
	"subscription lookup": func(r *waitRig) func() {
		r.leaveSession()
		return r.hold("lookup")
	},
	"commit": func(r *waitRig) func() {
		r.leaveSession()
		r.packet.CleanStart = true
		log := &r.logs[sessionstore.ShardOf("camera")]
		log.mu.Lock()
		defer log.mu.Unlock()
		log.held = r.released
		return nil
	},
	"will in the outbox": func(r *waitRig) func() {
		r.leaveSession()
		wills := &r.find("camera").durable.unroutedWills
		wills.Add(1)
		return func() {
			r.awaitBulkTasks(r.stop) // the handshake polls, and may be past its review
			wills.Add(-1)
		}
	},
	"will for a queue": func(r *waitRig) func() {
		r.Wills.inFlight.add(session.SenderOf("camera"))
		return func() { r.Wills.inFlight.remove(session.SenderOf("camera")) }
	},
}

func TestChangesWhileAConnectWaits(t *testing.T) {
	// A change can block on an event loop that a hook holds, so it runs on its own goroutine.
	changes := map[string]struct {
		apply func(*waitRig)
		want  mqtt.ReasonCode
	}{
		"none":   {func(r *waitRig) { r.Access.RecheckRights() }, mqtt.Success},
		"close":  {func(r *waitRig) { r.client.c.Close(); r.Access.RecheckRights() }, mqtt.UnspecifiedError},
		"ban":    {func(r *waitRig) { r.Access.SetBans([]ban.Ban{{Client: "camera"}}) }, mqtt.Banned},
		"revoke": {func(r *waitRig) { r.revoked.Store(true); r.Access.RecheckRights() }, mqtt.NotAuthorized},
	}
	for wait, prepare := range handshakeWaits {
		for name, change := range changes {
			t.Run(wait+"/"+name, func(t *testing.T) {
				t.Parallel()
				r := newWaitRig(t)
				release := prepare(r)
				r.connectUntilWait()
				before := r.Access.recheckCount.Load()
				var changing sync.WaitGroup
				defer changing.Wait()
				changing.Go(func() { change.apply(r) })
				r.await("the change", func() bool { return r.Access.recheckCount.Load() != before })
				if release != nil {
					release()
				}
				close(r.released)
				if got := r.readConnack(); got != change.want {
					t.Errorf("got %v, want %v", got, change.want)
				}
				r.client.c.Close()
				r.await("the end of all connections", func() bool { return r.connections.Load()+r.connected.Load() == 0 })
			})
		}
	}
}

// The log commits a will on its own goroutine, so the commit can complete before or after any of
// the CONNECT's checks. The CONNECT must wait in each case, or its messages overtake the will.
func TestConnectWaitsForAWillThatCommitsMeanwhile(t *testing.T) {
	sessions := map[string]struct{ resumed, ending bool }{
		"resumed": {resumed: true}, "replaced": {}, "ending": {ending: true},
	}
	for name, s := range sessions {
		for checksBeforeCommit := range 4 {
			d := &durableSession{ending: s.ending}
			d.unroutedWills.Add(1)
			checks := 0
			isCommitted := func() bool { checks++; return checks > checksBeforeCommit }
			if d.obstacleToConnect(s.resumed, isCommitted) == noObstacle {
				t.Errorf("%s session: the CONNECT passes a will that commits after %d checks", name, checksBeforeCommit)
			}
		}
	}
}

func newWaitRig(t *testing.T) *waitRig {
	r := &waitRig{reached: make(chan struct{}, 1), released: make(chan struct{})}
	r.packet = mqtt.Connect{Version: mqtt.V5, ClientID: []byte("camera")}
	keep(&r.packet)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		r.hook("lookup")
		w.WriteHeader(http.StatusNoContent)
	}))
	t.Cleanup(service.Close)
	o := access.LoginOptions{SourceOrder: []string{"http"}, Authorizer: access.HTTPAuthOptions{URL: service.URL, Method: http.MethodPost, Timeout: testTimeout}}
	r.sources, _ = access.OpenLogins(o, nil)
	r.sessionOwner = newOwnerWith(t, func(b *Broker) SessionOwners {
		b.o.Access, b.Access.rechecker, b.o.Quotas = r, r, quota.New(nil)
		b.o.Mechanisms = func(string) (session.Mechanism, error) { return new(oneChallenge), nil }
		b.o.OnConnectionEvent = func(ConnectionEvent) { r.hook("disconnect") }
		cluster := &hookedCluster{downPeers: b.peers.(*downPeers), r: r}
		b.peers = cluster
		return cluster
	})
	return r
}

func (r *waitRig) hold(hook string) (release func()) {
	r.holds.Store(hook)
	return nil
}

func (r *waitRig) hook(name string) {
	if r.holds.CompareAndSwap(name, "") {
		r.reached <- struct{}{}
		<-r.released
	}
}

func (r *waitRig) await(what string, reached func() bool) {
	for began := time.Now(); !reached(); time.Sleep(time.Millisecond) {
		if time.Since(began) > testTimeout {
			r.t.Fatal("timed out waiting for ", what)
		}
	}
}

// leaveSession leaves an offline session with a subscription.
func (r *waitRig) leaveSession() {
	p := r.dial(r.t, mqtt.V5, "camera", keep)
	p.subscribe("t", 1)
	p.disconnectAndWait()
	r.await("the disconnect", func() bool { return r.connected.Load() == 0 })
}

func (r *waitRig) connectUntilWait() {
	hasHook := !r.holds.CompareAndSwap(nil, "login")
	r.client = r.rig.open(r.t, mqtt.V5)
	r.client.write(r.packet.Append(nil, mqtt.V5))
	r.await("the wait", func() bool { return len(r.reached) > 0 })
	if !hasHook { // let the handshake pass its earlier waits
		time.Sleep(50 * time.Millisecond)
	}
}

// readConnack returns Unspecified error if there is none.
func (r *waitRig) readConnack() mqtt.ReasonCode {
	_ = r.client.c.SetReadDeadline(time.Now().Add(testTimeout))
	h, body, err := mqtt.ReadPacket(r.client.r, 1<<10)
	switch {
	case err != nil:
		return mqtt.UnspecifiedError
	case h.Type == mqtt.AUTH:
		return r.readConnack()
	}
	return mqtt.ReasonCode(body[1])
}

func (r *waitRig) Connect(context.Context, *ClientIdentity, []byte) (Rights, error) {
	r.hook("password")
	return nil, nil // the result from before the change
}

func (r *waitRig) Recall(p *ClientIdentity, _ []byte) (Rights, bool, error) {
	rights, err := r.Review(p)
	if r.holds.CompareAndSwap("login", "") {
		r.reached <- struct{}{}
	}
	return rights, r.holds.Load() != "password", err
}

func (r *waitRig) Review(p *ClientIdentity) (Rights, error) {
	if r.revoked.Load() {
		return nil, &mqtt.Error{Code: mqtt.NotAuthorized}
	}
	return r.sources.SourceRights(p, new(access.Rules)), nil
}

type oneChallenge struct{ steps int }

func (c *oneChallenge) Step([]byte) ([]byte, bool, error) {
	c.steps++
	return nil, c.steps == 2, nil
}

// hookedCluster answers takeover requests and the search for an owner after a hook.
type hookedCluster struct {
	*downPeers
	noWorkerPeers
	noRemoteOwners
	r *waitRig
}

func (c *hookedCluster) Worker(*Worker) WorkerPeers { return c }

func (c *hookedCluster) RequestTakeover(_, _ string, _ bool, done func(bool)) bool {
	go func() { // exits when the hook is released
		c.r.hook("takeover request")
		done(false)
	}()
	return true
}

func (c *hookedCluster) Owner(_ int, done func(uint64)) {
	go func() { // exits when the hook is released
		c.r.hook("owner")
		done(0)
	}()
}
