package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/store/backup"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// stream is a sequence of messages numbered from 1, with a count of their acknowledgements.
type stream struct {
	topic       string
	qos         byte
	retain      bool
	sent, acked atomic.Int64
}

// run publishes with several messages in flight until stop is closed.
func (s *stream) run(t *testing.T, c *client.Client, stop <-chan struct{}) {
	pad := strings.Repeat(".", 4000)
	window := make(chan *client.Token, 16)
	done := make(chan struct{})
	go func() { // exits when window is closed
		defer close(done)
		for token := range window {
			if err := token.Wait(t.Context()); err != nil {
				t.Error(s.topic, err)
				return
			}
			s.acked.Add(1)
		}
	}()
	for running := true; running; {
		n := s.sent.Add(1)
		m := &mqtt.Publish{Topic: []byte(s.topic), Payload: []byte(strconv.FormatInt(n, 10) + " " + pad), QoS: s.qos, Retain: s.retain}
		token, err := c.Start(t.Context(), m)
		if err != nil {
			t.Error(s.topic, err)
			break
		}
		select {
		case window <- token:
		case <-done:
			running = false
		}
		select {
		case <-stop:
			running = false
		default:
		}
	}
	close(window)
	<-done
}

func number(t *testing.T, m *mqtt.Publish) int64 {
	t.Helper()
	text, _, _ := strings.Cut(string(m.Payload), " ")
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", m.Topic, err)
	}
	return n
}

// prove reads a stream's messages until no more arrive. They must be consecutive, without
// duplicates, and reach at least the number least.
func prove(t *testing.T, c *client.Client, what string, first, least, limit int64) {
	t.Helper()
	next := first
	for {
		wait := testTimeout
		if next > least {
			wait = 200 * time.Millisecond
		}
		m := within(t, c, wait)
		if m == nil {
			break
		}
		if n := number(t, m); n != next {
			t.Fatalf("%s: %d came where %d should", what, n, next)
		}
		next++
	}
	if last := next - 1; last < least || last > limit {
		t.Errorf("%s: ends at %d; %d was acknowledged before, %d sent in all", what, last, least, limit)
	}
}

// load is a node whose queues, sessions and retained messages change continuously.
type load struct {
	node *millrace.Node
	// The stream orders goes to a queue, once and twice go to an offline session, and lamp is
	// retained.
	orders, once, twice, lamp *stream
	settled                   int64 // number of orders that the group "worker" settled during setup
}

// begin starts the load and returns a function that stops it.
func begin(t *testing.T, dir string) (l *load, end func()) {
	t.Helper()
	node, _ := start(t, config(dir))
	l = &load{
		node:   node,
		orders: &stream{topic: "$queue/orders", qos: 1},
		once:   &stream{topic: "t/once", qos: 1},
		twice:  &stream{topic: "t/twice", qos: 2},
		lamp:   &stream{topic: "lamp", qos: 1, retain: true},
	}
	for _, id := range []string{"one", "two"} {
		c := connect(t, node, id, true)
		subscribe(t, c, 2, map[string]string{"one": "t/once", "two": "t/twice"}[id])
		c.Close()
	}
	worker := connect(t, node, "worker", true)
	subscribe(t, worker, 1, "$share/worker/$queue/orders")
	stop := make(chan struct{})
	var running sync.WaitGroup
	for i, s := range []*stream{l.orders, l.once, l.twice, l.lamp} {
		c := connect(t, node, fmt.Sprint("publisher-", i), true)
		running.Go(func() { s.run(t, c, stop) })
	}
	for l.settled < 200 {
		l.settled = number(t, receive(t, worker))
	}
	worker.Close()
	time.Sleep(300 * time.Millisecond) // there is no signal for when settlements reach the disk
	return l, sync.OnceFunc(func() {
		close(stop)
		running.Wait()
	})
}

// acked returns the number of acknowledged messages of each stream.
func (l *load) acked() [4]int64 {
	return [4]int64{l.orders.acked.Load(), l.once.acked.Load(), l.twice.acked.Load(), l.lamp.acked.Load()}
}

