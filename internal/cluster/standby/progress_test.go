package standby

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

const jobs, letters = catalog.FirstGroup, catalog.FirstGroup + 1

func tableOf(names ...string) *catalog.Table {
	t := catalog.Empty()
	for i, name := range names {
		t.Queues = append(t.Queues, &catalog.QueueRecord{Name: name, Groups: []uint64{catalog.FirstGroup + uint64(i)}})
	}
	return t
}

// completeAllBut records a round that has completed all groups except the given ones.
func (p *copyProgress) completeAllBut(sent time.Time, except ...uint64) {
	all := slices.DeleteFunc(slices.Collect(maps.Keys(p.groups)), func(id uint64) bool { return slices.Contains(except, id) })
	p.noteRound(&summary{Complete: all}, sent)
}

func TestEntriesWaitForAGroupThatIsNew(t *testing.T) {
	start := time.Now()
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }
	p := newProgress(time.Time{}, tableOf("jobs"))
	p.completeAllBut(at(1))

	p.follow(tableOf("jobs", "jobs.dlq"))
	p.noteSynced(map[uint64]replog.MirrorPosition{jobs: {Last: 9}}, at(3))
	p.completeAllBut(at(4), letters)
	if point := p.findPoint(); !point.Equal(at(1)) || len(p.takeMarks(point)) > 0 {
		t.Errorf("without the dead letters, the recovery point is at %v", point.Sub(start))
	}
	p.completeAllBut(at(5))
	if upTo := p.takeMarks(p.findPoint()); upTo[jobs] != 9 {
		t.Errorf("with the dead letters, the logs are applied up to %v", upTo)
	}
}

func TestDeadLettersGetTheirSnapshotFirst(t *testing.T) {
	p := newProgress(time.Now().Add(-time.Hour), tableOf("jobs", "jobs.dlq"))
	p.noteRound(&summary{Discontinued: []uint64{jobs, letters}}, time.Now())
	for _, step := range []struct{ incomplete, resettable []uint64 }{
		{[]uint64{jobs, letters, catalog.FirstShard}, nil},
		{[]uint64{jobs, letters}, []uint64{letters}},
		{[]uint64{jobs}, []uint64{jobs}},
	} {
		p.completeAllBut(time.Now().Add(time.Second), step.incomplete...)
		if got := p.listResettable(); !slices.Equal(got, step.resettable) {
			t.Errorf("while %v are incomplete, %v may get a snapshot, want %v", step.incomplete, got, step.resettable)
		}
	}
}
