package sessions

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	// The tests run the binary. Without this import, go test would reuse their cached results after
	// a change to the broker.
	_ "github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/device"
)

// After a restart, an offline session still has its queued messages and its subscriptions, and
// removals are not undone.
func TestSessionsOutliveTheProcess(t *testing.T) {
	for _, how := range []string{"killed", "stopped"} {
		t.Run(how, func(t *testing.T) {
			n := newNode(t)
			a, b, pub := device.NewWitness(t, "a"), device.NewWitness(t, "b"), device.NewWitness(t, "pub")
			for _, p := range []*device.Witness{a, b} {
				p.MustConnect(n.Addr, true, false)
				p.MustSubscribe("t/#", 2)
				p.MustSubscribe("$share/g/s/#", 1)
			}
			b.MustUnsubscribe("t/#")
			pub.MustConnect(n.Addr, true, false)
			for _, p := range []*device.Witness{a, b} {
				p.Drop()
			}
			for i := range 10 {
				pub.Post("t/x", fmt.Sprint(i), byte(2-i/5), false, nil)
				if i == 4 {
					pub.MustAwaitAcks() // order is guaranteed only within one QoS level
				}
			}
			pub.Post("s/x", "shared", 1, false, nil)
			pub.Post("keep/1", "old", 1, true, nil)
			pub.Post("keep/1", "new", 1, true, nil)
			pub.Post("keep/2", "gone", 1, true, nil)
			pub.Post("keep/2", "", 1, true, nil)
			pub.MustAwaitAcks()
			if how == "killed" {
				n.Kill()
			} else {
				n.Stop()
			}
			n.Start()
			pub.Drop()
			pub.MustConnect(n.Addr, false, true)
			for _, p := range []*device.Witness{a, b} {
				p.MustConnect(n.Addr, false, true)
			}
			a.MustSubscribe("keep/#", 1)
			pub.Post("t/x", "end", 2, false, nil)
			pub.Post("s/x", "end", 1, false, nil)
			a.MustGet("t/x end")
			pub.MustAwaitAcks()
			if got, want := texts(a, "t/x"), "0 1 2 3 4 5 6 7 8 9 end"; got != want {
				t.Errorf("a got %s, want %s", got, want)
			}
			if got := texts(b, "t/x"); got != "" {
				t.Errorf("b has no such subscription any more, and got %s", got)
			}
			a.Lock()
			defer a.Unlock()
			if got := fmt.Sprint(a.Retained); got != "map[keep/1:new]" {
				t.Errorf("retained: %s", got)
			}
		})
	}
}

// texts returns the payloads received on a topic.
func texts(p *device.Witness, topic string) string {
	p.Lock()
	defer p.Unlock()
	var list []string
	for _, text := range p.Got {
		if rest, ok := strings.CutPrefix(text, topic+" "); ok {
			list = append(list, rest)
		}
	}
	return strings.Join(list, " ")
}

// A session expires on time even if the node was down. A session that was reset does not revert to
// the old one after a restart.
func TestSessionExpiryContinuesAcrossRestart(t *testing.T) {
	n := newNode(t)
	short, long, anew := device.NewWitness(t, "short"), device.NewWitness(t, "long"), device.NewWitness(t, "anew")
	short.Expiry = 1
	for _, p := range []*device.Witness{short, long, anew} {
		p.MustConnect(n.Addr, true, false)
		p.MustSubscribe("t", 1)
	}
	for _, p := range []*device.Witness{short, long, anew} {
		p.Drop()
	}
	anew.MustConnect(n.Addr, true, false)
	anew.Drop()
	pub := device.NewWitness(t, "pub")
	pub.MustConnect(n.Addr, true, false)
	pub.Post("t", "x", 1, false, nil)
	pub.MustAwaitAcks()
	n.Kill()
	time.Sleep(1100 * time.Millisecond)
	n.Start()
	short.MustConnect(n.Addr, false, false)
	anew.MustConnect(n.Addr, false, true)
	long.MustConnect(n.Addr, false, true)
	long.MustGet("t x")
	if got := texts(anew, "t") + texts(short, "t"); got != "" {
		t.Errorf("a subscription came back: %s", got)
	}
}

