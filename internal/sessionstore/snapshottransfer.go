package sessionstore

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/wire"
)

// The contents of a shard, on their way to another replica, are a stream of bytes:
//
//	version u8 = 1 | records: key length uvarint, key, value length uvarint, value
//	| 0 u8 | CRC-32C of all before it, u32
//
// The keys are those of the shard in the store, without the shard's number, in their order. So the
// first one is 'A', whose value says which entry of the log the contents end with.

const contentsVersion = 1

// errContents is what Import answers to a stream that Export has not made, or not to its end.
var errContents = errors.New("state: the contents of the shard are malformed")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Export opens the contents of a shard, as they are in tables and about to be: the state that the
// log has led to, up to an entry not below Durable. Reading takes a few KiB of memory, whatever
// their size, and holds nobody up; tables that would be merged meanwhile stay on disk until Close.
// The error of Read may be Pebble's, when it finds a bad block. One goroutine uses it.
func (s *Store) Export(shard int) (io.ReadCloser, error) {
	now := s.db.NewSnapshot()
	it, err := now.NewIter(&pebble.IterOptions{LowerBound: []byte{byte(shard)}, UpperBound: []byte{byte(shard + 1)}})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("state: shard %d: %w", shard, err), now.Close())
	}
	e := &snapshotExport{now: now, it: it, sum: crc32.New(castagnoli)}
	e.put([]byte{contentsVersion})
	e.more = it.First()
	return e, nil
}

// snapshotExport streams the contents of a shard, for a replica that needs a snapshot.
type snapshotExport struct {
	now  *pebble.Snapshot
	it   *pebble.Iterator
	sum  hash.Hash32
	head []byte // still to be read, before value
	// value is what is left of the present record's; it lies in it.
	value []byte
	room  []byte // of head, for reuse
	more  bool   // it is at a record that was not begun
	ended bool   // the end is in head
}

// put has bytes read next.
func (e *snapshotExport) put(b []byte) {
	e.sum.Write(b)
	e.head = b
}

// Read implements io.Reader.
func (e *snapshotExport) Read(p []byte) (n int, err error) {
	for n < len(p) {
		switch {
		case len(e.head) > 0:
			k := copy(p[n:], e.head)
			e.head, n = e.head[k:], n+k
		case len(e.value) > 0:
			k := copy(p[n:], e.value)
			e.value, n = e.value[k:], n+k
			if len(e.value) == 0 {
				e.more = e.it.Next()
			}
		case e.ended:
			if n > 0 {
				return n, nil
			}
			return 0, io.EOF
		default:
			if err := e.begin(); err != nil {
				return n, err
			}
		}
	}
	return n, nil
}

// begin takes the next record, or the end.
func (e *snapshotExport) begin() error {
	if !e.more {
		if err := e.it.Error(); err != nil {
			return fmt.Errorf("state: %w", err)
		}
		e.put([]byte{0})
		e.head = binary.BigEndian.AppendUint32(e.head, e.sum.Sum32())
		e.ended = true
		return nil
	}
	v, err := e.it.ValueAndErr()
	if blob, ok := blobOf(v); ok && e.it.Key()[1] == kindMessage {
		v, err = readBlob(e.now, blob)
	}
	if err != nil {
		return fmt.Errorf("state: %w", err)
	}
	e.room = wire.AppendBytes(e.room[:0], e.it.Key()[1:])
	e.room = binary.AppendUvarint(e.room, uint64(len(v)))
	e.put(e.room)
	e.sum.Write(v)
	if e.value = v; len(v) == 0 {
		e.more = e.it.Next()
	}
	return nil
}

// Close implements io.Closer.
func (e *snapshotExport) Close() error { return errors.Join(e.it.Close(), e.now.Close()) }

// importPrefix begins the names of tables that an import is writing, in the folder of the store;
// Pebble passes over them.
const importPrefix = "import-"

// importTable is the size from which an import begins another table.
const importTable = 16 << 20

// Import replaces the state of a shard by contents that Export gave, perhaps in the store of
// another node, and returns when they are on disk. Until then, and if there is an error, the shard
// has what it had, also after a crash. Contents that end before the shard's own state change
// nothing. The shard's log may be applied meanwhile. Import blocks, but nobody waits for it while
// it reads, since a link may be cut for a minute. It must have returned before Close.
func (s *Store) Import(shard int, from io.Reader) error {
	if err := s.Err(); err != nil {
		return err
	}
	w := &snapshotImport{store: s, shard: byte(shard)}
	err := w.read(bufio.NewReaderSize(from, 64<<10))
	if err == nil {
		err = w.ingest()
	}
	w.remove()
	if err != nil {
		return fmt.Errorf("state: shard %d: %w", shard, err)
	}
	return nil
}

// snapshotImport writes such a stream into tables, and has Pebble ingest them.
type snapshotImport struct {
	store *Store
	shard byte
	index uint64 // of the entry that the contents end with

	sum   hash.Hash32
	key   []byte // last one
	value []byte
	names []string
	table *sstable.Writer // nil: none is open
	size  int             // of what is in it
}

