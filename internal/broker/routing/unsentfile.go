package routing

import (
	"encoding/json"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// unsentFile is the on-disk list of peers for which a resendBuffer may hold messages. The buffered
// messages are already acknowledged to their publishers, but are lost if this node exits. When this
// node restarts, it reads the list and makes each listed peer disconnect its subscribers, just as
// after a buffer overflow. Each entry includes the peer's process ID, so the entry no longer
// applies once that peer has restarted.
type unsentFile struct {
	mu      sync.Mutex
	dir     *datadir.Dir // nil disables writing; mu guards this and the fields below
	log     *slog.Logger
	process map[uint64]uint64 // process ID by node number
	written chan struct{}     // closed when the latest write has succeeded or failed
}

// unsentTime is the maximum time that publishers wait for the unsentFile to be written when a link
// closes. The wait is limited because ordinary messages must keep flowing even if the disk hangs.
const unsentTime = 250 * time.Millisecond

// UseDataDir loads the list of peers for which this node's previous process had unsent messages.
// The list is stored in dir, and is kept up to date until Stop. UseDataDir must be called before
// Start.
func (n *PeerNodes) UseDataDir(dir *datadir.Dir) {
	f := &n.unsent
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dir, f.log, f.process, f.written = dir, n.log, map[uint64]uint64{}, make(chan struct{})
	close(f.written)
	var noted map[uint64]uint64
	if err := dir.ReadJSON(datadir.UnsentFile, &noted); err != nil {
		n.log.Warn("failed to read the file that tracks unsent messages; clients on other nodes may have missed messages", "error", err)
	}
	maps.Copy(f.process, noted)
}

// Stop stops updating the list of peers with unsent messages, and waits for pending writes. It must
// be called after publishing has stopped and before the links and the data directory are closed. No
// messages are buffered for a peer whose link closes after that.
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

// has reports whether the given process of a peer is recorded.
func (f *unsentFile) has(node, process uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.process[node] == process
}

// add records a peer's process. It blocks until the record is on disk, or for at most unsentTime.
func (f *unsentFile) add(node, process uint64) {
	if written := f.set(node, process); written != nil {
		select {
		case <-written:
		case <-time.After(unsentTime):
		}
	}
}

// remove deletes a peer's record. It is called once the peer has received all buffered messages, or
// the list of topics that it missed.
func (f *unsentFile) remove(node uint64) { f.set(node, 0) }

// set records a peer's process, or deletes the record if process is 0. It returns a channel that is
// closed when the write finishes, or nil if writing is disabled.
func (f *unsentFile) set(node, process uint64) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.dir == nil {
		return nil
	}
	if f.process[node] == process {
		return f.written
	}
	f.process[node] = process
	if process == 0 {
		delete(f.process, node)
	}
	text, _ := json.Marshal(f.process) // a map of integers always marshals
	dir, log, before, written := f.dir, f.log, f.written, make(chan struct{})
	f.written = written
	go func() { // exits after the write; Stop waits for it
		defer close(written)
		<-before
		if err := dir.Write(datadir.UnsentFile, string(text)+"\n"); err != nil {
			log.Warn("failed to write the file that tracks unsent messages for other nodes", "file", datadir.UnsentFile, "error", err)
		}
	}()
	return written
}
