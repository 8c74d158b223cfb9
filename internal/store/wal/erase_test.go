package wal

import (
	"bytes"
	"io"
	"math/rand/v2"
	"path"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
)

var secret, blanked = []byte("SECRET"), []byte("......")

func redactSecret(_ byte, data []byte) (changed bool) {
	for i := bytes.Index(data, secret); i >= 0; i = bytes.Index(data, secret) {
		copy(data[i:], blanked)
		changed = true
	}
	return changed
}

// filesWithSecret returns the names of the log's files that contain the secret.
func filesWithSecret(t *testing.T, l *Log) (found []string) {
	names, err := l.opt.FS.List(l.opt.Dir)
	check(t, err)
	for _, name := range names {
		f, err := l.opt.FS.Open(path.Join(l.opt.Dir, name))
		check(t, err)
		size, err := f.Size()
		check(t, err)
		b, err := io.ReadAll(io.NewSectionReader(f, 0, size))
		check(t, err)
		if check(t, f.Close()); bytes.Contains(b, secret) {
			found = append(found, name)
		}
	}
	return found
}

// An erasure leaves the data in no file, whether its entry is live, dropped, copied or uncommitted,
// or its segment was reused. A backup never has it. All other data is unchanged.
func TestErasure(t *testing.T) {
	for seed := range uint64(60) {
		r, l := rand.New(rand.NewPCG(seed, 1)), mustOpen(t, small(memdisk.New()))
		last, base := 1+r.Uint64N(300), uint64(0)
		for i := uint64(1); i <= last; i++ {
			u := GroupUpdate{Group: 1, Entries: []Entry{{Index: i, Term: 1, Data: append(data(1, i, 1, r.IntN(3000)), secret...)}}, State: &HardState{Term: 1, Commit: i - 1}}
			if r.IntN(40) == 0 {
				base = i - 1
				u.Base = &CompactionPoint{Index: base, Term: 1}
			}
			put(t, l, u)
			put(t, l, GroupUpdate{Group: 2, Entries: entries(2, i, i, 1, 200), State: &HardState{Term: 1, Commit: i}})
		}
		if seed%2 == 0 {
			l = reopen(t, l)
		}
		image, err := l.NewBackupImage()
		check(t, err)
		image.Redact(1, redactSecret)
		for _, f := range image.Files() {
			if b, err := io.ReadAll(f.Open()); err != nil || int64(len(b)) != f.Size || bytes.Contains(b, secret) {
				t.Fatalf("seed %d: %s in the backup has the secret or %d of %d bytes, %v", seed, f.Name, len(b), f.Size, err)
			}
		}
		e := l.NewErasure(1, redactSecret)
		if done, err := e.Run(t.Context()); done || err != nil {
			t.Fatalf("seed %d: done during a backup: %t, %v", seed, done, err)
		}
		image.Release()
		done := false
		for i := 0; i < 5 && !done; i++ {
			check(t, l.Flush())
			done, err = e.Run(t.Context())
			check(t, err)
		}
		if found := filesWithSecret(t, l); !done || len(found) > 0 {
			t.Fatalf("seed %d: done is %t, and the secret is in %v", seed, done, found)
		}
		l = reopen(t, l)
		wantEntries(t, l, 2, 1, last, 1, 200)
		for i := base + 1; i <= last; i++ {
			if es, err := l.Read(new(Reader), 1, i, i+1, 1); err != nil || !bytes.HasSuffix(es[0].Data, blanked) {
				t.Fatalf("seed %d: entry %d: %v", seed, i, err)
			}
		}
		check(t, l.Close())
	}
}