// Unacknowledged messages are resent with their packet identifiers and the DUP flag. Acknowledged
// messages are not resent.
func TestInFlightMessagesAreResentAfterKill(t *testing.T) {
	n := newNode(t)
	sub, pub := device.NewWitness(t, "sub"), device.NewWitness(t, "pub")
	sub.MustConnect(n.Addr, true, false)
	sub.MustSubscribe("t", 2)
	pub.MustConnect(n.Addr, true, false)
	sub.Lock()
	sub.Mute = true
	sub.Unlock()
	pub.Post("t", "one", 1, false, nil)
	pub.Post("t", "two", 2, false, nil)
	sub.MustGet("t two")
	pub.MustAwaitAcks()
	n.Kill()
	sub.Drop()
	sub.Mute = false
	n.Start()
	sub.MustConnect(n.Addr, false, true)
	pub.Drop()
	pub.MustConnect(n.Addr, false, true)
	pub.Post("t", "end", 1, false, nil)
	sub.MustGet("t end")
	if got := texts(sub, "t"); got != "one two one end" {
		t.Errorf("got %s", got)
	}
	if sub.Dups != 2 {
		t.Errorf("%d marked as sent again, want 2", sub.Dups)
	}
}

// A new subscription receives all of its retained messages, even if the node is killed while
// sending them.
func TestRetainedDeliveryResumesAfterKill(t *testing.T) {
	const many = 600 // more than one receive window
	n := newNode(t)
	sub, pub := device.NewWitness(t, "sub"), device.NewWitness(t, "pub")
	pub.MustConnect(n.Addr, true, false)
	for i := range many {
		pub.Post(fmt.Sprint("keep/", i), "x", 1, true, nil)
	}
	pub.MustAwaitAcks()
	sub.MustConnect(n.Addr, true, false)
	sub.Lock()
	sub.Mute = true
	sub.Unlock()
	sub.MustSubscribe("keep/#", 1)
	n.Kill()
	sub.Drop()
	sub.Mute = false
	n.Start()
	sub.MustConnect(n.Addr, false, true)
	if err := sub.Await(func() bool { return len(sub.Retained) == many }); err != nil {
		t.Errorf("%d of %d came: %v", len(sub.Retained), many, err)
	}
}

// The delay of a will message is honored across a restart.
func TestWillOfAKilledConnection(t *testing.T) {
	n := newNode(t)
	sub := device.NewWitness(t, "sub")
	sub.MustConnect(n.Addr, true, false)
	sub.MustSubscribe("w", 1)
	ill := device.NewWitness(t, "ill")
	ill.Will = "farewell"
	ill.MustConnect(n.Addr, true, false)
	ill.MustSubscribe("x", 1) // the SUBACK shows that this and all earlier changes are on disk
	n.Kill()
	sub.Drop()
	n.Start()
	sub.MustConnect(n.Addr, false, true)
	sub.MustGet("w farewell")
}

// Only the owner can read the data files.
func TestFilesAreReadableOnlyByOwner(t *testing.T) {
	n := newNode(t)
	p := device.NewWitness(t, "p")
	p.MustConnect(n.Addr, true, false)
	p.MustSubscribe("t", 1)
	p.Post("t", "x", 1, true, nil)
	p.MustAwaitAcks()
	n.Stop()
	files := 0
	err := filepath.Walk(n.Dir, func(path string, info os.FileInfo, err error) error {
		if err != nil || path == n.Dir {
			return err
		}
		files++
		if info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s: %v", path, info.Mode())
		}
		return nil
	})
	if err != nil || files < 4 {
		t.Errorf("%d files, %v", files, err)
	}
}
