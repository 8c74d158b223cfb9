package postgres

import (
	"context"
	"fmt"
	"hash/crc32"
	"hash/fnv"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A restored cluster shares its offsets with its predecessor only up to the end of the restored
// queue. It therefore moves to a new row in progressTable, which starts with that part of the old
// one. The low bits of a writer number tell which cluster has chosen it.

const writerTagMask = 1<<24 - 1

// inheritProgressSQL has the parameters new source, old source, end offset and written count. The
// lock waits for a transaction of the predecessor. A lower count of the old row stays, so that lost
// rows are rewritten.
const inheritProgressSQL = "INSERT INTO " + progressTable + ` (source, done, written, last_offset, last_digest)
	SELECT $1, done * int8multirange(int8range(0, $3)), least(written, $4), last_offset, last_digest FROM ` + progressTable + `
	WHERE source = $2 FOR UPDATE ON CONFLICT (source) DO NOTHING`

// tagWriter turns a number into a writer number of this cluster, which is not 0.
func (pw *postgresWriter) tagWriter(number uint64) uint64 {
	return number&^writerTagMask | uint64(crc32.ChecksumIEEE([]byte(pw.c.Generation()))|1)&writerTagMask
}

// isInherited reports whether a predecessor of this cluster has chosen a writer number.
func (pw *postgresWriter) isInherited(writer uint64) bool {
	return pw.c.Lineage.ContinuedAt != 0 && writer != pw.tagWriter(writer)
}

// inheritProgress moves the sender to its new row. Each attempt chooses the same row.
func (s *postgresSink) inheritProgress(ctx context.Context, old partition.Checkpoint) error {
	hash := fnv.New64a()
	fmt.Fprint(hash, old.Writer, s.c.Generation())
	heir := s.writer.tagWriter(hash.Sum64())
	end := s.w.Partition().FindOffset(s.c.Lineage.ContinuedAt)
	if _, err := s.conn.query(ctx, inheritProgressSQL, s.sourceOf(heir), s.sourceOf(old.Writer), fmt.Sprint(end), fmt.Sprint(old.Written)); err != nil {
		return fmt.Errorf("table %s: %w", progressTable, err)
	}
	return s.writer.loadCheckpoint(ctx, false, heir)
}
