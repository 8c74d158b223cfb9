package mesh

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// LogEnd is the position up to which a node's write-ahead log is on disk, together with an ID of
// the process that reported it.
type LogEnd struct {
	// Random ID, new at each process start; 0 if the position is unknown.
	Run     uint64 `json:"run"`
	Log     uint64 `json:"log"`     // ID of the write-ahead log
	Segment uint64 `json:"segment"` // Segment and Offset give the position within the log
	Offset  int64  `json:"offset"`
}

// rolledBackFrom reports whether a node has lost data, because its data directory is an outdated
// copy or its disk lost synced writes. The receiver e is the end of the node's log when its current
// process started. The argument r is the end that an earlier process of the same node reported to a
// peer.
func (e *LogEnd) rolledBackFrom(r *LogEnd) bool {
	switch {
	case e.Run == 0 || r.Run == 0 || e.Run == r.Run:
		return false
	case e.Log != r.Log || e.Segment != r.Segment:
		return e.Log != r.Log || e.Segment < r.Segment
	}
	return e.Offset < r.Offset
}

// append appends the position to b as four uvarints, the format that readLogEnd decodes.
func (e *LogEnd) append(b []byte) []byte {
	for _, n := range []uint64{e.Run, e.Log, e.Segment, uint64(e.Offset)} {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func readLogEnd(b []byte) (r LogEnd, err error) {
	d := wire.Decoder{Rest: b}
	r = LogEnd{Run: d.Uvarint(), Log: d.Uvarint(), Segment: d.Uvarint(), Offset: int64(d.Uvarint())}
	if d.Bad {
		return LogEnd{}, errors.New("malformed log position")
	}
	return r, nil
}

// RollbackDetector tracks the end of every node's log, in order to detect a node that was started
// from an outdated copy of its data directory. Such a node has lost entries and votes that its
// peers rely on, and could cause acknowledged data to be overwritten. The peers therefore refuse
// the outdated node, and the outdated node closes its own links.
//
// Before a node sends a message that might acknowledge data, it sends the current end of its log.
// Each peer therefore knows a log position that covers all the data that the node has acknowledged
// to that peer. A copy that lacks any of this data ends before that position, so it is detected
// even if it is very recent. The methods are safe for concurrent use.
type RollbackDetector struct {
	// SyncedEnd returns the position up to which this node's log is on disk. It need not set the
	// Run field, which the detector fills in.
	SyncedEnd func() LogEnd
	// OnOutdated is called when this node's own data directory is found to be outdated. Its
	// argument reports whether the other nodes have a majority without this node. It is called
	// again whenever that value changes.
	OnOutdated func(without bool)
	// Save persists the detector's state. It is called periodically and after a link ends, if the
	// state has changed. It may block, and is never called concurrently.
	Save func()

	start    LogEnd
	mu       sync.Mutex
	peerEnds map[uint64]LogEnd // last reported log end of each node; guarded by mu
	// True if peerEnds has changed since the last Save; guarded by mu.
	dirty  bool
	saving bool // true while Save is running; guarded by mu
	// True once this node is known to be outdated; guarded by mu.
	rolledBack bool
	// peersHaveMajority is true if the sender of the last hello was linked to a majority of the
	// nodes. It is guarded by mu.
	peersHaveMajority bool
}

// saveInterval is how often the state is saved. It bounds how stale the saved state is if all nodes
// crash at once.
const saveInterval = 5 * time.Second

// save calls Save if the state has changed. If another goroutine is already saving, it returns at
// once, and that goroutine saves again afterwards.
func (d *RollbackDetector) save() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for d.dirty && d.Save != nil && !d.saving {
		d.dirty, d.saving = false, true
		d.mu.Unlock()
		d.Save()
		d.mu.Lock()
		d.saving = false
	}
}

// NewRollbackDetector returns a detector for this node. The start parameter is the end of the
// node's log at process start. The detector chooses a random value for LogEnd.Run.
func NewRollbackDetector(start LogEnd) *RollbackDetector {
	start.Run = rand.Uint64() | 1
	return &RollbackDetector{start: start, peerEnds: map[uint64]LogEnd{}}
}

// localEnd returns the current end of this node's log, or the zero value if SyncedEnd is nil.
func (d *RollbackDetector) localEnd() (r LogEnd) {
	if d.SyncedEnd != nil {
		r = d.SyncedEnd()
		r.Run = d.start.Run
	}
	return r
}

// recordPeerEnd decodes and records the log end that another node sent.
func (d *RollbackDetector) recordPeerEnd(node uint64, b []byte) error {
	r, err := readLogEnd(b)
	if err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.peerEnds != nil {
		d.peerEnds[node], d.dirty = r, true
	}
	return nil
}

// checkHello reports whether this node's data directory is outdated. The hello contains the last
// end of this node's log that its sender has recorded. checkHello compares that position with the
// end of this node's log at process start. Once true, the result stays true.
func (d *RollbackDetector) checkHello(by *hello) bool {
	d.mu.Lock()
	first := !d.rolledBack && d.start.rolledBackFrom(&by.ReceiverEnd)
	d.rolledBack = d.rolledBack || first
	old, news := d.rolledBack, first || d.rolledBack && d.peersHaveMajority == by.LacksMajority
	d.peersHaveMajority = !by.LacksMajority
	d.mu.Unlock()
	if news {
		d.OnOutdated(!by.LacksMajority)
	}
	return old
}

// isRolledBack reports whether this node's data directory has been found to be outdated.
func (d *RollbackDetector) isRolledBack() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rolledBack
}

// peerEnd returns the last log end that a node reported, or the zero value if it has reported none.
func (d *RollbackDetector) peerEnd(node uint64) LogEnd {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.peerEnds[node]
}

// MarshalJSON encodes the log ends of all peers, so that they can be restored after a restart.
func (d *RollbackDetector) MarshalJSON() ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return json.Marshal(d.peerEnds)
}

// UnmarshalJSON restores the state encoded by MarshalJSON.
func (d *RollbackDetector) UnmarshalJSON(b []byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return json.Unmarshal(b, &d.peerEnds)
}
