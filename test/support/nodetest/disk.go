package nodetest

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// LimitedDisk is the real file system with a free disk space that the test controls.
type LimitedDisk struct {
	vfs.OS
	Free atomic.Int64
}

func (l *LimitedDisk) Space(string) (vfs.Space, error) {
	return vfs.Space{Free: l.Free.Load(), Total: 1 << 40}, nil
}

// DiskRig is a test node with little free disk space.
type DiskRig struct {
	*testing.T
	Node   *node.Node
	Dir    string
	Disk   *LimitedDisk
	Logged LogLines
}

func NewDiskRig(t *testing.T) *DiskRig {
	t.Helper()
	return NewDiskRigWith(t, 4<<30)
}

// NewDiskRigWith starts a node on a disk with the given number of free bytes.
func NewDiskRigWith(t *testing.T, free int64) *DiskRig {
	t.Helper()
	n := &DiskRig{T: t, Dir: t.TempDir(), Disk: &LimitedDisk{}}
	cfg := NewConfig(n.Dir)
	cfg.Admin.Address = "127.0.0.1:0"
	cfg.Storage.MinFree, cfg.Storage.ResumeFree = 1<<30, 2<<30
	n.Disk.Free.Store(free)
	var err error
	n.Node, err = node.Start(t.Context(), cfg, slog.New(slog.NewTextHandler(&n.Logged, nil)), node.OnDisk(storage.Disk{Log: n.Disk}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Node.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

// SetFreeSpace sets the free disk space and waits until the node has detected it.
func (t *DiskRig) SetFreeSpace(free int64, full bool) {
	t.Helper()
	t.Disk.Free.Store(free)
	w := t.Node.Internals().Store.WAL
	t.WaitUntil("the room is seen", func() bool { return w.FreeBytes() >= free && w.FreeBytes() < free+(1<<29) && w.Full() == full })
}

// WaitUntil waits until done returns true, and fails the test on timeout.
func (t *DiskRig) WaitUntil(what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("it has not come that %s", what)
		}
	}
}

func (t *DiskRig) Connect(id string, version mqtt.Version, clean bool) *client.Client {
	t.Helper()
	o := client.Options{URL: process.URL(t.Node.Addr("mqtt").String()), ClientID: id, CleanStart: clean, Version: version, Timeout: 30 * time.Second}
	if version == mqtt.V5 {
		o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
	}
	c, err := client.Dial(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func (t *DiskRig) Publish(c *client.Client, topic string, qos byte, retain bool) error {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	return c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), Payload: []byte("x"), QoS: qos, Retain: retain})
}

func (t *DiskRig) Must(err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// StartOn starts a node on a simulated disk.
func StartOn(t *testing.T, d storage.Disk) (*DiskRig, error) {
	t.Helper()
	cfg := NewConfig("/data")
	cfg.Storage.MinFree = 64 << 20
	n := &DiskRig{T: t}
	var err error
	n.Node, err = node.Start(t.Context(), cfg, slog.New(slog.NewTextHandler(&n.Logged, nil)), node.OnDisk(d))
	return n, err
}

// Stop stops the node, whose disk may have failed.
func (t *DiskRig) Stop() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = t.Node.Stop(ctx)
}

const (
	ShareDiskSize, ShareMessageSize = 64 << 20, 64 << 10
	quotaExceeded                   = 0x97
)

// ShareRig is a node with default limits on a small disk.
type ShareRig struct {
	DiskRig
	Faulty    *faultydisk.Disk
	state     pebblefs.FS
	Ahead     atomic.Int64 // how long the machine has been suspended, as a time.Duration
	change    func(*config.Config)
	Publisher *wire.Conn
	Payload   []byte
	Sent      int
}

func NewShareRig(t *testing.T, change func(*config.Config)) *ShareRig {
	t.Parallel()
	r := &ShareRig{Faulty: faultydisk.New(1), state: pebblefs.NewMem(), change: change, Payload: make([]byte, ShareMessageSize)}
	r.T = t
	r.Faulty.SetCapacity(ShareDiskSize)
	_, _ = rand.NewChaCha8([32]byte{}).Read(r.Payload)
	r.Start()
	return r
}

func (r *ShareRig) Start() {
	began := time.Now()
	r.Node = Start(r.T, "/data", func(c *config.Config) {
		c.History.Enabled, c.Admin.Address = false, "127.0.0.1:0"
		if r.change != nil {
			r.change(c)
		}
	}, node.OnDisk(storage.Disk{Log: r.Faulty, State: r.state}), node.WithNetworkAndClock(nil, clock.TimeSource{
		Wall: func() time.Time { return time.Now().Add(time.Duration(r.Ahead.Load())) },
		Up:   func() time.Duration { return time.Hour + time.Since(began) + time.Duration(r.Ahead.Load()) },
	}))
	r.Publisher = Join(r.T, r.Node, "publisher", false)
}

// Abandon leaves a persistent session with the given subscriptions.
func (r *ShareRig) Abandon(id string, filters ...string) {
	c := Join(r.T, r.Node, id, true)
	for _, filter := range filters {
		c.Subscribe(filter, 1)
	}
	c.Leave()
}

// Publish sends a numbered message, and reports whether it was accepted.
func (r *ShareRig) Publish(topic string) bool {
	r.Helper()
	copy(r.Payload, fmt.Sprintf("%06d", r.Sent))
	r.Publisher.Write(wire.Publish{Topic: topic, Payload: string(r.Payload), QoS: 1, ID: 1}.Bytes(wire.V5))
	code := r.Publisher.Expect(wire.PUBACK).Code
	if code >= 0x80 && code != quotaExceeded {
		r.Fatalf("reason code 0x%x", code)
	} else if code < 0x80 {
		r.Sent++
	}
	return code < 0x80
}
