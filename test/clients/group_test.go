package clients

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// count returns how many times each payload was received.
func (r *receiver) count() map[string]int {
	n := map[string]int{}
	for _, m := range r.messages() {
		n[m.payload]++
	}
	return n
}

// stream publishes numbered lines with one mosquitto_pub, and returns the payloads once all are
// acknowledged.
func (r *run) stream(topic string, n int) (payloads []string) {
	host, number := port(r.node.TCP)
	for i := range n {
		payloads = append(payloads, fmt.Sprint("m", i))
	}
	_, err := once(strings.Join(payloads, "\n")+"\n", "mosquitto_pub", "-h", host, "-p", number, "-V", map[byte]string{wire.V311: "mqttv311", wire.V5: "mqttv5"}[r.version],
		"-i", r.id("stream"), "-t", topic, "-q", "1", "-l")
	if err != nil {
		r.Error(err)
	}
	return payloads
}

// Three mosquitto_sub processes share a consumer group, and one is killed while it consumes.
//
// The broker guarantees that an acknowledged message is not redelivered, and that every other
// message reaches a surviving member. Two effects are outside its control. First, mosquitto_sub
// acknowledges a message before printing it, so one message may be settled but never printed.
// Second, when the kernel kills a process with unread input, it may discard acknowledgements in
// transit, so the last printed messages are redelivered.
//
// The "stopped" case removes the second effect by suspending the process before killing it. The
// broker then reads all of its acknowledgements and keeps sending until its window is full. The
// messages that it never read go to the other members.
func TestGroupSurvivesKilledMember(t *testing.T) {
	for _, how := range []string{"killed", "stopped"} {
		t.Run(how, func(t *testing.T) {
			queues(t, eitherVersion, func(r *run) {
				mosquitto{}.ready(r.T)
				const n = 3000
				var members []*receiver
				for i := range 3 {
					members = append(members, r.member("mosquitto", fmt.Sprint("member", i), "$share/g/$queue/work", nil))
				}
				victim, others := members[0], members[1:]
				var payloads []string
				var publishing sync.WaitGroup
				publishing.Go(func() { payloads = r.stream("$queue/work", n) })
				r.await("the victim to work", func() bool { return len(victim.messages()) >= 50 })
				if how == "stopped" {
					victim.signal(syscall.SIGSTOP)
					publishing.Wait()
					time.Sleep(quiet)
				}
				victim.stop(true)
				publishing.Wait()
				r.settled(how, payloads, victim, others)
			}, patient...)
		})
	}
}

// settled checks which member received each message.
func (r *run) settled(how string, payloads []string, victim *receiver, others []*receiver) {
	r.Helper()
	its := victim.count()
	var missing []string
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		a, b := others[0].count(), others[1].count()
		missing = slices.DeleteFunc(slices.Clone(payloads), func(p string) bool { return its[p]+a[p]+b[p] > 0 })
		if len(missing) == 0 || len(missing) == 1 && time.Until(deadline) < testTimeout-5*time.Second {
			break
		}
	}
	if len(missing) > 1 {
		r.Errorf("%d messages came to nobody: %.10q", len(missing), missing)
	}
	time.Sleep(quiet) // wait for any duplicates
	a, b := others[0].count(), others[1].count()
	if len(a) == 0 || len(b) == 0 || len(its) == 0 {
		r.Errorf("the members got %d, %d and %d messages", len(its), len(a), len(b))
	}
	again := 0
	for _, p := range payloads {
		if a[p]+b[p] > 1 || its[p] > 1 {
			r.Errorf("%q came to members that live %d and %d times, to the victim %d times", p, a[p], b[p], its[p])
		}
		if its[p] > 0 && a[p]+b[p] > 0 {
			again++
		}
	}
	// At most one receive window of messages is redelivered.
	if limit := map[string]int{"killed": 100, "stopped": 0}[how]; again > limit {
		r.Errorf("%d of %d messages of the victim came again, want %d at most", again, len(its), limit)
	}
	r.Logf("victim %d, others %d and %d; came again: %d, came to nobody: %q", len(its), len(a), len(b), again, missing)
}