// read takes the whole stream.
func (w *snapshotImport) read(from *bufio.Reader) error {
	w.sum = crc32.New(castagnoli)
	b := &checksumReader{Reader: from, sum: w.sum}
	if v, err := b.ReadByte(); err != nil || v != contentsVersion {
		return errors.Join(errContents, err)
	}
	for {
		again, err := w.record(b)
		if err != nil {
			return errors.Join(errContents, err)
		}
		if !again {
			break
		}
	}
	sum := w.sum.Sum32()
	var end [4]byte
	if _, err := io.ReadFull(b, end[:]); err != nil || binary.BigEndian.Uint32(end[:]) != sum {
		return errors.Join(errContents, err)
	}
	if _, err := from.ReadByte(); !errors.Is(err, io.EOF) {
		return errors.Join(errContents, err)
	}
	return w.endTable()
}

// record takes one; again is false at the end.
func (w *snapshotImport) record(b *checksumReader) (again bool, err error) {
	n, err := binary.ReadUvarint(b)
	if err != nil || n == 0 {
		return false, err
	}
	if n > 2*filterLimit {
		return false, errContents
	}
	key := make([]byte, 1, 1+n)
	key[0] = w.shard
	if key, err = b.appendN(key, n); err != nil {
		return false, err
	}
	if bytes.Compare(key, w.key) <= 0 {
		return false, errContents
	}
	if n, err = binary.ReadUvarint(b); err != nil {
		return false, err
	}
	if w.value, err = b.appendN(w.value[:0], n); err != nil {
		return false, err
	}
	if w.key == nil {
		if len(key) != 2 || key[1] != kindApplied || len(w.value) != 16 {
			return false, errContents
		}
		w.index = binary.BigEndian.Uint64(w.value)
	}
	w.key = key
	return true, w.set(key, w.value)
}

// set adds a record to the tables.
func (w *snapshotImport) set(key, value []byte) error {
	s := w.store
	if w.table == nil {
		name := s.fs.PathJoin(s.dir, fmt.Sprint(importPrefix, s.imported.Add(1)))
		f, err := s.fs.Create(name, "state-import")
		if err != nil {
			return err
		}
		w.names = append(w.names, name)
		w.table = sstable.NewWriter(objstorageprovider.NewFileWritable(f), sstable.WriterOptions{
			Comparer: pebble.DefaultComparer, MergerName: pebble.DefaultMerger.Name, TableFormat: s.db.TableFormat(),
		})
	}
	w.size += len(key) + len(value)
	if err := w.table.Set(key, value); err != nil {
		return err
	}
	if w.size >= importTable {
		return w.endTable()
	}
	return nil
}

// endTable finishes the table that is open.
func (w *snapshotImport) endTable() error {
	if w.table == nil {
		return nil
	}
	t := w.table
	w.table, w.size = nil, 0
	return t.Close() // which syncs it
}

// ingest has Pebble exchange, at once, all that the shard had for the tables, unless that is
// as new.
func (w *snapshotImport) ingest() error {
	s := w.store
	s.flush.Lock()
	defer s.flush.Unlock()
	m := s.machines[w.shard]
	if err := s.Err(); err != nil || w.index <= m.written {
		return err
	}
	span := pebble.KeyRange{Start: []byte{w.shard}, End: []byte{w.shard + 1}}
	if _, err := s.db.IngestAndExcise(context.Background(), w.names, nil, nil, span); err != nil {
		return err
	}
	// Where the memtable has something of the same keys, Pebble notes what it has taken over in its
	// own log, and that is turned off.
	if err := s.db.Flush(); err != nil {
		return err
	}
	for _, blob := range m.blobs {
		s.blobs.release(blob)
	}
	if err := m.load(); err != nil {
		s.fail(err) // it cannot tell any more what sessions refer to
		return err
	}
	s.flushed[w.shard].Store(m.written)
	return nil
}

// remove takes away what Pebble has not taken over.
func (w *snapshotImport) remove() {
	if w.table != nil {
		_ = w.table.Close() // it is of no use
	}
	for _, name := range w.names {
		_ = w.store.fs.Remove(name) // most are gone; what stays goes at the next start
	}
}

// removeImports takes away what interrupted imports have left.
func removeImports(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasPrefix(name, importPrefix) {
			if err := fs.Remove(fs.PathJoin(dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// checksumReader is a reader that sums what is read.
type checksumReader struct {
	*bufio.Reader
	sum hash.Hash32
	one [1]byte
}

// ReadByte implements io.ByteReader.
func (r *checksumReader) ReadByte() (byte, error) {
	b, err := r.Reader.ReadByte()
	if err == nil {
		r.one[0] = b
		r.sum.Write(r.one[:])
	}
	return b, err
}

// appendN reads n bytes more. It trusts n no further than there are bytes.
func (r *checksumReader) appendN(dst []byte, n uint64) ([]byte, error) {
	for n > 0 {
		at, k := len(dst), min(n, 64<<10)
		dst = append(dst, make([]byte, k)...)
		if _, err := io.ReadFull(r.Reader, dst[at:]); err != nil {
			return nil, err
		}
		r.sum.Write(dst[at:])
		n -= k
	}
	return dst, nil
}