// A backup taken under load contains every message acknowledged before it began, once and in order.
// Settled messages do not reappear.
func TestBackupUnderLoad(t *testing.T) {
	l, end := begin(t, t.TempDir())
	defer end()
	backups := tier.Choose(1, 2)
	type made struct {
		bytes.Buffer
		before, after [4]int64
	}
	all := make([]made, backups)
	for i := range all {
		time.Sleep(300 * time.Millisecond)
		all[i].before = l.acked()
		began := time.Now()
		if err := l.node.Backup(t.Context(), &all[i], false); err != nil {
			t.Fatal(err)
		}
		all[i].after = [4]int64{l.orders.sent.Load(), l.once.sent.Load(), l.twice.sent.Load(), l.lamp.sent.Load()}
		t.Logf("%d bytes in %v; acknowledged before %v, after %v", all[i].Len(), time.Since(began), all[i].before, l.acked())
		if l.acked() == all[i].before {
			t.Error("nothing was acknowledged while the backup was made")
		}
	}
	end()
	for i := range all {
		dir := filepath.Join(t.TempDir(), "restored")
		info, err := millrace.Restore(&all[i], dir, nil)
		if err != nil {
			t.Fatal(err)
		}
		if info.Files < 4 || info.Bytes < 1<<20 {
			t.Errorf("%+v", info)
		}
		if rep := check(t, dir); len(rep.Problems) > 0 {
			t.Fatalf("the restored folder: %+v", rep.Problems)
		}
		owned(t, dir)
		proveRestored(t, dir, l.settled, all[i].before, all[i].after)
		os.RemoveAll(dir)
	}
}

func proveRestored(t *testing.T, dir string, settled int64, before, after [4]int64) {
	t.Helper()
	node, stop := start(t, config(dir))
	defer stop()
	worker := connect(t, node, "worker", false)
	fresh := connect(t, node, "fresh", true)
	subscribe(t, fresh, 1, "$share/fresh/$queue/orders")
	// Settled messages are not delivered.
	prove(t, fresh, "a new group", settled+1, before[0], after[0])
	subscribe(t, worker, 1, "$share/worker/$queue/orders")
	if n := number(t, receive(t, worker)); n <= settled {
		t.Errorf("%d came again; up to %d were settled before", n, settled)
	}
	prove(t, connect(t, node, "one", false), "QoS 1", 1, before[1], after[1])
	prove(t, connect(t, node, "two", false), "QoS 2", 1, before[2], after[2])
	lamps := connect(t, node, "lamps", true)
	subscribe(t, lamps, 1, "lamp")
	if n := number(t, receive(t, lamps)); n < before[3] || n > after[3] {
		t.Errorf("retained is %d; %d was acknowledged before, %d sent", n, before[3], after[3])
	}
	// The restored node accepts new messages as usual.
	publish(t, lamps, "$queue/orders", "0 more", 1, false)
	publish(t, lamps, "lamp", "0 off", 1, true)
}

// owned checks that only the owner can access the files in a directory.
func owned(t *testing.T, dir string) {
	t.Helper()
	files := 0
	err := filepath.Walk(dir, func(path string, info os.FileInfo, err error) error {
		if err != nil {
			return err
		}
		want := os.FileMode(0o600)
		if info.IsDir() {
			want = 0o700
		} else {
			files++
		}
		if got := info.Mode().Perm(); got != want && path != dir {
			t.Errorf("%s: %v, want %v", path, got, want)
		}
		return nil
	})
	if err != nil || files < 6 {
		t.Errorf("%d files, %v", files, err)
	}
}

// Only one backup runs at a time, and a backup that is not read to its end leaves no files behind.
func TestAbortedBackupLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()
	node, stop := start(t, config(dir))
	c := connect(t, node, "c", true)
	publish(t, c, "lamp", "on", 1, true)
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() { ended <- node.Backup(t.Context(), w, false) }() // ends when r is closed
	var one [1]byte
	if _, err := io.ReadFull(r, one[:]); err != nil {
		t.Fatal(err)
	}
	if err := node.Backup(t.Context(), io.Discard, false); !errors.Is(err, millrace.ErrBackupInProgress) {
		t.Errorf("beside another: %v", err)
	}
	publish(t, c, "lamp", "off", 1, true) // a stalled backup does not block publishing
	owned(t, dir)                         // also checks the modes of the checkpoint files
	broken := errors.New("the reader is gone")
	r.CloseWithError(broken)
	if err := <-ended; !errors.Is(err, broken) {
		t.Errorf("%v", err)
	}
	if _, err := os.Stat(filepath.Join(dir, datadir.Checkpoint)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("what it was made of stays: %v", err)
	}
	if err := node.Backup(t.Context(), io.Discard, false); err != nil {
		t.Errorf("the next: %v", err)
	}
	stop()
	// A killed node leaves a checkpoint; the next start removes it.
	if err := os.MkdirAll(filepath.Join(dir, datadir.Checkpoint, "x"), 0o700); err != nil {
		t.Fatal(err)
	}
	_, stop = start(t, config(dir))
	if _, err := os.Stat(filepath.Join(dir, datadir.Checkpoint)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("what another run left stays: %v", err)
	}
	stop()
}

