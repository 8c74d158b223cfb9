package cluster

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Two tenants run random workloads with the same names at the same time. Each observes what it
// observes when it runs alone, which for the first workload is also without any tenant.
func TestTenantsObserveWhatTheyObserveAlone(t *testing.T) {
	t.Parallel()
	remote, connectors := startCustomerBroker(t)
	c := start(t, 3, connectors...)
	hash := users.HashSecret([]byte("sesame"))
	c.callAPI(within(t), 0, http.MethodPost, "/api/v1/user-import",
		fmt.Sprintf("username,tenant,password_hash,groups\nbackend,*,%s,%s\noutsider,-,%[1]s,%[2]s\nc,c,%[1]s,%[2]s\nalone,alone,%[1]s,%[2]s\na,a,%[1]s,%[2]s\nab,ab,%[1]s,%[2]s\n",
			hash, "millrace-operator")) // no default rule restricts them, so only the tenants do
	c.awaitUsers("", 6)
	seed := tier.Seed(t)
	want := [][]string{runTenant(t, c, "backend", seed), runTenant(t, c, "alone", seed+1)}
	checkOutsider := watchFromOutside(t, c)
	var all sync.WaitGroup
	for i, user := range []string{"a", "ab"} {
		all.Go(func() {
			t.Run(user, func(t *testing.T) {
				for n, got := range runTenant(t, c, user, seed+uint64(i)) {
					if got != want[i][n] {
						t.Fatalf("observation %d is\n%s\nbut alone it is\n%s", n, got, want[i][n])
					}
				}
			})
		})
	}
	all.Wait()
	checkConnectorsStayInTheirTenant(t, c, remote)
	checkOutsider()
}

// awaitUsers waits until each node lists the given number of users for a query.
func (no *nodes) awaitUsers(query string, want int) {
	no.t.Helper()
	for _, i := range no.all() {
		for ctx := within(no.t); ; time.Sleep(5 * time.Millisecond) {
			var page adminapi.Page[adminapi.Account]
			if err := get(ctx, "http://"+no.admin[i]+"/api/v1/users?"+query, &page); err != nil {
				no.t.Fatal(err)
			} else if len(page.Items) == want {
				break
			}
		}
	}
}

// tenantRun is one workload. Its observations depend only on its seed, which each payload contains.
type tenantRun struct {
	*rand.Rand
	t             *testing.T
	nodes         *nodes
	user, payload string
	publisher     *wire.Conn
	devices       [3]*wire.Conn // nil while offline
	retained      map[string]bool
	recorded      int
	seen          []string
}

func runTenant(t *testing.T, c *nodes, user string, seed uint64) []string {
	r := &tenantRun{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, nodes: c, user: user, retained: map[string]bool{}}
	r.publisher = r.join(wire.Connect{ClientID: "publisher"})
	steps := []func(){r.publish, r.publish, r.publish, r.subscribe, r.subscribe, r.reconnect, r.readRetained, r.consume, r.die}
	for n := range tier.Choose(80, 800) {
		r.payload = fmt.Sprint(seed, "-", n)
		steps[r.IntN(len(steps))]()
	}
	r.read(r.watch("$history/1h/plant/#"), r.recorded)
	return append(r.seen, "end")
}

func (r *tenantRun) pick(names ...string) string { return names[r.IntN(len(names))] }

func (r *tenantRun) join(p wire.Connect) *wire.Conn {
	c := wire.Dial(r.t, wire.TCP, r.nodes.addr(r.IntN(3)), wire.V5, p.ClientID)
	p.Username, p.Password = &r.user, new("sesame")
	r.seen = append(r.seen, fmt.Sprint(p.ClientID, " has a session: ", c.Join(p).Present))
	return c
}

func (r *tenantRun) watch(filter string) *wire.Conn {
	c := r.join(wire.Connect{ClientID: "watcher", Clean: true, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}})
	c.Subscribe(filter, 1)
	return c
}

func (r *tenantRun) observe(c *wire.Conn) wire.Packet {
	p := c.Message()
	r.seen = append(r.seen, fmt.Sprintln(c.Name, p.Topic, string(p.Payload), p.Retain(), p.Props.Text(wire.ResponseTopic)))
	return p
}

// read observes exactly n messages in any order, and ends the session.
func (r *tenantRun) read(c *wire.Conn, n int) {
	for range n {
		r.observe(c)
	}
	slices.Sort(r.seen[len(r.seen)-n:])
	c.Ping()
	c.Leave(wire.Num(wire.SessionExpiry, 0))
}

