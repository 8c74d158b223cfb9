package cluster

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"sync"
	"time"
)

// LogEnd is how far the log of a node has come on its disk, in a run of its process.
type LogEnd struct {
	Run     uint64 `json:"run"`     // a random number; 0: nothing is known
	Log     uint64 `json:"log"`     // which one it is
	Segment uint64 `json:"segment"` // and where in it
	Offset  int64  `json:"offset"`
}

// forgot tells whether a node that started at s has lost what it had when others heard r of it:
// then its folder is an old copy, or its disk does not keep what it says.
func (s *LogEnd) forgot(r *LogEnd) bool {
	switch {
	case s.Run == 0 || r.Run == 0 || s.Run == r.Run:
		return false
	case s.Log != r.Log || s.Segment != r.Segment:
		return s.Log != r.Log || s.Segment < r.Segment
	}
	return s.Offset < r.Offset
}

// append appends it as readLogEnd takes it: four uvarints.
func (s *LogEnd) append(b []byte) []byte {
	for _, n := range []uint64{s.Run, s.Log, s.Segment, uint64(s.Offset)} {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func readLogEnd(b []byte) (r LogEnd, err error) {
	var n [4]uint64
	for i := range n {
		v, size := binary.Uvarint(b)
		if size <= 0 {
			return r, errors.New("a malformed place in a log")
		}
		n[i], b = v, b[size:]
	}
	return LogEnd{Run: n[0], Log: n[1], Segment: n[2], Offset: int64(n[3])}, nil
}

// RollbackDetector notices a node that runs from an old copy of its folder, by remembering how far
// the log of each node had come. One that goes on from an old copy of its folder has forgotten
// messages and votes that others count on: it could have what was acknowledged replaced. So nobody
// talks to it, nor it to anybody. Each node tells how far it has come ahead of whatever may promise
// something, so that no copy is too new to be told. Its methods may be called by any goroutine.
type RollbackDetector struct {
	// Reached gives how far the log of this node is on its disk. Run is set here.
	Reached func() LogEnd
	// Outdated is called when this node is such a one, and again when others begin or cease to go
	// on without it: then they have a majority.
	Outdated func(without bool)
	// Save is called when a link has ended, and now and then: what is known now is to outlive this
	// process. It may take its time, and is not called again before it has returned.
	Save func()

	start LogEnd
	mu    sync.Mutex
	heard map[uint64]LogEnd // guarded by mu, by node
	fresh bool              // guarded by mu: something of it came since Save
	saves bool              // guarded by mu: Save is at work
	old   bool              // guarded by mu: Outdated was called
	goOn  bool              // guarded by mu: with this
}

// saveTime is how old what is saved may be, if all nodes die at once.
const saveTime = 5 * time.Second

// save has what is known saved, if there is anything new. Whoever is at it already does it again
// for all who come meanwhile: they do not wait for a disk.
func (p *RollbackDetector) save() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.fresh && p.Save != nil && !p.saves {
		p.fresh, p.saves = false, true
		p.mu.Unlock()
		p.Save()
		p.mu.Lock()
		p.saves = false
	}
}

// NewRollbackDetector gives that of a node whose log ends at a place when it starts. Run is set
// here.
func NewRollbackDetector(start LogEnd) *RollbackDetector {
	start.Run = rand.Uint64() | 1
	return &RollbackDetector{start: start, heard: map[uint64]LogEnd{}}
}

// now gives how far this node has come, if it tells.
func (p *RollbackDetector) now() (r LogEnd) {
	if p.Reached != nil {
		r = p.Reached()
		r.Run = p.start.Run
	}
	return r
}

// hear takes how far another node has come.
func (p *RollbackDetector) hear(node uint64, b []byte) error {
	r, err := readLogEnd(b)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.heard != nil {
		p.heard[node], p.fresh = r, true
	}
	return nil
}

// outdated takes what another node says of this one, and tells whether its folder is an old copy.
func (p *RollbackDetector) outdated(by *hello) bool {
	p.mu.Lock()
	first := !p.old && p.start.forgot(&by.Known)
	p.old = p.old || first
	old, news := p.old, first || p.old && p.goOn == by.Waits
	p.goOn = !by.Waits
	p.mu.Unlock()
	if news {
		p.Outdated(!by.Waits)
	}
	return old
}

// isOld tells whether Outdated was called.
func (p *RollbackDetector) isOld() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.old
}

// of gives what is known of another node.
func (p *RollbackDetector) of(node uint64) LogEnd {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.heard[node]
}

// MarshalJSON gives what was heard, for the next start.
func (p *RollbackDetector) MarshalJSON() ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return json.Marshal(p.heard)
}

// UnmarshalJSON takes what MarshalJSON gave.
func (p *RollbackDetector) UnmarshalJSON(b []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return json.Unmarshal(b, &p.heard)
}
