package storage

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/platform/clock"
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