// settle lets the connected devices observe all that the publisher has sent.
func (r *tenantRun) settle() {
	r.publisher.Publish(wire.Publish{Topic: "$mark", Payload: r.payload, QoS: 1})
	for _, c := range r.devices {
		for c != nil {
			if p := r.observe(c); p.Topic == "$mark" && string(p.Payload) == r.payload {
				break
			}
		}
	}
}

func (r *tenantRun) publish() {
	p := wire.Publish{Topic: r.pick("plant", "plant/1", "plant/a/1", "/", "$aws/1"), Payload: r.payload, QoS: 1, Retain: r.IntN(3) == 0}
	p.Props = []wire.Prop{wire.Text(wire.ResponseTopic, r.pick("reply", "$tenants/a/reply", "$queue/replies"))}
	if r.publisher.Publish(p); p.Retain && p.Topic[0] != '$' {
		r.retained[p.Topic] = true
	}
	if strings.HasPrefix(p.Topic, "plant") {
		r.recorded++
	}
	r.settle()
}

func (r *tenantRun) subscribe() {
	const noRetained = 2 << 4
	switch c, filter := r.devices[r.IntN(3)], r.pick("#", "+", "+/+", "+/a/#", "plant/#", "$aws/#"); {
	case c == nil:
		r.reconnect()
	case r.IntN(3) == 0:
		c.Unsubscribe(filter)
	default:
		c.Subscribe(filter, 1|noRetained)
	}
}

func (r *tenantRun) reconnect() {
	i := r.IntN(3)
	if c := r.devices[i]; c != nil {
		c.Leave()
		r.devices[i] = nil
		return
	}
	r.devices[i] = r.join(wire.Connect{ClientID: fmt.Sprint("device", i), Clean: r.IntN(4) == 0, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}})
	r.devices[i].Subscribe("$mark", 1)
	r.settle()
}

func (r *tenantRun) readRetained() { r.read(r.watch("#"), len(r.retained)) }

func (r *tenantRun) consume() {
	name := r.pick("$work/1", "$queue/jobs")
	c := r.watch("$share/workers/" + name)
	for range 2 {
		r.publisher.Publish(wire.Publish{Topic: name, Payload: r.payload, QoS: 1})
	}
	r.read(c, 2)
}

func (r *tenantRun) die() {
	c := r.watch("$status/#")
	r.join(wire.Connect{ClientID: "mortal", Clean: true, Will: &wire.Will{Topic: "$status/mortal", Payload: r.payload, QoS: 1}}).Close()
	r.read(c, 1)
}

func manyUsers(n int) string {
	text, hash := []byte("username,password_hash\n"), users.HashSecret([]byte("sesame"))
	for i := range n {
		text = fmt.Appendf(text, "device-%07d,%s\n", i, hash)
	}
	return string(text)
}

// A large import is replicated in parts. Later changes reach connected clients, a node that was
// down, and the nodes after a crash.
func TestLargeUserFile(t *testing.T) {
	tier.SkipInGate(t, "imports 20,000 users and restarts all nodes")
	t.Parallel()
	c := start(t, 3)
	c.callAPI(within(t), 0, http.MethodPost, "/api/v1/user-import", manyUsers(20_000))
	c.awaitUsers("search=001999", 11)
	device := wire.Dial(t, wire.TCP, c.addr(0), wire.V5, "device")
	device.Join(wire.Connect{ClientID: "device", Clean: true, Username: new("device-0019999"), Password: new("sesame")})
	c.list[2].Stop()
	c.callAPI(within(t), 1, http.MethodDelete, "/api/v1/users/device-0019999", "")
	device.Refused(byte(mqtt.NotAuthorized))
	c.callAPI(within(t), 0, http.MethodPut, "/api/v1/users/device-0000001", `{"tenant": "acme"}`)
	c.kill(0, 1)
	c.up(0, 1, 2)
	c.callAPI(within(t), 2, http.MethodPost, "/api/v1/reload", "")
	c.awaitUsers("search=001999", 10)
	c.awaitUsers("tenant=acme", 1)
}

// BenchmarkChangeUser measures adding and then removing one user through the admin API.
func BenchmarkChangeUser(b *testing.B) {
	for _, users := range []int{1000, 1_000_000} {
		b.Run(fmt.Sprint("users=", users), func(b *testing.B) {
			c, began := start(b, 3), time.Now()
			c.callAPI(b.Context(), 0, http.MethodPost, "/api/v1/user-import", manyUsers(users))
			c.awaitUsers("limit=1", 1)
			imported := time.Since(began)
			for b.Loop() {
				c.callAPI(b.Context(), 0, http.MethodPost, "/api/v1/user-import?generate=true", "username\nnew\n")
				c.callAPI(b.Context(), 0, http.MethodDelete, "/api/v1/users/new", "")
			}
			b.ReportMetric(imported.Seconds(), "import-s")
		})
	}
}
