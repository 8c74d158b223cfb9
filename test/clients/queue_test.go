package clients

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// queues runs a durable queue test for each version on both back ends, each time on a dedicated
// node with these settings. The runs are parallel because they mostly wait.
func queues(t *testing.T, versions []byte, test func(r *run), settings ...string) {
	t.Parallel()
	for _, backend := range target.Backends() {
		for _, version := range versions {
			t.Run(backend+"/"+versionName(version), func(t *testing.T) {
				t.Parallel()
				test(&run{T: t, node: target.Start(t, backend, settings...), version: version, number: counter.Add(1)})
			})
		}
	}
}

var (
	eitherVersion = []byte{wire.V311, wire.V5}
	only5         = []byte{wire.V5}
)

// patient holds settings under which leases never expire, and a nacked message is redelivered after
// 200 ms.
var patient = []string{"queues.defaults.lease=1h", "queues.defaults.backoff=200ms"}

// installed returns the clients in list that are installed on this machine.
func (r *run) installed(list ...string) []string {
	have := names(r.T, r.version)
	return slices.DeleteFunc(list, func(name string) bool { return !slices.Contains(have, name) })
}

// workers returns the clients that acknowledge a message only after processing it, so a test can
// kill them during processing.
func (r *run) workers() []string {
	return slices.DeleteFunc(names(r.T, r.version), func(name string) bool { return name == "mosquitto" || strings.HasPrefix(name, "paho-c") })
}

// put publishes messages to a topic at QoS 1 with paho for Go.
func (r *run) put(topic string, payloads ...string) {
	r.Helper()
	var all []message
	for _, p := range payloads {
		all = append(all, message{topic: topic, payload: p, qos: 1})
	}
	r.send("put", all...)
}

// send publishes messages with paho for Go.
func (r *run) send(id string, all ...message) []map[string]string {
	r.Helper()
	if r.version == wire.V5 {
		places, err := pahoGo5{}.place(r.T, r.job(id), all)
		if err != nil {
			r.Fatal(err)
		}
		return places
	}
	if err := (pahoGo3{"tcp"}).publish(r.T, r.job(id), all); err != nil {
		r.Fatal(err)
	}
	return nil
}

// member adds a client to a group. The change function adjusts its job.
func (r *run) member(name, id, filter string, change func(*job)) *receiver {
	r.Helper()
	j := r.job(id)
	j.filter, j.qos = filter, 1
	if change != nil {
		change(&j)
	}
	return kinds[name].subscribe(r.T, j)
}

// helper adds a member that reports the delivery count of each message: Paho for Go with MQTT 5.0.
func (r *run) helper(id, filter string) *receiver {
	r.Helper()
	return r.member("paho-go5", id, filter, func(j *job) { j.version = wire.V5 })
}

// expectPayloads waits until a receiver has exactly these payloads, in any order.
func (r *run) expectPayloads(recv *receiver, want ...string) []message {
	r.Helper()
	want = slices.Sorted(slices.Values(want))
	var got []string
	for deadline := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
		if err := recv.err(); err != nil {
			r.Fatalf("%s: %v", recv.name, err)
		}
		got = got[:0]
		all := recv.messages()
		for _, m := range all {
			got = append(got, m.payload)
		}
		slices.Sort(got)
		if len(got) >= len(want) || time.Now().After(deadline) {
			if !slices.Equal(got, want) {
				r.Fatalf("%s: %q came, want %q", recv.name, got, want)
			}
			return all
		}
	}
}

// quiet is long enough for packets in flight to arrive. Tests must sleep because a PUBACK gets no
// response.
const quiet = 300 * time.Millisecond

// A worker is killed while it processes a message. Another worker receives that message as its
// second delivery. Messages that the killed worker had settled are not redelivered.
func TestKilledWorkersMessageIsRedelivered(t *testing.T) {
	queues(t, eitherVersion, func(r *run) {
		for _, name := range r.workers() {
			queue := fmt.Sprintf("$queue/killed-%s/k", name)
			worker := r.member(name, "worker-"+name, queue, func(j *job) { j.rules = map[string]int{"hold": hold} })
			r.put(queue, "done1", "done2", "done3")
			r.expectPayloads(worker, "done1", "done2", "done3")
			time.Sleep(quiet)
			r.put(queue, "hold")
			r.expectPayloads(worker, "done1", "done2", "done3", "hold")
			helper := r.helper("helper-"+name, queue)
			time.Sleep(quiet)
			r.expectPayloads(helper)
			worker.stop(true)
			got := r.expectPayloads(helper, "hold")
			if count := got[0].user["delivery-count"]; count != "2" {
				r.Errorf("%s: what it held comes with delivery-count %q", name, count)
			}
			r.put(queue, "last")
			r.expectPayloads(helper, "hold", "last")
			helper.stop(false)
		}
	}, patient...)
}

