package wal

import (
	"bytes"
	"errors"
	"path"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
)

// FuzzDecodeRecord checks that decoding never panics and that a decoded record encodes to the same
// bytes.
func FuzzDecodeRecord(f *testing.F) {
	const salt, epoch = 7, 3
	for _, r := range []record{
		{kind: kindEntry, epoch: epoch, batch: 9, group: 1, term: 2, index: 3, tag: 1, payload: []byte("hello"), first: true},
		{kind: kindEnd, epoch: epoch, index: 4096},
	} {
		f.Add(appendRecord(nil, salt, &r))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, n, fault := decodeRecord(b, salt, epoch)
		if fault != decodeOK {
			return
		}
		again := appendRecord(nil, salt, &r)
		// Padding is not covered by the checksum.
		end := recordHeader + len(r.payload)
		if len(again) != n || !bytes.Equal(again[:end], b[:end]) {
			t.Errorf("%x encodes to %x", b, again)
		}
	})
}

// FuzzRecovery opens a log whose hot and cold segments have records with valid checksums but
// arbitrary contents and order, and then a log with corrupted bytes. Open must succeed or report
// corruption. If it succeeds, reopening must yield the same contents.
func FuzzRecovery(f *testing.F) {
	f.Add([]byte("\x01\x00\x01\x01\x05\x01\x00\x01\x02\x05\x02\x00\x01\x02\x08\x03\x01\x01\x01\x00"), uint16(4200), byte(1))
	f.Add([]byte("\x03\x01\x05\x01\x18\x0a\x00\x01\x06\x05\x01\x00\x02\x06\x05\x04\x00\x00\x06\x05\x05\x00\x01\x06\x08"), uint16(0), byte(0))
	f.Fuzz(func(t *testing.T, script []byte, flipAt uint16, flip byte) {
		fs := memdisk.New()
		opt := Options{FS: fs, Dir: "wal", SegmentSize: 16 << 10, Reserve: 1, SpareSegments: 1, Manual: true, Salt: 5}
		l := mustOpen(t, opt)
		check(t, l.Close())
		scribble(t, l, script, flipAt, flip)
		l, err := Open(opt)
		if err != nil {
			if !errors.Is(err, ErrCorrupt) {
				t.Fatalf("Open = %v", err)
			}
			return
		}
		infos := make(map[uint64]GroupInfo)
		for _, id := range l.Groups() {
			infos[id], err = l.Info(id)
			check(t, err)
			var r Reader
			if i := infos[id]; i.Last > i.Base.Index {
				if _, err := l.Read(&r, id, i.Base.Index+1, i.Last+1, 1<<20); err != nil && !errors.Is(err, ErrCorrupt) {
					t.Fatalf("Read = %v", err)
				}
			}
		}
		l = reopen(t, l)
		for id, want := range infos {
			if got, err := l.Info(id); err != nil || got != want {
				t.Fatalf("group %d was %+v and is %+v, %v", id, want, got, err)
			}
		}
		check(t, l.Close())
	})
}

// scribble appends records described by script to the files of l. Each record takes five script
// bytes: kind, tag, group, term and index combined, and length.
func scribble(t *testing.T, l *Log, script []byte, flipAt uint16, flip byte) {
	t.Helper()
	hot := l.mu.hot[0]
	file, err := l.opt.FS.OpenWrite(path.Join(l.opt.Dir, hot.name))
	check(t, err)
	defer file.Close()
	off, batch := int64(headerPage), uint16(0)
	for ; len(script) >= 5; script = script[5:] {
		batch++
		r := record{
			kind: recordKind(script[0] % (byte(kindLast) + 1)), tag: script[1], group: uint64(script[2] >> 4), term: uint64(script[3] >> 4),
			index: uint64(script[3]&15) | uint64(script[2]&1)<<63, payload: bytes.Repeat([]byte{script[4]}, int(script[4])),
			epoch: hot.epoch32(), batch: batch, first: true,
		}
		b := appendRecord(nil, l.salt, &r)
		if off+int64(len(b)) > hot.size {
			break
		}
		_, err := file.WriteAt(b, off)
		check(t, err)
		off += int64(len(b))
	}
	var b [1]byte
	at := int64(flipAt) % hot.size
	_, _ = file.ReadAt(b[:], at)
	b[0] ^= flip
	_, err = file.WriteAt(b[:], at)
	check(t, err)
}
