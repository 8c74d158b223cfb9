package wal

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// CommitPacer adapts the commit interval to the publishers that wait for the log.
//
// A delay before a sync saves CPU time if more messages arrive during the delay. That is so if many
// independent publishers each send at their own pace. If the publishers instead wait for their
// acknowledgements, a delay only lowers their throughput. The pacer therefore delays syncs only
// while there are many publishers, and while they keep publishing in the second half of each delay.
//
// The zero value is ready to use. A CommitPacer serves one Log.
type CommitPacer struct {
	// IsReplicated is true in a cluster, and must be set before the first use. The log then also
	// holds the messages of other nodes' publishers, and each write costs every replica a sync.
	IsReplicated bool

	// publishers is a set of hashes. Collisions only lower the count of a large set.
	publishers [4]atomic.Uint64
	pacing     atomic.Bool // only the log's writer changes it

	// Only the log's writer uses the following fields.
	counted time.Time // when publishers was last cleared
	resume  time.Time // no sync is delayed before this time
	credit  int       // see minCredit
	delays  uint      // number of delays so far
}

const (
	// pacedInterval is the time between the starts of two paced batches.
	pacedInterval = 5 * time.Millisecond
	// minPacedPublishers is the number of publishers per pacedInterval at which pacing starts.
	minPacedPublishers = 12
	// clusterFactor adapts that limit to a cluster. A node of a three-node cluster sees only a
	// third of the publishers.
	clusterFactor = 3
	// The credit measures whether pacing pays off. A worthwhile delay adds one to it, and any other
	// delay subtracts two. At minCredit, pacing stops for pacingPause, and the credit returns to 0.
	// Publishers that wait for their acknowledgements thus lose less than 1% of their throughput,
	// and a short burst or stall in steady traffic does not stop the pacing.
	minCredit, maxCredit = -6, 30
	pacingPause          = 2 * time.Second
	// At maxCredit, only one delay in steadyCheckPeriod is examined in halves.
	steadyCheckPeriod = 8
)

// NotePublisher records that a message waits for the log. hash identifies its publisher. It is safe
// for concurrent use.
func (p *CommitPacer) NotePublisher(hash uint32) {
	word, bit := &p.publishers[hash/64%uint32(len(p.publishers))], uint64(1)<<(hash%64)
	if word.Load()&bit == 0 {
		word.Or(bit)
	}
}

// IsPacing reports whether Options.Pacer currently delays syncs. It is safe for concurrent use.
func (l *Log) IsPacing() bool { return l.opt.Pacer != nil && l.opt.Pacer.pacing.Load() }

// NotePublisher calls CommitPacer.NotePublisher, if the log has a pacer.
func (l *Log) NotePublisher(hash uint32) {
	if l.opt.Pacer != nil {
		l.opt.Pacer.NotePublisher(hash)
	}
}

// takePublishers returns the number of publishers since its previous call.
func (p *CommitPacer) takePublishers() (n int) {
	for i := range p.publishers {
		n += bits.OnesCount64(p.publishers[i].Swap(0))
	}
	p.counted = time.Now()
	return n
}

// pause delays the next batch if that is worthwhile. Its arguments are the start time and the size
// in bytes of the batch that was just committed.
func (p *CommitPacer) pause(began time.Time, size int) {
	minPublishers, isSmall := minPacedPublishers, size < largeBatchBytes
	if p.IsReplicated {
		minPublishers /= clusterFactor
	}
	if elapsed := began.Sub(p.counted); !p.pacing.Load() && elapsed >= pacedInterval {
		many := time.Duration(p.takePublishers())*pacedInterval/time.Duration(minPublishers) >= elapsed
		p.pacing.Store(many && isSmall && !began.Before(p.resume))
	}
	rest := pacedInterval - time.Since(began)
	if !p.pacing.Load() || rest <= 0 { // a slow disk makes the batches large enough
		return
	}
	// The wake-up in the middle costs CPU time, so steady traffic is examined less often.
	early := 0
	p.delays++
	if p.credit < maxCredit || p.delays%steadyCheckPeriod == 0 {
		time.Sleep(rest / 2)
		early = p.takePublishers()
	}
	time.Sleep(pacedInterval - time.Since(began))
	late := p.takePublishers()
	switch {
	case max(early, late) <= minPublishers/3:
		p.pacing.Store(false)
	case late > early/4 && isSmall:
		p.credit = min(p.credit+1, maxCredit)
	default:
		p.credit -= 2
		if p.credit <= minCredit {
			p.pacing.Store(false)
			p.credit, p.resume = 0, p.counted.Add(pacingPause)
		}
	}
}