// Sessions that are still on disk after durable sessions were disabled are included in the backup.
func TestBackupWithoutSessions(t *testing.T) {
	dir := used(t)
	cfg := config(dir)
	cfg.Sessions.Durable = false
	node, stop := start(t, cfg)
	var b bytes.Buffer
	if err := node.Backup(t.Context(), &b, false); err != nil {
		t.Fatal(err)
	}
	stop()
	restored := filepath.Join(t.TempDir(), "d")
	if _, err := millrace.Restore(&b, restored, nil); err != nil {
		t.Fatal(err)
	}
	if rep := check(t, restored); len(rep.Problems) > 0 || rep.State == nil || rep.State.Sessions != 2 {
		t.Errorf("%+v %+v", rep, rep.State)
	}
}

// Restoring a corrupt backup fails, wherever the corruption is, and leaves an empty directory.
func TestDamagedBackup(t *testing.T) {
	node, stop := start(t, config(used(t)))
	var b bytes.Buffer
	if err := node.Backup(t.Context(), &b, false); err != nil {
		t.Fatal(err)
	}
	stop()
	whole := b.Bytes()
	try := func(what string, damaged []byte) {
		t.Helper()
		if _, err := millrace.VerifyBackup(bytes.NewReader(damaged), nil); err == nil {
			t.Errorf("%s: was found sound", what)
		}
	}
	// The tests in internal/store/backup try more truncation points on a small backup.
	for _, n := range []int{0, 1, len(whole) / 2, len(whole) - 1} {
		try(fmt.Sprint("cut at ", n), whole[:n])
	}
	try("with more behind it", append(bytes.Clone(whole), "more"...))

	dir := filepath.Join(t.TempDir(), "d")
	if _, err := millrace.Restore(bytes.NewReader(whole[:len(whole)/2]), dir, nil); err == nil {
		t.Fatal("half a backup was restored")
	}
	if names, err := filepath.Glob(filepath.Join(dir, "*")); err != nil || len(names) != 1 || filepath.Base(names[0]) != datadir.LockFile {
		t.Errorf("a restore that failed leaves %v, %v", names, err)
	}
	if _, err := millrace.Restore(bytes.NewReader(whole), dir, nil); err != nil {
		t.Errorf("restore to what a failed one left: %v", err)
	}
	if _, err := millrace.Restore(bytes.NewReader(whole), dir, nil); !errors.Is(err, datadir.ErrNotEmpty) {
		t.Errorf("restore over data: %v", err)
	}
	if rep := check(t, dir); len(rep.Problems) > 0 {
		t.Errorf("%+v", rep.Problems)
	}
}

// If a node stops during a backup, the backup is detected as truncated.
func TestStopDuringABackup(t *testing.T) {
	dir := t.TempDir()
	node, stop := start(t, config(dir))
	c := connect(t, node, "c", true)
	for range 4 { // more than the backup reads before its first write
		publish(t, c, "$queue/q", strings.Repeat("x", 200<<10), 1, false)
	}
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() { // ends when the node has stopped and everything is read
		err := node.Backup(t.Context(), w, false)
		w.CloseWithError(io.EOF) // simulates a broken connection
		ended <- err
	}()
	var b bytes.Buffer
	if _, err := io.CopyN(&b, r, 100); err != nil {
		t.Fatal(err)
	}
	stop()
	if _, err := io.Copy(&b, r); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err == nil {
		t.Error("the backup is whole")
	}
	if _, err := millrace.VerifyBackup(&b, nil); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("what was written: %v", err)
	}
	if rep := check(t, dir); len(rep.Problems) > 0 {
		t.Errorf("%+v", rep.Problems)
	}
}