// Three different client implementations form a group with key ordering, and one leaves while it
// holds a message. The messages of a key arrive in publish order. Each key is assigned to one
// member at a time, and is reassigned when that member leaves.
func TestKeyOrderWithThreeClientLibraries(t *testing.T) {
	tier.SkipInGate(t, "publishes hundreds of messages through client programs")
	queues(t, only5, func(r *run) {
		makes := []string{"paho-go5", "mqttjs", "paho-python"}
		for _, name := range makes {
			kinds[name].ready(r.T)
		}
		members := map[string]*receiver{}
		for _, name := range makes {
			members[name] = r.member(name, "member-"+name, "$share/g/$queue/keys", func(j *job) {
				if name == "paho-go5" {
					j.rules = map[string]int{"hold": hold}
				}
				j.window = 10
			})
		}
		for name, m := range members {
			r.await(name+" to subscribe", func() bool {
				m.mu.Lock()
				defer m.mu.Unlock()
				return m.mu.ready || name == "paho-go5"
			})
		}
		const keys, each = 24, 20
		publish := func(from, to int, word string) {
			var publishing sync.WaitGroup
			// Each publisher has its own keys, so the messages of a key are published in order.
			for i, name := range makes {
				var all []message
				for n := from; n < to; n++ {
					for k := i; k < keys; k += len(makes) {
						all = append(all, message{topic: "$queue/keys", payload: fmt.Sprintf("%s k%d %d", word, k, n), qos: 1, user: map[string]string{"partition-key": fmt.Sprint("k", k)}})
					}
				}
				publishing.Go(func() {
					if err := kinds[name].publish(r.T, r.job("pub-"+word+name), all); err != nil {
						r.Error(err)
					}
				})
			}
			publishing.Wait()
		}
		total := func() (n int) {
			for _, m := range members {
				n += len(m.messages())
			}
			return n
		}
		publish(0, each/2, "work")
		r.await("the first half", func() bool { return total() == keys*each/2 })
		leaver := members["paho-go5"]
		before := len(leaver.messages())
		publish(each/2, each/2+1, "hold") // the Go Paho client leaves these unacknowledged
		r.await("one of each key", func() bool { return total() == keys*(each/2+1) })
		publish(each/2+1, each, "work")
		time.Sleep(quiet)
		held := leaver.messages()[before:]
		leaver.stop(true)
		r.await("the rest", func() bool { return total() == keys*each+len(held) })
		r.checkKeys(members, leaver, held, keys, each)
	}, append(patient, "queues.defaults.dispatch=key_ordered", "queues.defaults.partitions=4")...)
}

// checkKeys checks that each key was received in order and by one member, except for the keys that
// were reassigned from leaver.
func (r *run) checkKeys(members map[string]*receiver, leaver *receiver, held []message, keys, each int) {
	r.Helper()
	if len(held) == 0 {
		r.Fatal("the leaver held nothing")
	}
	got := map[string]map[string][]int{} // by key, then by member
	for name, m := range members {
		for _, one := range m.messages() {
			f := strings.Fields(one.payload)
			n, _ := strconv.Atoi(f[2])
			if got[f[1]] == nil {
				got[f[1]] = map[string][]int{}
			}
			got[f[1]][name] = append(got[f[1]][name], n)
		}
	}
	moved := map[string]bool{}
	for _, m := range held {
		key := strings.Fields(m.payload)[1]
		if moved[key] {
			r.Errorf("two messages of %s were out at once", key)
		}
		moved[key] = true
	}
	for k := range keys {
		key := fmt.Sprint("k", k)
		var seen []int
		if moved[key] {
			first := got[key]["paho-go5"]
			delete(got[key], "paho-go5")
			if len(first) != each/2+1 || first[each/2] != each/2 {
				r.Errorf("the leaver got %v of %s, want up to %d, which it held", first, key, each/2)
			}
			seen = first[:min(len(first), each/2)] // its unacknowledged messages are redelivered
		}
		if len(got[key]) != 1 {
			r.Errorf("%s is with several: %v", key, got[key])
		}
		for _, list := range got[key] {
			seen = append(seen, list...)
		}
		for n := range each {
			if len(seen) != each || seen[n] != n {
				r.Errorf("%s came as %v", key, seen)
				break
			}
		}
	}
}

// A group has one member of each client implementation. Every message is consumed exactly once, and
// the queue is empty after the members leave.
func TestGroupWithEveryClientLibrary(t *testing.T) {
	queues(t, eitherVersion, func(r *run) {
		all := names(r.T, r.version)
		need.Program(r.T, "mosquitto_pub")
		const n = 2000
		var payloads []string
		var publishing sync.WaitGroup
		publishing.Go(func() { payloads = r.stream("$queue/mixed/a", n) })
		var members []*receiver
		for _, name := range all {
			members = append(members, r.member(name, "member-"+name, "$queue/mixed/a", nil))
		}
		publishing.Wait()
		seen := func() map[string]int {
			sum := map[string]int{}
			for _, m := range members {
				for p, c := range m.count() {
					sum[p] += c
				}
			}
			return sum
		}
		r.await("everything", func() bool { return len(seen()) == n })
		time.Sleep(quiet)
		for _, m := range members {
			m.stop(false)
		}
		late := r.member("paho-go5", "late", "$queue/mixed/a", func(j *job) { j.version = wire.V5 })
		r.put("$queue/mixed/a", "last")
		r.await("the last one", func() bool { return late.has("last") })
		if again := len(late.messages()) - 1; again > 0 {
			r.Errorf("%d messages come again after all were settled: %v", again, late.messages())
		}
		counts := seen()
		for _, p := range payloads {
			if counts[p] != 1 {
				r.Errorf("%q came %d times", p, counts[p])
			}
		}
	}, patient...)
}
