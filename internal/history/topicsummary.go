package history

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/internal/wire"
)

// A run of blocks is followed by its summary, a message on summaryTopic, so that an index of a day
// is made by reading some hundred blocks and not all. Whoever finds none reads the run. It is
//
//	number of the run; a bit for each stride that has a block with headFleeting; time of the first
//	for each topic: its name, and of its last message the time from that on, and the block
const summaryTopic = "$history/summary"

// quickRun is the time in milliseconds that a run must have taken to get a summary: to read a flood
// again would cost more than the history may.
const quickRun = 30_000

// Completes tells whether the last so many blocks before an offset complete a run, and which.
func Completes(end uint64, blocks int) (run uint64, ok bool) {
	return end/runLength - 1, end >= runLength && end%runLength < uint64(blocks)
}

// Summarize reads a run that was completed just now, and stores its summary. It does nothing for
// one that was quick, is partly gone, or has too many topics. It blocks.
func (r *Recorder) Summarize(ctx context.Context, log BlockLog, run uint64) error {
	now, from := r.o.Now(), run*runLength
	first, err := log.Read(from, from+1)
	if err != nil || len(first) == 0 || now-first[0].Time < quickRun {
		return err
	}
	x, fleeting := NewTopicIndex(log), uint64(0)
	for i := range uint64(runLength / stride) {
		blocks, err := log.Read(from+i*stride, from+(i+1)*stride)
		if err == nil {
			err = visit(blocks, x.note)
		}
		if err != nil || ctx.Err() != nil || x.bytes > 4*r.o.MaxBatch {
			return err
		}
		for _, b := range blocks {
			if h, _, _ := decodeHead(b.Data); h.flags&headFleeting != 0 { // it was read just now
				fleeting |= 1 << i
			}
		}
	}
	b := binary.AppendUvarint(binary.AppendUvarint(nil, run), fleeting)
	if b = x.appendSightings(b, from); 2*len(b) > r.o.MaxBatch {
		return nil
	}
	l := r.lane(-1)
	l.mu.Lock()
	r.addOwn(l, r.o.Now(), "", []byte(summaryTopic), b)
	l.mu.Unlock()
	_, err = r.Flush(ctx) // it is looked for right behind its run
	return err
}

// appendSightings appends those of an index of one run, which begins at an offset.
func (x *TopicIndex) appendSightings(b []byte, from uint64) []byte {
	first := int64(math.MaxInt64)
	for _, list := range x.topics {
		first = min(first, (*list)[0].time)
	}
	b = binary.AppendUvarint(b, uint64(first))
	for name, list := range x.topics {
		s := (*list)[0]
		b = binary.AppendUvarint(binary.AppendUvarint(wire.AppendBytes(b, name), uint64(s.time-first)), s.block-from)
	}
	return b
}

// topicSummary is a summary of the topics of some blocks, as it was found in the log.
type topicSummary struct {
	run, fleeting uint64
	sightings     wire.Decoder
}

// summaryReach is how many blocks behind its run a summary is looked for. Most are among the first.
const summaryReach = 120

// findSummary gives that of a run, nil if there is none.
func findSummary(log BlockLog, run uint64) (found *topicSummary, err error) {
	from := (run + 1) * runLength
	end := min(from+summaryReach, log.From(math.MaxInt64))
	for n := uint64(8); from < end && found == nil; from, n = from+n, 2*n {
		blocks, err := log.Read(from, min(from+n, end))
		if err != nil {
			return nil, err
		}
		for _, b := range blocks {
			h, messages, err := decodeHead(b.Data)
			if err == nil && h.keys.mayMatch(summaryTopic) {
				err = h.each(messages, func(_ int, _ int64, e *blockEntry) {
					if d := (wire.Decoder{Rest: e.payload}); string(e.topic) == summaryTopic && d.Uvarint() == run {
						found = &topicSummary{run: run, fleeting: d.Uvarint()}
						found.sightings = d
					}
				})
			}
			if err != nil {
				return nil, fmt.Errorf("%w: block %d", err, b.Offset)
			}
		}
	}
	return found, nil
}

// each calls visit with the last message of each topic.
func (s *topicSummary) each(visit func(name []byte, last topicOccurrence)) error {
	d := s.sightings
	for first := d.Number(); len(d.Rest) > 0; {
		name, time, block := d.Bytes(), d.Number(), d.Limited(runLength-1)
		if !d.Bad {
			visit(name, topicOccurrence{first + time, s.run*runLength + block})
		}
	}
	if d.Bad {
		return fmt.Errorf("%w: the summary of run %d", errBlock, s.run)
	}
	return nil
}
