package cluster

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// reclaimTime is how long a node may take to free space.
const reclaimTime = 30 * time.Second

// useSmallDisk makes a node run in a mount namespace in which its directory is a small file system.
func useSmallDisk(t *testing.T, n *process.Node, size string) {
	commands, results := make(chan *exec.Cmd), make(chan error)
	go func() { // exits when the test ends, and takes its thread and the namespace with it
		runtime.LockOSThread()
		err := syscall.Unshare(syscall.CLONE_NEWNS)
		if err == nil {
			err = syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "")
		}
		if err == nil {
			err = syscall.Mount("tmpfs", n.Dir, "tmpfs", 0, "mode=700,size="+size)
		}
		results <- err
		for cmd := range commands {
			results <- cmd.Start()
		}
	}()
	t.Cleanup(func() { close(commands) })
	if err := <-results; err != nil {
		t.Skip("cannot mount a file system:", err)
	}
	n.Spawn = func(cmd *exec.Cmd) error {
		commands <- cmd
		return <-results
	}
}

// filling is one way to fill the disks of a cluster and to empty them again.
type filling struct {
	*nodes
	store, release string
	topic, filter  string
	qos            byte
	publisher      *client.Client
	accepted       int
	isEndpointUp   *atomic.Bool
	expiry         time.Duration // of the last message
}

// Publishing resumes without a restart after each way of filling and emptying a real file system.
func TestFullDiskCanBeEmptied(t *testing.T) {
	tier.SkipInGate(t, "fills file systems")
	need.Root(t, "mount a file system")
	for _, n := range []int{1, 3} {
		for store, releases := range map[string]string{
			"queue": "qos1 qos2 purge delete expire", "backlog": "qos1 qos2 purge delete expire", "connector": "deliver purge expire",
			"retained": "clear delete expire", "session": "qos1 qos2 purge delete expire",
		} {
			for release := range strings.FieldsSeq(releases) {
				t.Run(fmt.Sprint(n, " nodes/", store, "/", release), func(t *testing.T) {
					t.Parallel()
					f := startFilling(t, n, store, release)
					f.fill()
					f.empty()
					f.awaitSpace()
				})
			}
		}
	}
}

// fillBehind publishes one message, and fills the disks with later ones. It returns a consumer that
// has received the first message.
func (f *filling) fillBehind(size int) (*client.Client, *mqtt.Publish) {
	if !f.publish(&mqtt.Publish{Topic: []byte(f.topic), QoS: 1, Payload: numberedPayload(-1, size)}, time.Second) {
		f.t.Fatal("the first message was rejected")
	}
	f.fill()
	o := persistentClient("consumer")
	o.ManualAck = true
	c := f.open(o)
	first, err := c.Receive(within(f.t))
	if err != nil {
		f.t.Fatal(err)
	}
	return c, first
}

// acknowledgeRest acknowledges the messages that filled the disks.
func (f *filling) acknowledgeRest(c *client.Client) {
	ctx := within(f.t)
	for seen := map[uint32]bool{}; len(seen) < f.accepted; {
		m, err := c.Receive(ctx)
		if err != nil {
			f.t.Fatalf("after %d of %d messages: %v", len(seen), f.accepted, err)
		}
		if number := binary.BigEndian.Uint32(m.Payload); int(number) < f.accepted {
			seen[number] = true
			_ = c.Ack(m, mqtt.Success) // a closed connection fails the next Receive
		}
	}
}

// A pending message that is larger than a segment does not keep a small disk full. One that exceeds
// the reserve may, but does not hold up a purge.
func TestLargePendingMessageOnSmallDisk(t *testing.T) {
	need.Root(t, "mount a file system")
	for _, c := range []struct{ nodes, size int }{{1, 9 << 20}, {1, 14 << 20}, {3, 5 << 20}} {
		t.Run(fmt.Sprint(c.nodes, " nodes/", c.size), func(t *testing.T) {
			if c.size != 9<<20 {
				tier.SkipInGate(t, "fills file systems")
			}
			t.Parallel()
			f := startFilling(t, c.nodes, "queue", "purge")
			f.call(http.MethodPatch, "queues/data", `{"max_message_size": "15MiB"}`)
			consumer, _ := f.fillBehind(c.size)
			f.leaveSession("newcomer", "commands", 1)
			f.acknowledgeRest(consumer)
			if c.size == 9<<20 && !f.publish(&mqtt.Publish{Topic: []byte("commands"), QoS: 1}, reclaimTime) {
				t.Fatal("the pending message keeps the disk full")
			}
			f.empty()
			f.awaitSpace()
		})
	}
}

