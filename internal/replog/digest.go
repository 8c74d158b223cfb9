package replog

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/wal"
)

// LogDigest is a checksum of a range of a replica's log. Replicas that agree on its entries have
// the same.
type LogDigest struct {
	From, End uint64 // entries: up to, not including, End
	Bytes     int64  // of their data
	Sum       [sha256.Size]byte
}

// Span gives the entries that this replica keeps and has applied: up to, not including, end. There
// may be none.
func (g *Group) Span() (from, end uint64, err error) {
	info, err := g.host.opt.Log.Info(g.id)
	if err != nil {
		return 0, 0, err
	}
	from = info.Base.Index + 1
	return from, max(from, g.Applied()+1), nil
}

// digestPiece is how many bytes of entries are read at a time. Small ones lie among those of other
// groups, and some fifty times as much is read with them.
const digestPiece = 64 << 10

// Digest reads the entries from lo up to, not including, hi, those of raft itself among them, and
// ends earlier where they have about maxBytes; then with at least one. Error: wal.ErrCompacted,
// wal.ErrUnavailable, wal.CorruptError.
func (g *Group) Digest(lo, hi uint64, maxBytes int64) (LogDigest, error) {
	d := LogDigest{From: lo, End: lo}
	r := readers.Get().(*wal.Reader)
	defer readers.Put(r)
	sum := sha256.New()
	for d.End < hi && d.Bytes < maxBytes {
		entries, err := g.host.opt.Log.Read(r, g.id, d.End, hi, int(min(maxBytes-d.Bytes, digestPiece)))
		if err != nil {
			return d, err
		}
		for i := range entries {
			e := &entries[i]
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
