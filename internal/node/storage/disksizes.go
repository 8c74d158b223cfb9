package storage

import (
	"math/bits"

	"github.com/millrace-mq/millrace/internal/config"
)

// diskSizes holds the sizes that are scaled down on a small disk, in bytes.
type diskSizes struct {
	minFree int64 // the default of storage.min_free
	ballast int64 // upper limit for Disk.Ballast
	segment int64 // see wal.Options.BusySegment; 0 means no limit
	flush   int64 // see sessionstore.StoreOptions.FlushThreshold
}

// chooseDiskSizes returns the sizes for a disk with the given capacity, which is 0 if unknown.
func chooseDiskSizes(total int64) diskSizes {
	const mib = int64(config.MiB)
	if total <= 0 {
		total = int64(config.TiB)
	}
	fraction := func(divisor, least, limit int64) int64 { return min(max(total/divisor/mib*mib, least), limit) }
	sizes := diskSizes{minFree: fraction(8, 4*mib, 256*mib), ballast: fraction(32, mib, 16*mib)}
	// A compaction can need twelve times this size, which must fit in the reserve.
	sizes.flush = min(max(total/128, mib/4), 16*mib)
	if segment := fraction(64, mib, 64*mib); segment < 64*mib {
		sizes.segment = 1 << (bits.Len64(uint64(segment)) - 1) // segments grow in powers of two
	}
	return sizes
}
