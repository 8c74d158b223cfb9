package routing

import (
	"encoding/json"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/datadir"
)

// unsentFile says on disk for which processes of other nodes a resendBuffer may hold messages.
// Those are acknowledged, and die with this process. The next one then has the subscribers there
// lose their connections, as it does when too many were held.
type unsentFile struct {
	mu      sync.Mutex
	dir     *datadir.Dir // guarded by mu, as are the others; nil: nothing is written
	log     *slog.Logger
	process map[uint64]uint64 // by node
	written chan struct{}     // closed when the disk has what process says, or has refused it
}

// unsentTime is how long publishers wait for the disk when a link ends. Ordinary messages must flow
// beside a disk that hangs.
const unsentTime = 250 * time.Millisecond

// UseFolder reads for whom the last process of this node had messages left, and has this one note
// the same there until Stop. It is called before Start.
func (n *PeerNodes) UseFolder(dir *datadir.Dir) {
	f := &n.unsent
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dir, f.log, f.process, f.written = dir, n.log, map[uint64]uint64{}, make(chan struct{})
	close(f.written)
	var noted map[uint64]uint64
	if err := dir.ReadJSON(datadir.UnsentFile, &noted); err != nil {
		n.log.Warn("it is not known whether clients of other nodes have missed messages", "error", err)
	}
	maps.Copy(f.process, noted)
}

// Stop is called when nothing is published here any more, before the links and the folder are
// closed: nothing is held for a node whose link ends later. It returns when nothing is written.
func (n *PeerNodes) Stop() {
	f := &n.unsent
	f.mu.Lock()
	f.dir = nil
	written := f.written
	f.mu.Unlock()
	if written != nil {
		<-written
	}
}

// has tells whether a process of a node is noted.
func (f *unsentFile) has(node, process uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.process[node] == process
}

// add notes a process of a node, and returns when that is on disk or after unsentTime.
func (f *unsentFile) add(node, process uint64) {
	if written := f.set(node, process); written != nil {
		select {
		case <-written:
		case <-time.After(unsentTime):
		}
	}
}

// remove hears that a node has all that was held for it, or knows what it lacks.
func (f *unsentFile) remove(node uint64) { f.set(node, 0) }

// set gives a channel that is closed when the change is written; nil: it will not be.
func (f *unsentFile) set(node, process uint64) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.dir == nil {
		return nil
	}
	if f.process[node] == process {
		return f.written
	}
	if f.process[node] = process; process == 0 {
		delete(f.process, node)
	}
	text, _ := json.Marshal(f.process) // numbers
	dir, log, before, written := f.dir, f.log, f.written, make(chan struct{})
	f.written = written
	go func() { // Stop waits for it
		defer close(written)
		<-before
		if err := dir.Write(datadir.UnsentFile, string(text)+"\n"); err != nil {
			log.Warn("for which nodes messages are held is not noted for the next start", "file", datadir.UnsentFile, "error", err)
		}
	}()
	return written
}
