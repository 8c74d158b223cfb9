package routing

import (
	"cmp"
	"sync"
	"time"
)

// A node that is low on disk space must not block retained messages for the whole cluster. As long
// as most nodes have space, such a node keeps retained messages from its peers only in memory, and
// writes the messages to disk when it has space again. If the node restarts before then, it
// receives the messages from its peers, like any node that was down.

const (
	// saveRetryDelay is the time between two attempts to write the unsaved retained messages.
	saveRetryDelay = time.Second
	// saveWindow is the maximum number of retained messages that are written concurrently.
	saveWindow = 64
)

// unsavedRetained tracks the retained messages that are not on this node's disk. To keep its size
// constant, it records only the lowest unsaved version. Every message with that version or a higher
// one is treated as unsaved.
type unsavedRetained struct {
	mu     sync.Mutex
	from   uint64 // guarded by mu; lowest version that may be unsaved, or 0 if there is none
	saving bool   // guarded by mu; whether keepSavingRetained is running
}

// mostDisksHaveSpace reports whether fewer than half of the nodes are known to be low on space.
func (n *PeerNodes) mostDisksHaveSpace() bool {
	peers, low := *n.all.Load(), 0
	if n.diskLow() {
		low++
	}
	for _, o := range peers {
		if o.diskLow.Load() {
			low++
		}
	}
	return 2*low < len(peers)+1
}

// DeferRetained implements broker.RetainedVersions.
func (n *PeerNodes) DeferRetained(version uint64) bool {
	if !n.diskLow() || !n.mostDisksHaveSpace() {
		return false
	}
	n.markUnsaved(version)
	return true
}

// markUnsaved schedules a write of all retained messages with at least the given version.
func (n *PeerNodes) markUnsaved(version uint64) {
	u := &n.unsaved
	u.mu.Lock()
	defer u.mu.Unlock()
	u.from = min(cmp.Or(u.from, version), version)
	if !u.saving {
		u.saving = true
		go n.keepSavingRetained() // exits when all messages are saved or the broker stops
	}
}

func (n *PeerNodes) keepSavingRetained() {
	for u := &n.unsaved; ; {
		select {
		case <-n.b.Stopped():
			return
		case <-time.After(saveRetryDelay):
		}
		if n.diskLow() {
			continue
		}
		u.mu.Lock()
		from := u.from
		u.from, u.saving = 0, from != 0
		u.mu.Unlock()
		if from == 0 {
			return
		}
		n.saveRetained(from)
	}
}

// saveRetained writes all retained messages with at least the given version. If a write fails or
// the disk becomes low again, the messages remain marked as unsaved.
func (n *PeerNodes) saveRetained(from uint64) {
	window := make(chan struct{}, saveWindow)
	done := func(err error) {
		<-window
		if err != nil {
			n.markUnsaved(from)
		}
	}
	for i := range n.retained {
		k := &n.retained[i]
		for _, topic := range k.listTopics(from) {
			select {
			case <-n.b.Stopped():
				return
			case window <- struct{}{}:
			}
			if n.diskLow() {
				n.markUnsaved(from)
				return
			}
			n.b.Retained.Save([]byte(topic), func() uint64 {
				k.mu.Lock()
				defer k.mu.Unlock()
				return k.versions[topic]
			}, done)
		}
	}
}