// A nacked message is redelivered after the backoff, and a rejected message is dead-lettered
// immediately. MQTT.js has an API for this, and Paho for Go allows sending the raw packet. Paho for
// Python supports neither.
func TestNackAndReject(t *testing.T) {
	queues(t, only5, func(r *run) {
		for _, name := range r.installed("paho-go5", "mqttjs", "mqttjs-ws") {
			queue := "refusals-" + name
			worker := r.member(name, "worker-"+name, "$queue/"+queue+"/#", func(j *job) {
				j.rules = map[string]int{"nack80": 0x80, "nack83": 0x83, "nack97": 0x97, "reject99": 0x99, "reject90": 0x90}
			})
			var all []message
			for _, payload := range []string{"fine", "nack80", "nack83", "nack97", "reject99", "reject90"} {
				all = append(all, message{topic: "$queue/" + queue + "/eu/" + payload, payload: payload, qos: 1, user: map[string]string{"color": payload}})
			}
			begin := time.Now()
			places := r.send("pub-"+name, all...)
			got := r.expectPayloads(worker, "fine", "nack80", "nack83", "nack97", "reject99", "reject90", "nack80", "nack83", "nack97")
			// The broker's clock has millisecond resolution.
			if took := time.Since(begin); took < 199*time.Millisecond {
				r.Errorf("%s: what it nacked was back after %v, the backoff is 200ms", name, took)
			}
			for i, m := range got {
				again := slices.ContainsFunc(got[:i], func(o message) bool { return o.payload == m.payload })
				if want := map[bool]string{false: "", true: "2"}[again]; m.user["delivery-count"] != want || m.user["color"] != m.payload {
					r.Errorf("%s: %q came with %v, want delivery-count %q", name, m.payload, m.user, want)
				}
			}
			// Read the dead letters with a different client library than the worker's.
			reader := r.member(map[bool]string{true: "mqttjs", false: "paho-python"}[name == "paho-go5"], "reader-"+name, "$queue/"+queue+".dlq/#", nil)
			for _, m := range r.expectPayloads(reader, "reject99", "reject90") {
				i := slices.IndexFunc(all, func(o message) bool { return o.payload == m.payload })
				want := map[string]string{"dlq-reason": "rejected", "source-queue": queue, "source-partition": places[i]["partition"], "source-offset": places[i]["offset"], "color": m.payload}
				for key, value := range want {
					if value == "" || m.user[key] != value {
						r.Errorf("%s: dead letter %q has %s %q, want %q", name, m.payload, key, m.user[key], value)
					}
				}
				if m.topic != "$queue/"+queue+".dlq/eu/"+m.payload {
					r.Errorf("%s: dead letter %q is on %s", name, m.payload, m.topic)
				}
			}
			time.Sleep(2 * quiet)
			r.expectPayloads(worker, "fine", "nack80", "nack83", "nack97", "reject99", "reject90", "nack80", "nack83", "nack97")
			worker.stop(false)
			reader.stop(false)
		}
	}, patient...)
}