// A message that its consumer rejects moves to a new dead-letter queue on a full disk, so that the
// later messages of its key can be consumed.
func TestDeadLetterOnFullDisk(t *testing.T) {
	need.Root(t, "mount a file system")
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " nodes"), func(t *testing.T) {
			if n > 1 {
				tier.SkipInGate(t, "fills file systems")
			}
			t.Parallel()
			f := startFilling(t, n, "queue", "qos1")
			f.call(http.MethodPatch, "queues/data", `{"dispatch": "key_ordered", "max_deliveries": 1}`)
			consumer, poison := f.fillBehind(32 << 10)
			if err := consumer.Ack(poison, mqtt.UnspecifiedError); err != nil {
				t.Fatal(err)
			}
			f.acknowledgeRest(consumer)
			f.awaitSpace()
		})
	}
}

func startFilling(t *testing.T, n int, store, release string) *filling {
	f := &filling{store: store, release: release, topic: "data", filter: "data", qos: 1, isEndpointUp: new(atomic.Bool)}
	settings := []string{"limits.max_queued_bytes=1GiB", "limits.max_queued_messages=100000", "limits.max_packet_size=16MiB"}
	switch store {
	case "queue":
		f.topic, f.filter = "$queue/data", "$queue/data"
	case "backlog":
		f.filter = "$share/workers/data"
		settings = append(settings, "limits.group_backlog_expiry=1s") // after the release "delete"
	case "connector":
		endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if !f.isEndpointUp.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))
		t.Cleanup(endpoint.Close)
		settings = append(settings, "connectors.far.url="+endpoint.URL, "connectors.far.out=data")
	}
	if release == "qos2" {
		f.qos = 2
	}
	f.nodes = startWith(t, n, func(n *process.Node) { useSmallDisk(t, n, "128m") }, settings...)
	f.leaveSession("device", "commands", 1)
	if store != "connector" && store != "retained" {
		f.leaveSession("consumer", f.filter, f.qos)
	}
	f.publisher = f.open(client.Options{CleanStart: true})
	return f
}

func (no *nodes) open(o client.Options) *client.Client {
	no.t.Helper()
	c, err := no.connect(within(no.t), 0, o)
	if err != nil {
		no.t.Fatal(err)
	}
	no.t.Cleanup(func() { _ = c.Close() })
	return c
}

func persistentClient(id string) client.Options {
	o := client.Options{ClientID: id, Session: client.NewSession()}
	o.Properties.Has, o.Properties.SessionExpiry = o.Properties.Has.With(mqtt.PropSessionExpiry), 3600
	return o
}

func (no *nodes) leaveSession(id, filter string, qos byte) {
	no.t.Helper()
	c := no.open(persistentClient(id))
	if err := errors.Join(c.SubscribeTo(within(no.t), qos, filter), c.Disconnect(nil)); err != nil {
		no.t.Fatal(err)
	}
}

// numberedPayload returns a payload that begins with a number, and cannot be compressed.
func numberedPayload(number, size int) []byte {
	b := make([]byte, size)
	_, _ = rand.Read(b) // never fails
	binary.BigEndian.PutUint32(b, uint32(number))
	return b
}

// publish repeats a rejected publish for up to the given time, and reports whether it was accepted.
func (f *filling) publish(p *mqtt.Publish, limit time.Duration) bool {
	ctx := within(f.t)
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		err := f.publisher.Publish(ctx, p)
		if _, isRejected := errors.AsType[*client.PublishError](err); err == nil {
			return true
		} else if !isRejected {
			f.t.Fatal(err)
		}
	}
	return false
}

