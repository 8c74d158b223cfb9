package replog

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// LogDigest is a checksum of a range of a replica's log. Replicas with identical entries in that
// range have the same digest.
type LogDigest struct {
	From, End uint64 // range of entry indexes; End is exclusive
	Bytes     int64  // total size of the entries' data
	Sum       [sha256.Size]byte
}

// Span returns the range [from, end) of entries that this replica has applied and still stores. The
// range may be empty.
func (g *Group) Span() (from, end uint64, err error) {
	info, err := g.host.opt.Log.Info(g.id)
	if err != nil {
		return 0, 0, err
	}
	from = info.Base.Index + 1
	return from, max(from, g.Applied()+1), nil
}

// digestChunkBytes is how many bytes of entries Digest reads at a time. It is small because the WAL
// interleaves a group's entries with those of other groups. If the entries are short, the amount
// read from disk can be about 50 times this value.
const digestChunkBytes = 64 << 10

// Digest returns the checksum of the entries in [lo, hi), including Raft's internal entries. It
// stops early after about maxBytes, but reads at least one entry. It can return wal.ErrCompacted,
// wal.ErrUnavailable or a wal.CorruptError.
func (g *Group) Digest(lo, hi uint64, maxBytes int64) (LogDigest, error) {
	d := LogDigest{From: lo, End: lo}
	r := readers.Get().(*wal.Reader)
	defer readers.Put(r)
	sum := sha256.New()
	for d.End < hi && d.Bytes < maxBytes {
		entries, err := g.host.opt.Log.Read(r, g.id, d.End, hi, int(min(maxBytes-d.Bytes, digestChunkBytes)))
		if err != nil {
			return d, err
		}
		for i := range entries {
			e := &entries[i]
			g.host.opt.Log.Redact(g.id, e) // replicas erase data at different times
			var head [25]byte
			binary.LittleEndian.PutUint64(head[:], e.Index)
			binary.LittleEndian.PutUint64(head[8:], e.Term)
			binary.LittleEndian.PutUint64(head[16:], uint64(len(e.Data)))
			head[24] = e.Tag
			sum.Write(head[:])
			sum.Write(e.Data)
			d.Bytes += int64(len(e.Data))
		}
		d.End += uint64(len(entries))
	}
	sum.Sum(d.Sum[:0])
	return d, nil
}