// A queue applies the user properties of a publish, tested with three client implementations.
func TestPublisherProperties(t *testing.T) {
	queues(t, only5, func(r *run) {
		for _, name := range r.installed("paho-go5", "mqttjs", "paho-python") {
			topic := "$queue/properties-" + name
			publish := func(all ...message) (places []map[string]string) {
				r.Helper()
				var err error
				if c, ok := kinds[name].(interface {
					place(*testing.T, job, []message) ([]map[string]string, error)
				}); ok {
					places, err = c.place(r.T, r.job("pub-"+name), all)
				} else {
					err = kinds[name].publish(r.T, r.job("pub-"+name), all)
				}
				if err != nil {
					r.Fatal(err)
				}
				return places
			}
			one := func(payload string, expiry int, user ...string) message {
				m := message{topic: topic, payload: payload, qos: 1, expiry: expiry, user: map[string]string{"mine": payload}}
				for i := 0; i < len(user); i += 2 {
					m.user[user[i]] = user[i+1]
				}
				return m
			}
			begin := time.Now()
			places := publish(
				one("delayed", 0, "delay", "2s"), one("gone", 1), one("lasts", 100),
				one("first", 0, "dedup-id", "x"), one("repeat", 0, "dedup-id", "x"), one("other", 0, "dedup-id", "y"),
				one("k1", 0, "partition-key", "k"), one("k2", 0, "partition-key", "k"), one("k3", 0, "partition-key", "k"))
			time.Sleep(1100 * time.Millisecond)
			reader := r.helper("reader-"+name, topic)
			got := r.expectPayloads(reader, "lasts", "first", "other", "k1", "k2", "k3", "delayed")
			// The broker's clock has millisecond resolution.
			if took := time.Since(begin); took < 1999*time.Millisecond {
				r.Errorf("%s: a delay of 2s took %v", name, took)
			}
			byPayload := map[string]message{}
			var keyed []string
			for _, m := range got {
				byPayload[m.payload] = m
				if m.user["mine"] != m.payload {
					r.Errorf("%s: %q came with %v", name, m.payload, m.user)
				}
				if strings.HasPrefix(m.payload, "k") {
					keyed = append(keyed, m.payload+" of "+m.user["partition"])
				}
			}
			partition := byPayload["k1"].user["partition"]
			if want := []string{"k1 of " + partition, "k2 of " + partition, "k3 of " + partition}; !slices.Equal(keyed, want) {
				r.Errorf("%s: the messages of a key came as %q, want %q", name, keyed, want)
			}
			if left := byPayload["lasts"].expiry; left < 90 || left > 99 {
				r.Errorf("%s: %d seconds are left of 100, after more than one", name, left)
			}
			if name == "paho-python" {
				continue // this client does not expose PUBACK properties
			}
			if len(places) != 9 || !maps.Equal(places[3], places[4]) || maps.Equal(places[3], places[5]) {
				r.Errorf("%s: acknowledged with %v; the repeat is where the first one is, and no other", name, places)
			}
			for i, payload := range []string{"delayed", "", "lasts", "first", "", "other", "k1", "k2", "k3"} {
				m, some := byPayload[payload]
				if some && (places[i]["partition"] != m.user["partition"] || places[i]["offset"] != m.user["offset"] || m.user["offset"] == "") {
					r.Errorf("%s: %q was acknowledged with %v, and came with %v", name, payload, places[i], m.user)
				}
			}
		}
	}, append(patient, "queues.defaults.partitions=8")...)
}

// Three client implementations reread a queue: individually through $stream from an offset or a
// time, and as a new group with a start position.
func TestReplay(t *testing.T) {
	queues(t, only5, func(r *run) {
		topic := "$queue/history"
		r.put(topic, "m0", "m1", "m2")
		const margin = 250 * time.Millisecond // node time ignores small changes of the system date
		time.Sleep(margin)
		middle := time.Now().UTC().Format(time.RFC3339Nano)
		time.Sleep(margin)
		r.put(topic, "m3", "m4")
		all := []string{"m0", "m1", "m2", "m3", "m4"}
		for _, name := range r.installed("paho-go5", "mqttjs", "paho-python") {
			var readers []*receiver
			for i, from := range []struct {
				filter, property, value string
				first                   int
			}{
				{"$stream/history", "stream-offset", "earliest", 0},
				{"$stream/history", "stream-offset", middle, 3},
				{"$stream/history", "stream-offset", "4", 4},
				{"$share/late-" + name + "/$queue/history", "start", "time:" + middle, 3},
				{"$share/new-" + name + "/$queue/history", "start", "latest", len(all)},
				{"$share/old-" + name + "/$queue/history", "", "", 0},
			} {
				reader := r.member(name, fmt.Sprint("reader-", name, i), from.filter, func(j *job) {
					if from.property != "" {
						j.user = map[string]string{from.property: from.value}
					}
				})
				for i, m := range r.expectPayloads(reader, all[from.first:]...) {
					if m.payload != all[from.first+i] {
						r.Errorf("%s of %s from %q: %q is at place %d", name, from.filter, from.value, m.payload, i)
					}
				}
				r.await("the subscription", func() bool {
					reader.mu.Lock()
					defer reader.mu.Unlock()
					return reader.mu.ready || name == "paho-go5"
				})
				readers = append(readers, reader)
			}
			payload := "then " + name
			r.put(topic, payload)
			all = append(all, payload)
			for _, reader := range readers {
				r.await(fmt.Sprintf("%s to hear what is new", name), func() bool { return reader.has(payload) || reader.err() != nil })
				if err := reader.err(); err != nil {
					r.Fatal(err)
				}
				reader.stop(false)
			}
		}
	}, append(patient, "queues.defaults.retention=log")...)
}
