package storage

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

const (
	// takenPeriod is how long space that another program has taken counts as Room.Taken, at least.
	takenPeriod = time.Hour
	// shortPeriod is how long such space keeps the disk from counting as short.
	shortPeriod = 7 * 24 * time.Hour
	// noiseDivisor sets the part of the capacity below which a loss of capacity is ignored. The
	// sizes of the node's own files are not measured at the same instant as the free space.
	noiseDivisor = 16
	// shortDivisor sets the part of the capacity that must be free for the disk not to be short.
	shortDivisor = 10
)

// roomMeter tells the growth of the node's own data from that of other files on its disk. The
// capacity is the size of the own files plus the free space, so only other files change it.
type roomMeter struct {
	saved savedCapacity // owned by saveCapacity

	mu           sync.Mutex
	startedAt    int64 // on the node's clock, in milliseconds
	recent, week peak  // of the capacity
}

// peak is the highest value of the current and the previous period.
type peak struct {
	current, previous int64
	endsAt            int64 // of the current period
}

func (p *peak) observe(value, now int64, period time.Duration) int64 {
	if now >= p.endsAt {
		p.previous, p.current, p.endsAt = p.current, 0, now+period.Milliseconds()
	}
	p.current = max(p.current, value)
	return max(p.current, p.previous)
}

// diskReading holds the inputs of a roomMeter, in bytes.
type diskReading struct{ total, capacity, free, minFree int64 }

func (m *roomMeter) measure(d diskReading, now int64) replicas.Room {
	m.mu.Lock()
	defer m.mu.Unlock()
	room := replicas.Room{Free: min(max(0, d.free-d.minFree), replicas.MaxRoom)}
	if taken := m.recent.observe(d.capacity, now, takenPeriod) - d.capacity; taken > d.capacity/noiseDivisor {
		room.Taken = max(0, d.free+taken-d.minFree) - room.Free
	}
	usual := m.week.observe(d.capacity, now, shortPeriod)
	if now-m.startedAt < takenPeriod.Milliseconds() && d.total-usual > d.total/shortDivisor {
		usual = d.total // the other files may have filled the disk just before the start
	}
	own := d.capacity - d.free
	room.IsShort = usual-own < max(2*d.minFree, usual/shortDivisor)
	return room
}

// measureRoom implements replicas.Options.Room.
func (s *Storage) measureRoom(c *clock.Clock) replicas.Room {
	d := diskReading{total: s.diskSize, capacity: s.WAL.Capacity(), free: s.WAL.FreeBytes(), minFree: s.minFree}
	if s.Sessions != nil {
		d.capacity += s.Sessions.Tables.FileBytes()
	}
	return s.room.measure(d, c.Now())
}

// savedCapacity is the content of datadir.CapacityFile, in bytes. Without it, a restart would make
// the space that another program has just taken look like a smaller disk, and messages would be
// dropped.
type savedCapacity struct {
	Total    int64 `json:"total"`
	Capacity int64 `json:"capacity"` // the recent peak
}

// startRoomMeter continues with the capacity that the previous process has saved on this disk. now
// is on the node's clock.
func (s *Storage) startRoomMeter(now int64) {
	m := &s.room
	m.startedAt = now
	if s.Dir.ReadJSON(datadir.CapacityFile, &m.saved) != nil || m.saved.Total != s.diskSize {
		m.saved = savedCapacity{}
	}
	m.recent.observe(m.saved.Capacity, now, takenPeriod)
}

// keepSavingCapacity runs saveCapacity on the reclaimer's schedule, until the storage is closed.
func (s *Storage) keepSavingCapacity(log *slog.Logger, c *clock.Clock) {
	r := &reclaimer{Storage: s, log: log, clock: c}
	s.healer.running.Go(func() { r.repeat("capacity", nil, s.saveCapacity) })
}

// saveCapacity is a reclaimStep that saves the recent peak of the capacity if it has changed.
func (s *Storage) saveCapacity(context.Context, bool) (hasMore bool, err error) {
	m := &s.room
	m.mu.Lock()
	next := savedCapacity{Total: s.diskSize, Capacity: max(m.recent.current, m.recent.previous)}
	m.mu.Unlock()
	if change := next.Capacity - m.saved.Capacity; max(change, -change) > next.Capacity/noiseDivisor {
		text, _ := json.Marshal(next) // cannot fail: only numbers
		// After a failure, such as a full disk, a later step tries again.
		if s.Dir.Write(datadir.CapacityFile, string(text)+"\n") == nil {
			m.saved = next
		}
	}
	return next.Capacity == 0, nil
}