func (f *filling) fill() {
	const size = 32 << 10
	began := time.Now()
	for ; f.accepted*size < 256<<20; f.accepted++ {
		p := &mqtt.Publish{Topic: []byte(f.topic), QoS: f.qos, Payload: numberedPayload(f.accepted, size)}
		if f.store == "retained" {
			p.Topic, p.Retain = fmt.Append(p.Topic, "/", f.accepted), true
		}
		if f.release == "expire" {
			// Messages live longer on a slow machine, so that they arrive faster than they expire.
			f.expiry = max(40*time.Second, 2*time.Since(began))
			p.Properties.Has, p.Properties.MessageExpiry = p.Properties.Has.With(mqtt.PropMessageExpiry), uint32(f.expiry.Seconds())
		}
		if !f.publish(p, 3*time.Second) {
			f.t.Logf("the disk was full after %d MiB", f.accepted*size>>20)
			return
		}
	}
	f.t.Fatal("the disk never became full")
}

func (f *filling) call(method, path, body string) {
	f.t.Helper()
	if status, answer, err := request(within(f.t), method, "http://"+f.admin[0]+"/api/v1/"+path, body); err != nil || status/100 != 2 {
		f.t.Fatalf("%s %s: status %d: %s, %v", method, path, status, answer, err)
	}
}

func (f *filling) empty() {
	switch f.store + " " + f.release {
	case "queue purge":
		f.call(http.MethodPost, "queues/data/purge", "")
	case "queue delete":
		f.call(http.MethodDelete, "queues/data", "")
	case "backlog purge":
		f.call(http.MethodPost, "shared-groups/purge", `{"name": "$share/workers/data"}`)
	case "backlog delete", "session delete":
		f.call(http.MethodDelete, "sessions/consumer", "")
	case "session purge":
		f.call(http.MethodPost, "sessions/consumer/purge", "")
	case "connector purge":
		f.call(http.MethodPost, "queues/connector.far/purge", "")
	case "connector deliver":
		f.isEndpointUp.Store(true)
		f.call(http.MethodPost, "connectors/far/try", "")
	case "retained delete":
		f.call(http.MethodDelete, "retained?filter=data/%23", "")
	case "retained clear":
		for i := range f.accepted {
			if !f.publish(&mqtt.Publish{Topic: fmt.Append(nil, "data/", i), QoS: 1, Retain: true}, reclaimTime) {
				f.t.Fatalf("retained message %d cannot be cleared", i)
			}
		}
	case f.store + " expire":
		time.Sleep(f.expiry)
	default:
		c, ctx := f.open(persistentClient("consumer")), within(f.t)
		for seen := map[uint32]bool{}; len(seen) < f.accepted; {
			m, err := c.Receive(ctx)
			if err != nil {
				f.t.Fatalf("after %d of %d messages: %v", len(seen), f.accepted, err)
			}
			if number := binary.BigEndian.Uint32(m.Payload); int(number) < f.accepted {
				seen[number] = true
			}
		}
	}
}

