package history

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// summaryTopic is the internal topic on which summaries are stored. A run is an aligned range of
// runLength blocks, and its summary lists each topic's last message in the run. With summaries,
// indexing one day reads a few hundred blocks instead of all of them. A run without a summary is
// read in full. The payload of a summary is:
//
//	run number; stride flags (see topicSummary); base time
//	for each topic:
//	  topic name
//	  time of its last message, relative to the base time
//	  block offset of that message, relative to the start of the run
const summaryTopic = "$history/summary"

// minSummaryRunTime is the minimum time, in milliseconds, that a run of runLength blocks must span
// to get a summary. Building a summary rereads every block of the run, which would be too expensive
// during a flood of messages.
const minSummaryRunTime = 30_000

// CompletedRun reports whether a write to the log completed a run, and if so returns the run's
// number. A run is an aligned range of runLength blocks. The arguments are the offset after the
// write and the number of blocks written.
func CompletedRun(end uint64, blocks int) (run uint64, ok bool) {
	return end/runLength - 1, end >= runLength && end%runLength < uint64(blocks)
}

// Summarize reads a run of runLength blocks that has just been completed, and stores its summary.
// It skips a run that filled too quickly, is partly deleted or has too many topics. It blocks until
// the summary is stored.
func (r *Recorder) Summarize(ctx context.Context, log BlockLog, run uint64) error {
	now, from := r.o.Now(), run*runLength
	first, err := log.Read(from, from+1)
	if err != nil || len(first) == 0 || now-first[0].Time < minSummaryRunTime {
		return err
	}
	x, flags := NewTopicIndex(log), uint64(math.MaxUint32)<<gapFreeShift
	lastStride := map[uint16]uint64{} // by node, the gap-free bit of the stride with its last block
	err = readBlocks(ctx, log, from, from+runLength, func(blocks []StoredBlock) error {
		if err := forEachMessage(blocks, x.addMessage); err != nil {
			return err
		}
		for _, b := range blocks {
			h, _, _ := decodeHead(b.Data) // cannot fail: the block was decoded above
			bit := uint64(1) << ((b.Offset - from) / stride)
			if h.flags&headRetainedRemoval != 0 {
				flags |= bit
			}
			if h.flags&headOpens != 0 || len(h.losses) > 0 {
				flags &^= bit<<gapFreeShift | lastStride[h.node]
			}
			lastStride[h.node] = bit << gapFreeShift
		}
		if x.bytes > 4*r.o.MaxBatch {
			return errTooManyTopics
		}
		return nil
	})
	if errors.Is(err, errTooManyTopics) {
		return nil
	} else if err != nil {
		return err
	}
	for _, bit := range lastStride {
		flags &^= bit
	}
	b := binary.AppendUvarint(binary.AppendUvarint(nil, run), flags)
	b = x.appendOccurrences(b, from)
	if 2*len(b) > r.o.MaxBatch {
		return nil
	}
	l := r.lane(-1)
	l.mu.Lock()
	r.addInternal(l, r.o.Now(), "", []byte(summaryTopic), b)
	l.mu.Unlock()
	// Flush now, because readers look for a summary only in the next summaryReach blocks.
	_, err = r.Flush(ctx)
	return err
}

var errTooManyTopics = errors.New("history: too many topics for a summary")

// appendOccurrences appends each topic's last occurrence to b, in the summary format. The index
// must cover exactly one run, which starts at the given offset.
func (ti *TopicIndex) appendOccurrences(b []byte, from uint64) []byte {
	first := int64(math.MaxInt64)
	for _, list := range ti.topics {
		first = min(first, (*list)[0].time)
	}
	b = binary.AppendUvarint(b, uint64(first))
	for name, list := range ti.topics {
		s := (*list)[0]
		b = binary.AppendUvarint(binary.AppendUvarint(wire.AppendBytes(b, name), uint64(s.time-first)), s.block-from)
	}
	return b
}

// topicSummary is the summary of runLength blocks, as read from the log; see summaryTopic.
type topicSummary struct {
	run uint64
	// strideFlags has two bits per stride. Bit i is set if stride i has a headRetainedRemoval
	// block. Bit gapFreeShift+i is set if a search for gaps can skip stride i. A stride can be
	// skipped if it contains no loss records and none of the following blocks:
	//
	//   - a node's first block after a start, or its last block before that start
	//   - a node's last block among the summarized blocks
	strideFlags uint64
	occurrences wire.Decoder
}

const gapFreeShift = runLength / stride

// summaryReach is how many blocks after the end of a run are searched for the run's summary. The
// summary is usually in one of the first few.
const summaryReach = 120

// findSummary returns the summary of the given run of runLength blocks, or nil if no summary was
// stored for it.
func findSummary(ctx context.Context, log BlockLog, run uint64) (found *topicSummary, err error) {
	from := (run + 1) * runLength
	end := min(from+summaryReach, log.From(math.MaxInt64))
	search := func(blocks []StoredBlock) error {
		for _, b := range blocks {
			h, messages, err := decodeHead(b.Data)
			if err == nil && h.keys.mayMatch(summaryTopic) {
				err = h.each(messages, func(_ int, _ int64, e *blockEntry) {
					if d := (wire.Decoder{Rest: e.payload}); string(e.topic) == summaryTopic && d.Uvarint() == run {
						found = &topicSummary{run: run, strideFlags: d.Uvarint()}
						d.Rest = bytes.Clone(d.Rest)
						found.occurrences = d
					}
				})
			}
			if err != nil {
				return fmt.Errorf("%w: block %d", err, b.Offset)
			}
		}
		return nil
	}
	for n := uint64(8); from < end && found == nil; from, n = from+n, 2*n {
		if err := readBlocks(ctx, log, from, min(from+n, end), search); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// each calls visit with the last message of each topic.
func (s *topicSummary) each(visit func(name []byte, last topicOccurrence)) error {
	d := s.occurrences
	for first := d.Number(); len(d.Rest) > 0; {
		name, time, block := d.Bytes(), d.Number(), d.Limited(runLength-1)
		if !d.Bad {
			visit(name, topicOccurrence{first + time, s.run*runLength + block})
		}
	}
	if d.Bad {
		return fmt.Errorf("%w: summary of run %d", errBlock, s.run)
	}
	return nil
}
