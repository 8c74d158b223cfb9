package netpoll

import "sync/atomic"

const (
	pageSize  = 4096
	pageCount = 8192 // enough for 33 million descriptors; the kernel's default limit is 1 million
)

// fdTable maps file descriptors to connections for all loops. Lookups also compare a generation
// number, to detect stale events for a descriptor that has since been closed and reused.
type fdTable struct {
	pages [pageCount]atomic.Pointer[fdTablePage]
}

type fdTablePage [pageSize]atomic.Pointer[Conn]

// set stores c under its descriptor and reports false if the descriptor is out of range.
func (t *fdTable) set(c *Conn) bool {
	fd := int(c.fd)
	if fd < 0 || fd >= pageSize*pageCount {
		return false
	}
	slot := &t.pages[fd/pageSize]
	p := slot.Load()
	if p == nil {
		slot.CompareAndSwap(nil, new(fdTablePage))
		p = slot.Load()
	}
	p[fd%pageSize].Store(c)
	return true
}

// get returns the connection with the given descriptor and generation, or nil if it has been
// closed.
func (t *fdTable) get(fd int32, gen uint16) *Conn {
	p := t.pages[int(fd)/pageSize].Load()
	if p == nil {
		return nil
	}
	if c := p[int(fd)%pageSize].Load(); c != nil && c.gen == gen {
		return c
	}
	return nil
}

// clear removes the entry for fd. It must be called before the descriptor is closed.
func (t *fdTable) clear(fd int32) { t.pages[int(fd)/pageSize].Load()[int(fd)%pageSize].Store(nil) }

// each calls f for every connection.
func (t *fdTable) each(f func(*Conn)) {
	for i := range t.pages {
		p := t.pages[i].Load()
		if p == nil {
			continue
		}
		for j := range p {
			if c := p[j].Load(); c != nil {
				f(c)
			}
		}
	}
}