// awaitSpace waits until a message is stored, and all nodes have freed most of their disk.
func (f *filling) awaitSpace() {
	began := time.Now()
	if !f.publish(&mqtt.Publish{Topic: []byte("commands"), QoS: 1}, reclaimTime) {
		f.t.Fatalf("publishes are still rejected after %v", reclaimTime)
	}
	resumed := time.Since(began)
	for {
		var usage adminapi.DiskUsage
		err := get(within(f.t), "http://"+f.admin[0]+"/api/v1/disk", &usage)
		used := int64(0)
		for _, n := range usage.Nodes {
			used = max(used, n.Used)
		}
		if err == nil && len(usage.Nodes) == len(f.list) && used < 32<<20 {
			f.t.Logf("publishing resumed after %.1f s; %d MiB are used after %.1f s", resumed.Seconds(), used>>20, time.Since(began).Seconds())
			return
		} else if time.Since(began) > 2*reclaimTime {
			f.t.Fatalf("the space has not returned: %+v, %v", usage, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// Pending messages keep no settled ones on disk, also through a restart and a replica's catch-up.
func TestDiskUseFollowsPendingMessages(t *testing.T) {
	tier.SkipInGate(t, "writes 2 GB several times")
	for _, n := range []int{1, 3} {
		var baseline int64
		for _, keepEvery := range []int{0, 1 << 30, 1000} {
			t.Run(fmt.Sprint(n, " nodes/keep every ", keepEvery), func(t *testing.T) {
				limit := int64(256 << 20)
				if keepEvery > 0 {
					limit = max(baseline*12/10, baseline+64<<20)
				}
				if used := flowPastPending(t, n, keepEvery, limit); keepEvery == 0 {
					baseline = used
				}
			})
		}
	}
}

// flowPastPending sends 2 GB through a queue while every keepEvery-th message stays pending. The
// last node is down for a part of that. It returns the size of the largest directory.
func flowPastPending(t *testing.T, n, keepEvery int, limit int64) (used int64) {
	const size, count, window = 50_000, 40_000, 200
	c := startWith(t, n, func(*process.Node) {}, "queues.defaults.partitions=1", "queues.defaults.prefetch=1000", "queues.defaults.lease=1h")
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	isKept := func(number int) bool { return keepEvery > 0 && number%keepEvery == 0 }
	options := client.Options{CleanStart: true, ManualAck: true, Buffer: 1000}
	publisher, consumer := c.open(client.Options{CleanStart: true}), c.open(options)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(consumer.SubscribeTo(ctx, 1, "$queue/jobs"))
	kept, peak := map[int]bool{}, int64(0)
	for first := 0; first < count; first += window {
		if n > 1 && first == count/4 {
			c.kill(n - 1)
		} else if n > 1 && first == count/2 {
			c.up(n - 1)
		}
		for number := first; number < first+window; number++ {
			_, err := publisher.Start(ctx, &mqtt.Publish{Topic: []byte("$queue/jobs"), QoS: 1, Payload: numberedPayload(number, size)})
			check(err)
		}
		for seen := map[int]bool{}; len(seen) < window; {
			m, err := consumer.Receive(ctx)
			check(err)
			number := int(binary.BigEndian.Uint32(m.Payload))
			if number >= first {
				seen[number] = true
			}
			if isKept(number) {
				kept[number] = true
			} else {
				check(consumer.Ack(m, mqtt.Success))
			}
		}
		peak = max(peak, c.measureDirectories())
	}
	awaitLimit := func(when string) {
		time.Sleep(5 * time.Second) // lets the baseline shrink too
		for end := time.Now().Add(reclaimTime); c.measureDirectories() > limit && time.Now().Before(end); {
			time.Sleep(time.Second)
		}
		used = c.measureDirectories()
		if t.Logf("%s: %d MiB with %d pending messages; the peak was %d MiB", when, used>>20, len(kept), peak>>20); used > limit {
			t.Errorf("%s: want at most %d MiB", when, limit>>20)
		}
	}
	awaitLimit("after the traffic")
	c.kill(c.all()...)
	c.up(c.all()...)
	awaitLimit("after a restart")
	consumer = c.open(options)
	check(consumer.SubscribeTo(ctx, 1, "$queue/jobs"))
	for len(kept) > 0 {
		m, err := consumer.Receive(ctx)
		check(err)
		delete(kept, int(binary.BigEndian.Uint32(m.Payload)))
	}
	return used
}

// measureDirectories returns the size of the largest data directory, in bytes.
func (no *nodes) measureDirectories() (largest int64) {
	for _, n := range no.list {
		size := int64(0)
		_ = filepath.WalkDir(n.Dir, func(path string, _ fs.DirEntry, _ error) error {
			if info, err := os.Lstat(path); err == nil {
				size += info.Size()
			}
			return nil
		})
		largest = max(largest, size)
	}
	return largest
}

// A backup on full disks fails with the real reason, although the logs cannot confirm their state.
func TestBackupNamesTheFullDisk(t *testing.T) {
	tier.SkipInGate(t, "fills file systems")
	need.Root(t, "mount a file system")
	no := startWith(t, 3, func(n *process.Node) { useSmallDisk(t, n, "128m") })
	// Messages would not fill every disk, because the cluster rejects them once two are full.
	for _, n := range no.list[:3] {
		name := fmt.Sprintf("/proc/%d/root%s/filler", n.PID(), n.Dir)
		if err := os.WriteFile(name, make([]byte, 128<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("the disk is not full: %v", err)
		}
	}
	time.Sleep(5 * time.Second) // until the logs count as unavailable
	for _, address := range no.admin[:3] {
		if _, text, err := request(within(t), http.MethodPost, "http://"+address+"/api/v1/backup", ""); !strings.Contains(string(text), "free up space") {
			t.Errorf("the response is %.200q, with the error %v", text, err)
		}
	}
}
